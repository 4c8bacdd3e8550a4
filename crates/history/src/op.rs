//! The fixed-size form of a line that the rules work on: its effect on a sequence's high-water
//! mark, and its time interval. Operations have several sort orders and a compact encoding for
//! temporary files.

use std::io::{self, Read, Write};

/// One operation on one sequence's high-water mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Op {
    /// The sequence's index in the history.
    pub(crate) sequence: u32,
    pub(crate) kind: OpKind,
    /// The number of ids requested, or 0 if this is not a lease.
    pub(crate) count: u32,
    /// The step between granted ids, or 0 if this is not a grant.
    pub(crate) increment: u64,
    /// The highest possible mark before the operation.
    pub(crate) low: Option<u64>,
    /// The mark after the operation.
    pub(crate) high: Option<u64>,
    /// The earliest time at which the operation can have taken effect.
    pub(crate) sent_ns: u64,
    /// The time at which the worker received the response or gave up.
    pub(crate) received_ns: u64,
    /// The index of the operation's line across all sources.
    pub(crate) entry: u64,
    /// The hash of the idempotency key, or 0 if there is none.
    pub(crate) key: u128,
}

/// The kind of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OpKind {
    /// A range was granted. The mark moved from below its first id to its last id.
    #[default]
    Grant,
    /// The mark rose from `low` to `high`, and the ids in between were skipped.
    Advance,
    /// A read observed the mark `high`.
    Read,
    /// A read observed the mark `high` after all other requests had finished.
    FinalRead,
    /// A lease of `count` ids with an unknown outcome.
    OpenLease,
    /// An advance to `high` with an unknown outcome.
    OpenAdvance,
}

/// A sort key. Operations are sorted in ascending order.
pub(crate) type SortKey = (u32, u128, u128, u64);

impl Op {
    /// Returns the lowest id of a grant.
    pub(crate) fn first(&self) -> u64 {
        self.low.map_or(0, |low| low.saturating_add(1))
    }

    /// Returns the highest id of a grant.
    pub(crate) fn last(&self) -> u64 {
        self.high.unwrap_or(0)
    }

    /// Returns the key for sorting by id. A read sorts after the operation that produced its mark.
    pub(crate) fn by_value(&self) -> SortKey {
        (
            self.sequence,
            encode_mark(self.low),
            encode_mark(self.high),
            self.entry,
        )
    }

    pub(crate) fn by_sent(&self) -> SortKey {
        (self.sequence, self.sent_ns.into(), 0, self.entry)
    }

    pub(crate) fn by_received(&self) -> SortKey {
        (self.sequence, self.received_ns.into(), 0, self.entry)
    }

    /// Returns the key for grouping by idempotency key, and by send time within a group.
    pub(crate) fn by_key(&self) -> SortKey {
        (self.sequence, self.key, self.sent_ns.into(), self.entry)
    }

    /// Writes the operation as a delta from the previous one. Neighbors in a sorted run are
    /// similar, so deltas are short.
    pub(crate) fn write(&self, before: &Self, to: &mut impl Write) -> io::Result<()> {
        let kind = match self.kind {
            OpKind::Grant => 0,
            OpKind::Advance => 1,
            OpKind::Read => 2,
            OpKind::FinalRead => 3,
            OpKind::OpenLease => 4,
            OpKind::OpenAdvance => 5,
        };
        for number in [
            kind,
            difference(self.sequence.into(), before.sequence.into()),
            difference(self.count.into(), before.count.into()),
            difference(self.increment.into(), before.increment.into()),
            difference(encode_mark(self.low), encode_mark(before.high)),
            difference(encode_mark(self.high), encode_mark(self.low)),
            difference(self.sent_ns.into(), before.sent_ns.into()),
            difference(self.received_ns.into(), self.sent_ns.into()),
            difference(self.entry.into(), before.entry.into()),
            self.key,
        ] {
            write_varint(number, to)?;
        }
        Ok(())
    }

