//! Tests of the sizes of ranges, in the order of the manual.

use super::model::{BIGINT, INTEGER, Model, SMALLINT, native, range_of, warnings};
use crate::decide::Wanted;
use crate::decide::range_size::WIDE_RANGE_IDS;

#[test]
fn usual_size_follows_the_key_and_needs_no_warning() {
    for (column_max, size) in [
        (BIGINT, WIDE_RANGE_IDS),
        (INTEGER, (INTEGER - 1_000_002) / 128),
    ] {
        let mut model = Model::new(column_max, &[1, 1]);

        assert_eq!(warnings(&model.run(&native()).unwrap()), "[]");

        assert_eq!(model.sizes(), [size; 2]);
    }
}

#[test]
fn many_sequences_share_a_quarter_with_the_margin() {
    let mut model = Model::new(SMALLINT, &[40]);

    let text = warnings(&model.run(&native()).unwrap());

    assert!(text.contains("because 40 sequences share 25%"), "{text}");
    assert!(
        (SMALLINT / 5..=SMALLINT / 4 + 1).contains(&model.mark()),
        "{model:?}"
    );
}

#[test]
fn narrow_reference_limits_the_ranges_but_not_the_sequence() {
    for reference_max in [SMALLINT, INTEGER] {
        let mut model = Model::new(BIGINT, &[1, 1]);
        model.reference_max = Some(reference_max);

        let text = warnings(&model.run(&native()).unwrap());

        assert!(
            text.contains("because items.order_id refers to its key"),
            "{text}"
        );
        assert!(model.mark() < reference_max / 4);
        assert_eq!(warnings(&model.run(&native()).unwrap()), "[]");
        model.reference_max = None;
        model
            .run(&Wanted {
                renews: true,
                ..native()
            })
            .unwrap();
        assert_eq!(model.sizes(), [WIDE_RANGE_IDS; 2]);
    }
}

#[test]
fn large_request_is_reduced_once_unless_its_key_is_the_only_table() {
    let mut model = Model::new(INTEGER, &[1, 1]);

    let text = warnings(&model.run(&range_of(600_000_000, &[])).unwrap());
    assert!(text.contains("--range 600000000 is reduced"), "{text}");
    let mark = model.mark();
    assert_eq!(model.sizes(), Model::converted(INTEGER, &[1, 1]).sizes());

    model.run(&range_of(600_000_000, &[])).unwrap();
    assert_eq!(model.mark(), mark);

    model.run(&range_of(600_000_000, &["orders"])).unwrap();
    assert_eq!(model.sizes(), [600_000_000; 2]);
}

#[test]
fn chosen_size_applies_to_its_own_renewals_and_enlarges_no_other_range() {
    let mut model = Model::converted(INTEGER, &[2]);
    model.run(&range_of(200_000_000, &["s0.orders"])).unwrap();
    model.add_table(0);
    model.add_shard(1);

    model
        .run(&Wanted {
            renews: true,
            ..native()
        })
        .unwrap();

    let sizes = model.sizes();
    assert_eq!(sizes[0], 200_000_000);
    assert!(
        sizes[1..].iter().all(|size| *size < INTEGER / 128),
        "{sizes:?}"
    );
}

#[test]
fn renewal_that_exceeds_the_budget_keeps_as_much_of_a_chosen_size_as_fits() {
    for repeated in [0, 250_000_000] {
        let mut model = Model::new(INTEGER, &[1, 1]);
        model.run(&range_of(250_000_000, &["orders"])).unwrap();
        let share = (INTEGER - model.mark() - 1) / 8;
        let renewal = Wanted {
            renews: true,
            ..range_of(repeated, &[])
        };

        let text = warnings(&model.run(&renewal).unwrap());

        assert_eq!(model.sizes(), [share; 2]);
        assert!(text.contains(&format!("is reduced to {share}")), "{text}");
    }
}

#[test]
fn new_shard_inherits_a_smaller_size() {
    let mut model = Model::new(BIGINT, &[1]);
    model.run(&range_of(1_000_000, &[])).unwrap();
    model.add_shard(1);

    let text = warnings(&model.run(&native()).unwrap());

    assert_eq!(model.sizes(), [1_000_000; 2]);
    assert!(text.contains("because an earlier --range"), "{text}");
}

#[test]
fn only_a_run_for_all_sequences_raises_the_inherited_size() {
    for (tables, inherited) in [(&["s0.orders"], 1_000_000), (&["orders"], 500_000_000)] {
        let mut model = Model::new(BIGINT, &[2]);
        model.run(&range_of(1_000_000, &[])).unwrap();
        model.run(&range_of(500_000_000, tables)).unwrap();
        model.add_table(0);

        model.run(&native()).unwrap();

        assert_eq!(model.sizes(), [500_000_000, inherited, inherited]);
    }
}

#[test]
fn reduced_size_returns_to_the_chosen_one_after_a_widening() {
    let mut model = Model::new(BIGINT, &[1, 1]);
    model.reference_max = Some(SMALLINT);
    model.run(&range_of(1_000_000, &[])).unwrap();
    model.reference_max = None;

    let renewal = Wanted {
        renews: true,
        ..native()
    };
    model.run(&renewal).unwrap();

    assert_eq!(model.sizes(), [1_000_000; 2]);
}

#[test]
fn smallest_ranges_exceed_the_budget_only_for_the_only_table() {
    let mut model = Model::new(SMALLINT, &[400]);

    let refusal = model.run(&native()).unwrap_err();

    assert!(
        refusal.hint.contains("select only this key with --table"),
        "{refusal:?}"
    );
    model.run(&range_of(0, &["orders"])).unwrap();
    assert_eq!(model.sizes(), [16; 400]);
}

#[test]
fn pipeline_that_repeats_a_range_gets_it_if_it_fits_and_otherwise_the_usual_size() {
    for column_max in [BIGINT, INTEGER, SMALLINT] {
        let mut model = Model::new(column_max, &[1]);
        let mut usual = model.clone();

        for _ in 0..3 {
            model.add_shard(1);
            model.run(&range_of(10_000_000, &[])).unwrap();
            usual.add_shard(1);
            usual.run(&native()).unwrap();
        }

        let expected = if column_max == SMALLINT {
            usual.sizes()
        } else {
            vec![10_000_000; 4]
        };
        assert_eq!(model.sizes(), expected);
    }
}

#[test]
fn hint_for_a_small_range_gives_a_larger_one() {
    let mut model = Model::new(SMALLINT, &[1, 1]);
    let text = warnings(&model.run(&range_of(10_000_000, &[])).unwrap());
    assert!(
        text.contains("select only this key with --table, and pass a larger --range"),
        "{text}"
    );

    model.run(&range_of(5_000, &["orders"])).unwrap();

    assert_eq!(model.sizes(), [5_000; 2]);
}
