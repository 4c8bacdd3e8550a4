//! Windows of cached sequences: ranges that the leader reserves in the log and then grants from
//! memory.
//!
//! These types are stored and sent with a positional codec: changing the order or type of a field
//! or variant changes the format.

use highwater_common::sequence::{IdForm, Range, RangeCount, SequenceName};
use serde::{Deserialize, Serialize};

use super::{Command, Outcome};

/// An open window, from `first` up to the sequence's mark. Any other command that succeeds on the
/// sequence closes it, except a grant from the window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    /// The log index of the entry that reserved the window.
    pub(crate) index: u64,
    /// The window's lowest value.
    pub(crate) first: u64,
}

/// A reserved range, with the settings that the leader needs to grant from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub(crate) range: Range,
    /// How the sequence's values are written in JSON.
    pub(crate) id_form: IdForm,
    /// The maximum number of values per lease.
    pub(crate) max_lease: RangeCount,
}

impl Command {
    /// Calls `close` for each sequence whose window this command closes if it succeeds. That is
    /// every sequence it touches, other than by a reservation or a grant from the window. A purge
    /// names no sequence, so it needs separate handling.
    pub(crate) fn for_each_closed_window(&self, mut close: impl FnMut(&SequenceName)) {
        match self {
            Self::Grant { sequence, .. }
            | Self::GrantWithToken { sequence, .. }
            | Self::Create { sequence, .. }
            | Self::CreateWithToken { sequence, .. }
            | Self::CreateTimeBased { sequence, .. }
            | Self::MakeTimeBased { sequence, .. }
            | Self::Advance { sequence, .. }
            | Self::Alter { sequence, .. }
            | Self::Widen { sequence, .. }
            | Self::Retire { sequence }
            | Self::AdvanceKeyed { sequence, .. } => close(sequence),
            Self::GrantAll { parts, .. } | Self::GrantAllKeyed { parts, .. } => {
                parts.iter().for_each(|part| close(&part.sequence));
            }
            Self::GrantFromWindows { parts, .. } | Self::GrantAllWithToken { parts, .. } => {
                let above_marks = parts.iter().filter(|part| part.taken.is_none());
                above_marks.for_each(|part| close(&part.part.sequence));
            }
            Self::Import { parts } => parts.iter().for_each(|part| close(&part.sequence)),
            Self::Reserve { .. }
            | Self::OpenSession { .. }
            | Self::Admit { .. }
            | Self::RaiseLevel { .. }
            | Self::Token(_)
            | Self::Clock { .. }
            | Self::FinishRestore
            | Self::LimitNames { .. }
            | Self::Purge { .. } => {}
        }
    }
}