    /// Reads an operation that [`Op::write`] encoded.
    pub(crate) fn read(before: &Self, from: &mut impl Read) -> io::Result<Self> {
        let kind = match read_varint(from)? {
            0 => OpKind::Grant,
            1 => OpKind::Advance,
            2 => OpKind::Read,
            3 => OpKind::FinalRead,
            4 => OpKind::OpenLease,
            5 => OpKind::OpenAdvance,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        let sequence = narrow(read_varint(from)?, before.sequence.into())?;
        let count = narrow(read_varint(from)?, before.count.into())?;
        let increment = narrow(read_varint(from)?, before.increment.into())?;
        let low = apply(read_varint(from)?, encode_mark(before.high));
        let high = apply(read_varint(from)?, low);
        let sent_ns = narrow(read_varint(from)?, before.sent_ns.into())?;
        Ok(Self {
            sequence,
            kind,
            count,
            increment,
            low: decode_mark(low)?,
            high: decode_mark(high)?,
            sent_ns,
            received_ns: narrow(read_varint(from)?, sent_ns.into())?,
            entry: narrow(read_varint(from)?, before.entry.into())?,
            key: read_varint(from)?,
        })
    }
}

impl Default for Op {
    fn default() -> Self {
        Self {
            sequence: 0,
            kind: OpKind::Grant,
            count: 0,
            increment: 0,
            low: None,
            high: None,
            sent_ns: 0,
            received_ns: 0,
            entry: 0,
            key: 0,
        }
    }
}

/// Encodes an optional mark as an integer, with `None` below all marks.
fn encode_mark(mark: Option<u64>) -> u128 {
    mark.map_or(0, |mark| u128::from(mark) + 1)
}

fn decode_mark(number: u128) -> io::Result<Option<u64>> {
    let mark = number.checked_sub(1).map(u64::try_from);
    mark.transpose()
        .map_err(|_too_large| io::ErrorKind::InvalidData.into())
}

/// Returns the zigzag encoding of `now - before`, which is small for small differences of either
/// sign.
fn difference(now: u128, before: u128) -> u128 {
    if before <= now {
        (now - before) << 1
    } else {
        ((before - now) << 1) - 1
    }
}

fn apply(difference: u128, before: u128) -> u128 {
    if difference.is_multiple_of(2) {
        before.wrapping_add(difference >> 1)
    } else {
        before.wrapping_sub((difference >> 1) + 1)
    }
}

fn narrow<T: TryFrom<u128>>(difference: u128, before: u128) -> io::Result<T> {
    T::try_from(apply(difference, before))
        .map_err(|_too_large| io::Error::from(io::ErrorKind::InvalidData))
}

/// Writes a LEB128 varint: 7 bits per byte, least significant first, with the high bit set if more
/// bytes follow.
fn write_varint(mut number: u128, to: &mut impl Write) -> io::Result<()> {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return to.write_all(&[low & 0x7f]);
        }
        to.write_all(&[low | 0x80])?;
    }
}

fn read_varint(from: &mut impl Read) -> io::Result<u128> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        let [byte] = byte;
        number |= u128::from(byte & 0x7f)
            .checked_shl(shift)
            .ok_or(io::ErrorKind::InvalidData)?;
        if byte < 0x80 {
            return Ok(number);
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mark() -> impl Strategy<Value = Option<u64>> {
        prop_oneof![
            Just(None),
            Just(Some(u64::MAX)),
            any::<u64>().prop_map(Some)
        ]
    }

    prop_compose! {
        fn op()(
            kind in prop::sample::select(vec![
                OpKind::Grant, OpKind::Advance, OpKind::Read, OpKind::FinalRead, OpKind::OpenLease, OpKind::OpenAdvance,
            ]),
            (sequence, count, increment) in any::<(u32, u32, u64)>(),
            (low, high) in (mark(), mark()),
            (sent_ns, received_ns, entry) in any::<(u64, u64, u64)>(),
            key in any::<u128>(),
        ) -> Op {
            Op { sequence, kind, count, increment, low, high, sent_ns, received_ns, entry, key }
        }
    }

    proptest! {
        #[test]
        fn delta_encoding_round_trips(ops in prop::collection::vec(op(), 1..9)) {
            let mut bytes = Vec::new();
            let mut before = Op::default();
            for op in &ops {
                op.write(&before, &mut bytes).unwrap();
                before = *op;
            }

            let mut from = bytes.as_slice();
            let mut before = Op::default();
            for op in &ops {
                before = Op::read(&before, &mut from).unwrap();
                prop_assert_eq!(&before, op);
            }
            prop_assert!(from.is_empty());
        }
    }

    #[test]
    fn adjacent_grant_encodes_compactly() {
        let before = Op {
            count: 3,
            increment: 1,
            high: Some(1_000_000_000),
            sent_ns: 1_000_000_000_000,
            ..Op::default()
        };
        let next = Op {
            low: before.high,
            high: Some(1_000_000_003),
            sent_ns: 1_000_000_200_000,
            received_ns: 1_000_001_200_000,
            entry: 1,
            ..before
        };

        let mut bytes = Vec::new();
        next.write(&before, &mut bytes).unwrap();

        assert_eq!(bytes.len(), 14);
    }
}
