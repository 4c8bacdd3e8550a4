//! Tests of the cases in which a first conversion needs `--join`. The verdicts are those of release 0.8.0.

use highwater_common::sequence::{NUMBER_SAFE_MAX, Settings};

use super::model::{BIGINT, INTEGER, Model, SMALLINT, native};
use crate::decide::Wanted;
use crate::state::record::SharedSettings;

/// The origin of the sequence in the cluster.
#[derive(Debug, Clone, Copy)]
enum History {
    Missing,
    /// An operator has created or imported the sequence, which has this mark.
    Prepared(u64),
    /// A worker has also leased from it.
    Leased(u64),
    /// `convert --native` has created it for another application, whose ids had reached 5,000.
    Foreign,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Passes,
    Warns,
    Fails,
}

/// Returns an unconverted shard whose key has reached `id`.
fn newcomer(column_max: u64, history: History, id: u64) -> Model {
    let mut model = Model::new(column_max, &[1]);
    let prepared = SharedSettings {
        start: 1,
        increment: 1,
        max_value: column_max.min(NUMBER_SAFE_MAX),
        max_lease: Settings::MAX_LEASE_DEFAULT.get().into(),
        cache: 0,
        time: None,
    };
    model.shared = match history {
        History::Missing => None,
        History::Prepared(mark) | History::Leased(mark) => Some((prepared, mark)),
        History::Foreign => {
            let mut other = Model::new(column_max, &[1]);
            other.shards[0].tables[0].value = 5_000;
            other.run(&native()).unwrap();
            other.shared
        }
    };
    model.has_leases = matches!(history, History::Leased(_));
    model.shards[0].tables[0].value = id;
    model
}

fn verdict(model: &Model, wanted: &Wanted) -> Verdict {
    match model.preview(wanted) {
        Ok(decision) if decision.warnings.is_empty() => Verdict::Passes,
        Ok(_) => Verdict::Warns,
        Err(obstacle) => {
            assert!(obstacle.hint.contains("--join"), "{obstacle:?}");
            Verdict::Fails
        }
    }
}

#[test]
fn only_a_sequence_of_other_shards_that_would_advance_needs_join() {
    use History::{Foreign, Leased, Missing, Prepared};
    use Verdict::{Fails, Passes, Warns};
    // The verdicts are for integer and bigint as native keys, and then for both with a buffer.
    let cases = [
        (Missing, 5_000, [Passes; 4]),
        (Prepared(0), 5_000, [Passes; 4]),
        (Prepared(5_000), 5_100, [Passes; 4]),
        (Prepared(50_000), 5_000, [Passes; 4]),
        (Leased(1), 5_000, [Warns; 4]),
        (Leased(6_000), 5_000, [Warns; 4]),
        (Leased(5_001), 5_100, [Warns; 4]),
        (Foreign, 100, [Fails, Fails, Warns, Warns]),
        (Foreign, 100_000_000, [Fails, Fails, Fails, Warns]),
        (Foreign, 500_000_000, [Fails, Fails, Fails, Warns]),
        (Foreign, 1_000_000_000, [Fails, Fails, Fails, Warns]),
    ];
    for (history, id, expected) in cases {
        let [narrow, wide] = [INTEGER, BIGINT].map(|column_max| newcomer(column_max, history, id));

        let verdicts = [native(), Wanted::default()]
            .map(|wanted| [verdict(&narrow, &wanted), verdict(&wide, &wanted)]);

        assert_eq!(verdicts.concat(), expected, "{history:?} at {id}");
        for model in [narrow, wide] {
            model
                .preview(&Wanted {
                    joins: true,
                    ..native()
                })
                .unwrap();
        }
    }
}

#[test]
fn sequences_of_each_release_are_recognized_by_their_max_lease() {
    let cases = [
        ("the default", INTEGER, 1_000_000, Verdict::Passes),
        (
            "the default of a smallint",
            SMALLINT,
            1_000_000,
            Verdict::Warns,
        ),
        (
            "an operator's choice",
            NUMBER_SAFE_MAX,
            10_000_000,
            Verdict::Passes,
        ),
        ("0.7.0 and 0.8.0", SMALLINT, 100_000_000, Verdict::Fails),
        ("0.7.0 and 0.8.0", INTEGER, 100_000_000, Verdict::Fails),
        ("the upgrade to 0.9.0", INTEGER, 10_000_000, Verdict::Fails),
        ("0.9.0", INTEGER, 10_737_418, Verdict::Fails),
        (
            "0.9.0 with a MAXVALUE",
            999_999_999,
            4_999_999,
            Verdict::Fails,
        ),
        (
            "0.9.0 after a widening",
            NUMBER_SAFE_MAX,
            10_737_418,
            Verdict::Fails,
        ),
        (
            "every release",
            NUMBER_SAFE_MAX,
            100_000_000,
            Verdict::Fails,
        ),
        ("0.10.0", SMALLINT, 1_000_001, Verdict::Fails),
    ];
    for (origin, max_value, max_lease, expected) in cases {
        let mut model = newcomer(max_value, History::Prepared(5_000), 5_000);
        model.shared.as_mut().unwrap().0.max_lease = max_lease;

        assert_eq!(
            verdict(&model, &native()),
            expected,
            "{origin}, up to {max_value}"
        );
    }
}

#[test]
fn unused_sequence_with_the_max_lease_of_an_upgraded_one_needs_no_join() {
    let mut model = newcomer(INTEGER, History::Prepared(0), 5_000);
    model.shared.as_mut().unwrap().0.max_lease = 10_000_000;

    assert_eq!(verdict(&model, &native()), Verdict::Passes);
}

#[test]
fn small_key_of_release_0_9_0_is_recognized_by_its_start() {
    let cases = [
        ("a plain import", SMALLINT, 1, 4_000, false),
        ("an import with a margin", SMALLINT, 3_295, 3_294, false),
        ("an import of START 100", SMALLINT, 100, 4_000, false),
        ("a larger key", 200_000_200, 3_295, 4_000, false),
        ("0.9.0", SMALLINT, 3_295, 4_000, true),
        ("0.9.0", 200_000_000, 3_295, 4_000, true),
    ];
    for (origin, max_value, start, mark, needs_join) in cases {
        let mut model = newcomer(max_value, History::Prepared(mark), 5_000);
        model.shared.as_mut().unwrap().0.start = start;
        model.start = 100;

        let fails = verdict(&model, &native()) == Verdict::Fails;

        assert_eq!(fails, needs_join, "{origin}, up to {max_value}");
    }
}

#[test]
fn new_sequence_of_a_smallint_key_is_recognized() {
    let model = newcomer(SMALLINT, History::Foreign, 100);

    assert_eq!(verdict(&model, &native()), Verdict::Fails);
}
