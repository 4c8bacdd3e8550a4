//! Checks every grant that the benchmark received. No two grants of a sequence may overlap, and a
//! grant requested after another was received must be higher.
//!
//! This checker is independent of the system under test and shares no code with the history
//! checker.

/// The inclusive range granted to one request, with its send and receive times in nanoseconds since
/// the load started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) sequence: u32,
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) sent_ns: u64,
    pub(crate) received_ns: u64,
}

/// The violations found in a set of grants.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Grants that overlap another grant or are empty.
    pub(crate) overlaps: u64,
    /// Grants that were requested after a higher grant was received.
    pub(crate) out_of_order: u64,
}

/// The highest value of each sequence that any earlier load received.
#[derive(Debug, Default)]
pub(crate) struct Marks(std::collections::BTreeMap<u32, u64>);

impl Marks {
    /// Checks the grants of one load and sorts them by sequence and value. All of its requests must
    /// have been sent after all earlier loads finished.
    pub(crate) fn check(&mut self, received: &mut [Received]) -> Result<(), Findings> {
        received.sort_unstable_by_key(|grant| (grant.sequence, grant.first, grant.last));
        let mut findings = Findings::default();
        for grants in received.chunk_by(|one, next| one.sequence == next.sequence) {
            let Some(sequence) = grants.first().map(|grant| grant.sequence) else {
                continue;
            };
            let mark = self.0.entry(sequence).or_default();
            // The latest send time among the grants below the current one.
            let mut sent_last_ns = 0;
            for grant in grants {
                if grant.first <= *mark || grant.last < grant.first {
                    findings.overlaps += 1;
                }
                if grant.received_ns < sent_last_ns {
                    findings.out_of_order += 1;
                }
                *mark = grant.last.max(*mark);
                sent_last_ns = grant.sent_ns.max(sent_last_ns);
            }
        }
        if findings == Findings::default() {
            Ok(())
        } else {
            Err(findings)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(first: u64, last: u64, sent_ns: u64, received_ns: u64) -> Received {
        Received {
            sequence: 0,
            first,
            last,
            sent_ns,
            received_ns,
        }
    }

    #[test]
    fn concurrent_grants_may_arrive_in_any_order() {
        let mut grants = [grant(4, 6, 0, 9), grant(1, 3, 5, 20), grant(7, 7, 10, 30)];

        assert_eq!(Marks::default().check(&mut grants), Ok(()));
        assert_eq!(grants.map(|grant| grant.first), [1, 4, 7]);
    }

    #[test]
    fn detects_duplicate_value() {
        let findings = Marks::default().check(&mut [grant(1, 3, 0, 1), grant(3, 4, 2, 3)]);

        assert_eq!(findings.unwrap_err().overlaps, 1);
    }

    #[test]
    fn detects_out_of_order_grant() {
        let findings = Marks::default().check(&mut [grant(2, 2, 0, 1), grant(1, 1, 2, 3)]);

        let found = Findings {
            overlaps: 0,
            out_of_order: 1,
        };
        assert_eq!(findings, Err(found));
    }

    #[test]
    fn detects_duplicate_across_loads_per_sequence() {
        let mut marks = Marks::default();
        marks.check(&mut [grant(1, 5, 0, 1)]).unwrap();
        let other = Received {
            sequence: 1,
            ..grant(1, 1, 0, 1)
        };

        assert_eq!(marks.check(&mut [other]), Ok(()));
        assert_eq!(
            marks.check(&mut [grant(5, 6, 0, 1)]).unwrap_err().overlaps,
            1
        );
    }

    #[test]
    fn detects_inverted_range() {
        let findings = Marks::default().check(&mut [grant(2, 1, 0, 1)]);

        assert_eq!(findings.unwrap_err().overlaps, 1);
    }
}
