//! Tests of `--prefix` for keys that already have a sequence without it.

use super::model::{INTEGER, Model, native, warnings};
use crate::decide::Wanted;

type Event = fn(&mut Model);

fn restore_all(model: &mut Model) {
    for shard in &mut model.shards {
        shard.database_oid += 1;
    }
}

fn clone_all(model: &mut Model) {
    for shard in &mut model.shards {
        shard.address.insert_str(0, "clone-");
    }
}

fn addresses(model: &Model) -> Vec<String> {
    model.shards.iter().map(|it| it.address.clone()).collect()
}

fn prefixed() -> Wanted {
    Wanted {
        prefix: Some("billing.".to_owned()),
        ..native()
    }
}

#[test]
fn repeated_prefix_passes_after_any_event() {
    let events: [Event; 4] = [|_| {}, |model| model.add_shard(1), restore_all, clone_all];
    for event in events {
        let mut model = Model::converted(INTEGER, &[1, 1]);
        model.prefix = "billing.".to_owned();
        let wanted = Wanted {
            forgotten: addresses(&model),
            ..prefixed()
        };
        event(&mut model);

        assert!(!warnings(&model.run(&wanted).unwrap()).contains("--prefix"));
    }
}

#[test]
fn prefix_of_another_converted_table_passes_at_new_addresses() {
    let mut model = Model::converted(INTEGER, &[1, 1]);
    model.prefix = "billing.".to_owned();
    model.other_sequence = Some("shop.carts_id_seq");
    let wanted = Wanted {
        prefix: Some("shop.".to_owned()),
        forgotten: addresses(&model),
        ..native()
    };
    clone_all(&mut model);

    assert!(!warnings(&model.run(&wanted).unwrap()).contains("--prefix"));
}

#[test]
fn new_prefix_gets_a_warning_if_an_original_is_listed() {
    let events: [Event; 3] = [
        |_| {},
        |model| model.add_shard(1),
        |model| model.shards[0].database_oid += 1,
    ];
    for event in events {
        let mut model = Model::converted(INTEGER, &[1, 1]);
        event(&mut model);

        let text = warnings(&model.run(&prefixed()).unwrap());

        assert!(text.contains("applies only to new sequences"), "{text}");
    }
}

#[test]
fn new_prefix_for_copies_fails_until_a_run_without_it_has_made_them_the_shards() {
    for event in [restore_all, clone_all] {
        let mut model = Model::converted(INTEGER, &[1, 1]);
        let forgotten = addresses(&model);
        event(&mut model);

        let obstacle = model.run(&prefixed()).unwrap_err();

        assert!(obstacle.hint.contains("without --prefix"), "{obstacle:?}");
        model
            .run(&Wanted {
                forgotten,
                ..native()
            })
            .unwrap();
        model.run(&prefixed()).unwrap();
    }
}