impl Outcome {
    /// Returns whether the command was rejected or replayed, and so changed nothing.
    pub(crate) fn is_unchanged(&self) -> bool {
        matches!(
            self,
            Self::Refused(_) | Self::RefusedAt { .. } | Self::Replayed { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{NUMBER_SAFE_MAX, Settings};

    use super::*;
    use crate::table::testing::{at, batch, outcomes};
    use crate::table::{
        Changes, Grant, GrantPart, KeyedReply, Refusal, RequestKey, Table, WindowPart, WindowRange,
    };

    const KEY: RequestKey = RequestKey { id: 1, request: 2 };

    fn name() -> SequenceName {
        "p".parse().unwrap()
    }

    fn count(count: u32) -> RangeCount {
        RangeCount::constant(count)
    }

    fn run(table: &mut Table, index: u64, command: Command) -> Outcome {
        outcomes(table.apply(at(index), &[batch(vec![command])]))
            .concat()
            .remove(0)
    }

    /// Returns a table in which entry 1 has created the sequence.
    fn table(settings: Settings) -> Table {
        let mut table = Table::default();
        let sequence = name();
        run(&mut table, 1, Command::Create { sequence, settings });
        table
    }

    /// Returns settings with start 1, increment 1 and at most 50 values per lease.
    fn settings(cache: u64, max_value: u64) -> Settings {
        let settings = Settings::new(1, 1, max_value, count(50)).unwrap();
        settings.with_cache(cache)
    }

    fn reserve(of: u32) -> Command {
        Command::Reserve {
            sequence: name(),
            count: count(of),
        }
    }

    fn range(first: u64, last: u64) -> Range {
        Range::from_bounds(first, last, 1.try_into().unwrap()).unwrap()
    }

    fn reserved(first: u64, last: u64) -> Outcome {
        Outcome::Reserved(Reservation {
            range: range(first, last),
            id_form: IdForm::Number,
            max_lease: count(50),
        })
    }

    fn granted(first: u64, last: u64) -> Grant {
        Grant {
            range: range(first, last),
            id_form: IdForm::Number,
        }
    }

    /// Builds a lease of a range from the window that entry `index` reserved.
    fn take(key: Option<RequestKey>, index: u64, first: u64, last: u64) -> Command {
        let part = GrantPart {
            sequence: name(),
            count: u64::try_into(last + 1 - first).unwrap(),
        };
        let taken = Some(WindowRange {
            index,
            range: range(first, last),
        });
        Command::GrantFromWindows {
            key,
            parts: vec![WindowPart { part, taken }].try_into().unwrap(),
            create: None,
        }
    }

    fn closed() -> Outcome {
        Outcome::RefusedAt {
            position: 0,
            refusal: Refusal::WindowClosed,
        }
    }

    fn window(table: &Table) -> Option<Window> {
        table.windows().next().map(|(_, window)| *window)
    }

    fn widen(max_value: u64) -> Command {
        Command::Widen {
            sequence: name(),
            changes: Changes {
                max_value: Some(max_value),
                ..Changes::default()
            },
        }
    }

    #[test]
    fn widening_closes_the_window_and_keeps_stored_replies() {
        let mut table = table(settings(10, NUMBER_SAFE_MAX));
        run(&mut table, 2, reserve(1));
        run(&mut table, 3, take(Some(KEY), 2, 1, 2));

        run(&mut table, 4, widen(u64::MAX));

        let closed = Outcome::RefusedAt {
            position: 0,
            refusal: Refusal::WindowClosed,
        };
        assert_eq!(run(&mut table, 5, take(None, 2, 3, 4)), closed);
        let replayed = Outcome::Replayed {
            entry: at(3).entry,
            reply: KeyedReply::Granted(vec![granted(1, 2)]),
        };
        assert_eq!(run(&mut table, 6, take(Some(KEY), 2, 3, 4)), replayed);
        let strings = Outcome::Reserved(Reservation {
            range: range(11, 20),
            id_form: IdForm::Text,
            max_lease: count(50),
        });
        assert_eq!(run(&mut table, 7, reserve(1)), strings);
    }

    #[test]
    fn reservation_covers_larger_of_cache_and_count() {
        let mut table = table(settings(10, 100));

        assert_eq!(run(&mut table, 2, reserve(3)), reserved(1, 10));
        assert_eq!(run(&mut table, 3, reserve(20)), reserved(11, 30));

        let found = table.get(&name()).unwrap();
        assert_eq!((found.high, found.last_grant_index), (Some(30), Some(3)));
        assert_eq!(
            window(&table),
            Some(Window {
                index: 3,
                first: 11
            })
        );
    }

    #[test]
    fn reservation_stops_at_max_value_and_rejects_oversized_lease() {
        let mut table = table(settings(10, 13));
        run(&mut table, 2, reserve(1));
        let before = table.clone();

        let requested = count(4);
        let refused = Outcome::Refused(Refusal::Exhausted { requested, left: 3 });
        assert_eq!(run(&mut table, 3, reserve(4)), refused);
        let requested = count(51);
        let limit = count(50);
        let refused = Outcome::Refused(Refusal::LeaseTooLarge { requested, limit });
        assert_eq!(run(&mut table, 3, reserve(51)), refused);
        assert_eq!(table, before, "I5");

        assert_eq!(run(&mut table, 4, reserve(2)), reserved(11, 13));
    }

    #[test]
    fn reservation_is_capped_at_u32_max_values() {
        let mut table = table(settings(u64::MAX, NUMBER_SAFE_MAX));

        let last = u32::MAX.into();
        assert_eq!(run(&mut table, 2, reserve(1)), reserved(1, last));
    }

    #[test]
    fn window_ranges_commit_in_any_order() {
        let mut table = table(settings(10, 100));
        run(&mut table, 2, reserve(1));

        let later = run(&mut table, 3, take(None, 2, 4, 6));
        let earlier = run(&mut table, 4, take(Some(KEY), 2, 1, 3));

        let grants = vec![granted(4, 6)];
        assert_eq!(later, Outcome::GrantedAll { grants });
        let grants = vec![granted(1, 3)];
        assert_eq!(earlier, Outcome::GrantedAll { grants });
        assert_eq!(table.get(&name()).unwrap().high, Some(10));
    }

    #[test]
    fn keyed_retry_replays_first_window_range() {
        let mut table = table(settings(10, 100));
        run(&mut table, 2, reserve(1));
        run(&mut table, 3, take(Some(KEY), 2, 1, 3));

        let again = run(&mut table, 4, take(Some(KEY), 2, 4, 6));

        let Outcome::Replayed { entry, reply } = again else {
            panic!("{again:?}");
        };
        let first = KeyedReply::Granted(vec![granted(1, 3)]);
        assert_eq!((entry.index, reply), (3, first));
    }

    #[test]
    fn other_command_on_sequence_closes_window() {
        let sequence = name();
        let part = || GrantPart {
            sequence: name(),
            count: RangeCount::ONE,
        };
        let above_the_mark = WindowPart {
            part: part(),
            taken: None,
        };
        let changes = Changes {
            max_lease: Some(count(50)),
            ..Changes::default()
        };
        let parts = vec![above_the_mark].try_into().unwrap();
        let others = [
            reserve(1),
            Command::Grant {
                sequence: name(),
                count: RangeCount::ONE,
            },
            // An advance below the mark leaves the mark unchanged, but must still prevent later
            // grants at or below `to`.
            Command::Advance {
                sequence: name(),
                to: 5,
            },
            Command::AdvanceKeyed {
                key: KEY,
                sequence: name(),
                to: 5,
            },
            Command::Alter {
                sequence: name(),
                changes,
            },
            Command::Create {
                sequence: name(),
                settings: settings(10, 100),
            },
            Command::GrantAll {
                parts: part().into(),
                create: None,
            },
            Command::GrantFromWindows {
                key: None,
                parts,
                create: None,
            },
            Command::Retire { sequence },
        ];
        for other in others {
            let mut table = table(settings(10, 100));
            run(&mut table, 2, reserve(1));
            assert!(!run(&mut table, 3, other.clone()).is_unchanged());
            let before = table.clone();

            let refused = run(&mut table, 4, take(None, 2, 1, 3));

            let retired = matches!(other, Command::Retire { .. }).then_some(Refusal::Retired);
            let refusal = retired.unwrap_or(Refusal::WindowClosed);
            let position = 0;
            assert_eq!(
                refused,
                Outcome::RefusedAt { position, refusal },
                "{other:?}"
            );
            assert_eq!(table, before, "I5");
        }
    }

    #[test]
    fn rejected_command_leaves_window_open() {
        let mut table = table(settings(10, 100));
        run(&mut table, 2, reserve(1));
        let before = table.clone();

        let above = Command::Advance {
            sequence: name(),
            to: 101,
        };
        assert!(run(&mut table, 3, above).is_unchanged());

        assert_eq!(table, before, "I5");
        let given = run(&mut table, 4, take(None, 2, 1, 3));
        assert!(!given.is_unchanged(), "{given:?}");
    }

    #[test]
    fn range_outside_window_or_of_wrong_size_is_rejected() {
        let mut table = table(settings(10, 100));
        run(&mut table, 2, reserve(1));
        run(&mut table, 3, reserve(1));

        for outside in [
            take(None, 2, 1, 3),
            take(None, 2, 11, 13),
            take(None, 3, 9, 11),
            take(None, 3, 20, 21),
            take(None, 4, 11, 13),
        ] {
            assert_eq!(run(&mut table, 5, outside.clone()), closed(), "{outside:?}");
        }
        let Command::GrantFromWindows { parts, .. } = take(None, 3, 11, 13) else {
            panic!();
        };
        let mut parts = Vec::from(parts);
        parts[0].part.count = count(2);
        let other = Command::GrantFromWindows {
            key: None,
            parts: parts.try_into().unwrap(),
            create: None,
        };
        assert_eq!(run(&mut table, 5, other), closed());
    }

    #[test]
    fn restore_drops_windows() {
        let mut table = table(settings(10, 100));
        run(&mut table, 2, reserve(1));

        let restored = table.restored(2);

        assert_eq!(restored.windows().len(), 0);
        assert_eq!(restored.get(&name()).unwrap().high, Some(10));
    }
}
