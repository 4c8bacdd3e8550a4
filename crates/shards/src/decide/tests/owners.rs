//! Tests of the rule that a range has one owner, at a known address.

use super::model::{BIGINT, Model, Shard, native, warnings};
use crate::decide::Wanted;
use crate::decide::ranges::Defect;
use crate::error::Finding;

const OLD_ADDRESS: &str = "db0:5432/shop";

fn defects(model: &mut Model, wanted: &Wanted) -> Vec<Defect> {
    let decision = model.run(wanted).unwrap();
    decision
        .ranges()
        .unwrap()
        .defects
        .values()
        .copied()
        .collect()
}

/// Returns a converted shard that is no longer listed, and its listed clone.
fn replaced() -> Model {
    let mut model = Model::converted(BIGINT, &[1]);
    model.clone_shard(0);
    model.shards[0].is_listed = false;
    model
}

#[test]
fn another_server_database_or_sequence_gets_a_new_range() {
    let changes: [fn(&mut Shard); 3] = [
        |shard| shard.server_id += 1,
        |shard| shard.database_oid += 1,
        |shard| shard.tables[0].sequence_oid += 1,
    ];
    for change in changes {
        let mut model = Model::converted(BIGINT, &[1]);
        change(&mut model.shards[0]);

        assert_eq!(defects(&mut model, &native()), [Defect::Copied]);
    }
}

#[test]
fn range_of_release_0_8_is_kept_and_gets_its_owner() {
    let mut model = Model::converted(BIGINT, &[1]);
    let complete = model.shards[0].tables[0].range.clone();
    let range = model.shards[0].tables[0].range.as_mut().unwrap();
    range.sequence_oid = None;
    range.address = None;

    assert_eq!(warnings(&model.run(&native()).unwrap()), "[]");

    assert_eq!(model.shards[0].tables[0].range, complete);
}

#[test]
fn another_address_is_an_obstacle() {
    let Finding { what, hint, .. } = replaced().run(&native()).unwrap_err();

    assert!(what.contains(OLD_ADDRESS), "{what}");
    // A renewal would spend production's ids for a staging copy.
    let (first_advice, _) = hint.split_once("--renew").unwrap();
    assert!(first_advice.contains("#staging-copies"), "{hint}");
    assert!(hint.contains("--forget"), "{hint}");
}

#[test]
fn each_fix_removes_the_obstacle_of_an_address() {
    let forget = Wanted {
        forgotten: vec![OLD_ADDRESS.to_owned()],
        ..native()
    };
    let renew = Wanted {
        renews: true,
        ..native()
    };
    for (wanted, lists_original, expected) in [
        (forget, false, vec![]),
        (renew, false, vec![Defect::Requested]),
        (native(), true, vec![Defect::Overlaps; 2]),
    ] {
        let mut model = replaced();
        model.shards[0].is_listed = lists_original;

        assert_eq!(defects(&mut model, &wanted), expected);

        model.shards[0].is_listed = false;
        assert_eq!(warnings(&model.run(&native()).unwrap()), "[]");
    }
}

#[test]
fn recovery_covers_the_range_of_a_shard_that_is_gone() {
    let mut model = Model::converted(BIGINT, &[1, 1]);
    let mark = model.mark();
    model.shards[1].is_listed = false;
    model.shared = None;

    model.run(&native()).unwrap();

    assert_eq!(model.mark(), mark);
}
