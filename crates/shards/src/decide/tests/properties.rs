//! Checks the owner and the budget of ranges through random histories.

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::model::{BIGINT, INTEGER, Model, range_of};
use crate::decide::Wanted;
use crate::decide::unused::overlap;

/// The number in which a copy differs from its original.
#[derive(Debug, Clone, Copy)]
enum Difference {
    Server,
    Database,
    Sequences,
}

/// An event before a run of `convert`.
#[derive(Debug, Clone)]
enum Event {
    NewShard(usize),
    NewSchema(Index),
    /// A shard uses this percentage of its ranges.
    Inserts(Index, u64),
    /// The original keeps its range, and is no longer listed.
    Replacement(Index, Difference),
    /// Both the clone and its original are listed.
    Clone(Index),
    /// Workers lease this number of ids.
    Leases(u64),
    ClusterLost,
}

fn event() -> impl Strategy<Value = Event> {
    let shard = any::<Index>;
    let difference = prop::sample::select(
        &[
            Difference::Server,
            Difference::Database,
            Difference::Sequences,
        ][..],
    );
    prop_oneof![
        (1..40_usize).prop_map(Event::NewShard),
        shard().prop_map(Event::NewSchema),
        (shard(), 0..100_u64).prop_map(|(shard, percent)| Event::Inserts(shard, percent)),
        (shard(), difference).prop_map(|(shard, difference)| Event::Replacement(shard, difference)),
        shard().prop_map(Event::Clone),
        (0..1_000_000_u64).prop_map(Event::Leases),
        Just(Event::ClusterLost),
    ]
}

impl Model {
    fn listed(&self, index: Index) -> usize {
        let listed = (0..self.shards.len()).filter(|shard| self.shards[*shard].is_listed);
        *index.get(&Vec::from_iter(listed))
    }

    fn undergo(&mut self, event: &Event) {
        match *event {
            Event::NewShard(schemas) => self.add_shard(schemas),
            Event::NewSchema(shard) => self.add_table(self.listed(shard)),
            Event::Inserts(shard, percent) => {
                let shard = self.listed(shard);
                for table in &mut self.shards[shard].tables {
                    let last = table.range.as_ref().unwrap().last;
                    table.value += (last - table.value) / 100 * percent;
                }
            }
            Event::Replacement(shard, difference) => {
                let original = self.listed(shard);
                let copy = self.clone_shard(original);
                match difference {
                    Difference::Server => copy.server_id += 100,
                    Difference::Database => copy.database_oid += 1,
                    Difference::Sequences => copy
                        .tables
                        .iter_mut()
                        .for_each(|table| table.sequence_oid += 100),
                }
                self.shards[original].is_listed = false;
            }
            Event::Clone(shard) => {
                self.clone_shard(self.listed(shard));
            }
            Event::Leases(count) => self.shared.as_mut().unwrap().1 += count,
            Event::ClusterLost => self.shared = None,
        }
    }

    /// Returns the ids that each sequence can still return, also on a shard that is not listed.
    fn unused_ids(&self) -> Vec<[u64; 2]> {
        let tables = self.shards.iter().flat_map(|shard| &shard.tables);
        tables
            .map(|table| [table.value + 1, table.range.as_ref().unwrap().last])
            .collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_two_sequences_share_an_id_no_run_exceeds_the_budget_and_a_second_run_changes_nothing(
        (column_max, reference_max) in prop::sample::select(&[(INTEGER, None), (BIGINT, None), (BIGINT, Some(INTEGER))][..]),
        schemas in 1..40_usize,
        local_id in 1..100_000_000_u64,
        steps in prop::collection::vec((event(), prop::option::of(2..18_u32), prop::bool::weighted(0.2)), 1..6),
    ) {
        let mut model = Model::new(column_max, &[schemas]);
        model.reference_max = reference_max;
        model.shards[0].tables[0].value = local_id;
        let mut used = local_id;

        for (number, (event, digits, renews)) in steps.into_iter().enumerate() {
            if number > 0 {
                model.undergo(&event);
            }
            used = used.max(model.mark());
            let wanted = range_of(digits.map_or(0, |digits| 10_u64.pow(digits)), &[]);
            let first_run = Wanted { renews, ..range_of(wanted.range_size.map_or(0, u64::from), &[]) };

            let max_value = model.run(&first_run).unwrap().limits.max_value;

            let mut unused = model.unused_ids();
            unused.sort_unstable();
            prop_assert!(unused.windows(2).all(|pair| !overlap(pair[0], pair[1])), "{unused:?}");
            let remaining = max_value.min(reference_max.unwrap_or(u64::MAX)) - used;
            prop_assert!(model.mark() - used <= remaining / 4, "from {used} to {}", model.mark());
            used = model.mark();
            prop_assert_eq!(model.run(&wanted).unwrap().ranges().unwrap().count, 0);
            prop_assert_eq!(model.mark(), used);
        }
    }
}
