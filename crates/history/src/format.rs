//! The JSON encoding of history lines.
//!
//! The format is versioned because histories are stored. Version 1 encodes a lease. Version 2
//! encodes the other operations and names them in `op`. A lease is always written as version 1, so
//! it has exactly one encoding.

use highwater_common::sequence::{RangeCount, SequenceName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::line::{
    AdvanceOutcome, LEASE_VERSION, LeaseOutcome, Line, LineError, Mark, Operation, VERSION,
};

impl Line {
    /// Parses one line, given without its line break.
    ///
    /// # Errors
    /// [`LineError`] if the text is not a valid line of version 1 or 2.
    pub fn parse(text: &str) -> Result<Self, LineError> {
        // Try a lease first, because nearly every line is one.
        match serde_json::from_str::<LeaseRecord>(text) {
            Ok(lease) if lease.v == LEASE_VERSION => lease.try_into(),
            Ok(lease) => Err(LineError::other_version(lease.v)),
            Err(source) => Self::parse_versioned(text, source),
        }
    }

    fn parse_versioned(text: &str, lease_error: serde_json::Error) -> Result<Self, LineError> {
        let Ok(Head { v, op }) = serde_json::from_str(text) else {
            return Err(LineError::Syntax {
                source: lease_error,
            });
        };
        if v == LEASE_VERSION {
            return Err(LineError::Syntax {
                source: lease_error,
            });
        }
        if v != VERSION {
            return Err(LineError::other_version(v));
        }
        match op.as_ref().and_then(serde_json::Value::as_str) {
            Some("read" | "final_read") => record::<ReadRecord>(text)?.try_into(),
            Some("advance") => record::<AdvanceRecord>(text)?.try_into(),
            _ => Err(LineError::Operation {
                found: op.unwrap_or_default().to_string(),
            }),
        }
    }

    /// Returns the line as JSON, without a line break.
    #[must_use]
    pub fn to_json(&self) -> String {
        // Serializing strings and integers cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }
}

fn record<T: DeserializeOwned>(text: &str) -> Result<T, LineError> {
    serde_json::from_str(text).map_err(|source| LineError::Syntax { source })
}

impl Serialize for Line {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.operation {
            Operation::Lease {
                count,
                key,
                outcome,
            } => LeaseRecord::from_line(self, *count, key.as_ref(), *outcome).serialize(serializer),
            Operation::Read(mark) => {
                ReadRecord::from_line(self, ReadName::Read, *mark).serialize(serializer)
            }
            Operation::FinalRead(mark) => {
                ReadRecord::from_line(self, ReadName::FinalRead, *mark).serialize(serializer)
            }
            Operation::Advance { to, outcome } => {
                AdvanceRecord::from_line(self, *to, *outcome).serialize(serializer)
            }
        }
    }
}

/// The fields that identify a line's version and operation. All other fields are ignored.
#[derive(Deserialize)]
struct Head {
    v: serde_json::Value,
    op: Option<serde_json::Value>,
}

/// The JSON form of a lease. It is flat, so that any tool can read it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LeaseRecord {
    v: u64,
    worker: String,
    node: Option<u64>,
    sequence: SequenceName,
    count: RangeCount,
    key: Option<String>,
    sent_ns: u64,
    received_ns: u64,
    outcome: LeaseOutcomeName,
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    increment: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LeaseOutcomeName {
    Granted,
    NotApplied,
    Unknown,
}

impl LeaseRecord {
    fn from_line(
        line: &Line,
        count: RangeCount,
        key: Option<&String>,
        outcome: LeaseOutcome,
    ) -> Self {
        let (outcome, range) = match outcome {
            LeaseOutcome::Granted {
                first,
                last,
                increment,
            } => (LeaseOutcomeName::Granted, Some((first, last, increment))),
            LeaseOutcome::NotApplied => (LeaseOutcomeName::NotApplied, None),
            LeaseOutcome::Unknown => (LeaseOutcomeName::Unknown, None),
        };
        Self {
            v: LEASE_VERSION,
            worker: line.worker.clone(),
            node: line.node,
            sequence: line.sequence.clone(),
            count,
            key: key.cloned(),
            sent_ns: line.sent_ns,
            received_ns: line.received_ns,
            outcome,
            first: range.map(|(first, _, _)| first),
            last: range.map(|(_, last, _)| last),
            increment: range.map(|(_, _, increment)| increment),
        }
    }
}

impl TryFrom<LeaseRecord> for Line {
    type Error = LineError;

    fn try_from(record: LeaseRecord) -> Result<Self, LineError> {
        check_clock(record.sent_ns, record.received_ns)?;
        let range = (record.first, record.last, record.increment);
        let outcome = match (record.outcome, range) {
            (LeaseOutcomeName::Granted, (Some(first), Some(last), Some(increment))) => {
                LeaseOutcome::Granted {
                    first,
                    last,
                    increment,
                }
            }
            (LeaseOutcomeName::NotApplied, (None, None, None)) => LeaseOutcome::NotApplied,
            (LeaseOutcomeName::Unknown, (None, None, None)) => LeaseOutcome::Unknown,
            (LeaseOutcomeName::Granted, _) => return Err(LineError::RangeMissing),
            (LeaseOutcomeName::NotApplied | LeaseOutcomeName::Unknown, _) => {
                return Err(LineError::RangeGiven);
            }
        };
        Ok(Self {
            worker: record.worker,
            node: record.node,
            sequence: record.sequence,
            sent_ns: record.sent_ns,
            received_ns: record.received_ns,
            operation: Operation::Lease {
                count: record.count,
                key: record.key,
                outcome,
            },
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadRecord {
    v: u64,
    op: ReadName,
    worker: String,
    node: Option<u64>,
    sequence: SequenceName,
    sent_ns: u64,
    received_ns: u64,
    // The field is required: null means that there is no mark, and an omitted field is an error.
    #[serde(deserialize_with = "given")]
    high: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    start: Option<u64>,
    #[serde(default, skip_serializing_if = "is_false")]
    cached: bool,
    /// Equivalent to `cached`. The public [`Mark`] cannot gain a field, so this is never written.
    #[serde(default, skip_serializing)]
    time: bool,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_false(value: &bool) -> bool {
    !value
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ReadName {
    Read,
    FinalRead,
}

impl ReadRecord {
    fn from_line(line: &Line, op: ReadName, mark: Mark) -> Self {
        Self {
            v: VERSION,
            op,
            worker: line.worker.clone(),
            node: line.node,
            sequence: line.sequence.clone(),
            sent_ns: line.sent_ns,
            received_ns: line.received_ns,
            high: mark.high,
            start: mark.start,
            cached: mark.cached,
            time: false,
        }
    }
}

impl TryFrom<ReadRecord> for Line {
    type Error = LineError;

    fn try_from(record: ReadRecord) -> Result<Self, LineError> {
        check_clock(record.sent_ns, record.received_ns)?;
        let mark = Mark {
            high: record.high,
            start: record.start,
            cached: record.cached || record.time,
        };
        if mark.high.or(mark.start).is_none() {
            return Err(LineError::StartMissing);
        }
        Ok(Self {
            worker: record.worker,
            node: record.node,
            sequence: record.sequence,
            sent_ns: record.sent_ns,
            received_ns: record.received_ns,
            operation: match record.op {
                ReadName::Read => Operation::Read(mark),
                ReadName::FinalRead => Operation::FinalRead(mark),
            },
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AdvanceRecord {
    v: u64,
    op: AdvanceName,
    worker: String,
    node: Option<u64>,
    sequence: SequenceName,
    to: u64,
    sent_ns: u64,
    received_ns: u64,
    outcome: AdvanceOutcomeName,
    #[serde(
        default,
        deserialize_with = "maybe_given",
        skip_serializing_if = "Option::is_none"
    )]
    previous: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    high: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AdvanceName {
    Advance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AdvanceOutcomeName {
    Advanced,
    NotApplied,
    Unknown,
}

impl AdvanceRecord {
    fn from_line(line: &Line, to: u64, outcome: AdvanceOutcome) -> Self {
        let (outcome, marks) = match outcome {
            AdvanceOutcome::Advanced { previous, high } => {
                (AdvanceOutcomeName::Advanced, Some((previous, high)))
            }
            AdvanceOutcome::NotApplied => (AdvanceOutcomeName::NotApplied, None),
            AdvanceOutcome::Unknown => (AdvanceOutcomeName::Unknown, None),
        };
        Self {
            v: VERSION,
            op: AdvanceName::Advance,
            worker: line.worker.clone(),
            node: line.node,
            sequence: line.sequence.clone(),
            to,
            sent_ns: line.sent_ns,
            received_ns: line.received_ns,
            outcome,
            previous: marks.map(|(previous, _)| previous),
            high: marks.map(|(_, high)| high),
        }
    }
}

impl TryFrom<AdvanceRecord> for Line {
    type Error = LineError;

    fn try_from(record: AdvanceRecord) -> Result<Self, LineError> {
        check_clock(record.sent_ns, record.received_ns)?;
        let outcome = match (record.outcome, record.previous, record.high) {
            (AdvanceOutcomeName::Advanced, Some(previous), Some(high)) => {
                AdvanceOutcome::Advanced { previous, high }
            }
            (AdvanceOutcomeName::NotApplied, None, None) => AdvanceOutcome::NotApplied,
            (AdvanceOutcomeName::Unknown, None, None) => AdvanceOutcome::Unknown,
            (AdvanceOutcomeName::Advanced, ..) => return Err(LineError::MarksMissing),
            (AdvanceOutcomeName::NotApplied | AdvanceOutcomeName::Unknown, ..) => {
                return Err(LineError::MarksGiven);
            }
        };
        Ok(Self {
            worker: record.worker,
            node: record.node,
            sequence: record.sequence,
            sent_ns: record.sent_ns,
            received_ns: record.received_ns,
            operation: Operation::Advance {
                to: record.to,
                outcome,
            },
        })
    }
}

/// Deserializes a required field that may be null.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Option::deserialize(deserializer)
}

/// Deserializes an optional field, distinguishing null from an omitted field.
fn maybe_given<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

fn check_clock(sent_ns: u64, received_ns: u64) -> Result<(), LineError> {
    if received_ns < sent_ns {
        return Err(LineError::Clock {
            sent_ns,
            received_ns,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANTED: &str = "{\"v\":1,\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",\"count\":3,\"key\":null,\"sent_ns\":10,\"received_ns\":20,\"outcome\":\"granted\",\"first\":18446744073709551613,\"last\":18446744073709551615,\"increment\":1}";
    const READ: &str = "{\"v\":2,\"op\":\"read\",\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",\"sent_ns\":10,\"received_ns\":20,\"high\":5}";
    const EMPTY: &str = "{\"v\":2,\"op\":\"final_read\",\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",\"sent_ns\":10,\"received_ns\":20,\"high\":null,\"start\":1}";
    const ADVANCED: &str = "{\"v\":2,\"op\":\"advance\",\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",\"to\":9,\"sent_ns\":10,\"received_ns\":20,\"outcome\":\"advanced\",\"previous\":null,\"high\":9}";

    #[test]
    fn lease_round_trips_with_exact_numbers() {
        let line = Line::parse(GRANTED).unwrap();

        assert_eq!(line.to_json(), GRANTED);
        assert_eq!(
            line.lease(),
            Some(LeaseOutcome::Granted {
                first: u64::MAX - 2,
                last: u64::MAX,
                increment: 1
            })
        );
    }

    #[test]
    fn failed_lease_omits_range_fields() {
        let text = "{\"v\":1,\"worker\":\"w1\",\"node\":null,\"sequence\":\"photos\",\"count\":3,\"key\":\"k\",\"sent_ns\":10,\"received_ns\":20,\"outcome\":\"not_applied\"}";

        let line = Line::parse(text).unwrap();

        assert_eq!(line.lease(), Some(LeaseOutcome::NotApplied));
        assert_eq!(line.to_json(), text);
    }

    #[test]
    fn unknown_version_is_rejected() {
        for (version, text) in [
            ("3", "{\"v\":3,\"actor\":7}".to_owned()),
            ("3", GRANTED.replace("\"v\":1", "\"v\":3")),
            ("3", READ.replace("\"v\":2", "\"v\":3")),
            ("2", GRANTED.replace("\"v\":1", "\"v\":2")),
            ("\"1\"", GRANTED.replace("\"v\":1", "\"v\":\"1\"")),
        ] {
            let error = Line::parse(&text).unwrap_err();

            assert!(
                matches!(&error, LineError::Version { found } if found == version),
                "{error:?}"
            );
            assert_eq!(
                error.to_string(),
                format!(
                    "history version {version} is not supported: this binary reads leases of version 1 and other \
                     operations of version 2"
                )
            );
        }
    }

    #[test]
    fn invalid_lease_line_is_rejected_with_reason() {
        for (from, to, reason) in [
            (
                "\"first\":18446744073709551613,",
                "",
                "the outcome is granted, but first, last or increment is missing",
            ),
            (
                "granted",
                "unknown",
                "first, last and increment are valid only if the outcome is granted",
            ),
            (
                "\"sent_ns\":10",
                "\"sent_ns\":21",
                "received_ns 20 is before sent_ns 21: take both from one machine's CLOCK_MONOTONIC",
            ),
        ] {
            let error = Line::parse(&GRANTED.replace(from, to)).unwrap_err();

            assert_eq!(error.to_string(), reason);
        }
        for (from, to) in [
            ("\"count\":3", "\"count\":0"),
            ("18446744073709551615", "18446744073709551616"),
            ("18446744073709551613", "1.8446744073709551613e19"),
            ("\"node\":2", "\"node\":2,\"colour\":\"red\""),
            ("\"photos\"", "\"../photos\""),
            ("}", ""),
        ] {
            let error = Line::parse(&GRANTED.replace(from, to)).unwrap_err();

            assert!(matches!(error, LineError::Syntax { .. }), "{error:?}");
        }
    }

    #[test]
    fn reads_and_advances_round_trip() {
        let unknown = ADVANCED
            .replace("advanced", "unknown")
            .replace(",\"previous\":null,\"high\":9", "");
        let cached = READ.replace('}', ",\"cached\":true}");
        for text in [READ, EMPTY, ADVANCED, &unknown, &cached] {
            assert_eq!(Line::parse(text).unwrap().to_json(), text);
        }
        let mark = Mark {
            high: None,
            start: Some(1),
            cached: false,
        };
        let empty = Line::parse(EMPTY).unwrap();
        assert_eq!(empty.operation, Operation::FinalRead(mark));
    }

    #[test]
    fn read_or_advance_with_missing_or_extra_fields_is_rejected() {
        for (text, from, to, reason) in [
            (
                EMPTY,
                ",\"start\":1",
                "",
                "start, the first id of the sequence, is required if high is null",
            ),
            (
                ADVANCED,
                "\"previous\":null,",
                "",
                "the outcome is advanced, but previous or high is missing",
            ),
            (
                ADVANCED,
                "\"advanced\"",
                "\"unknown\"",
                "previous and high are valid only if the outcome is advanced",
            ),
            (
                READ,
                "\"read\"",
                "\"lease\"",
                "op \"lease\" is not valid in version 2: use read, final_read or advance; a lease has version 1 and \
                 has no op",
            ),
        ] {
            let error = Line::parse(&text.replace(from, to)).unwrap_err();

            assert_eq!(error.to_string(), reason);
        }
        for text in [
            READ.replace(",\"high\":5", ""),
            READ.replace("\"high\":5", "\"high\":5,\"count\":1"),
        ] {
            let error = Line::parse(&text).unwrap_err();

            assert!(matches!(error, LineError::Syntax { .. }), "{error:?}");
        }
    }
}
