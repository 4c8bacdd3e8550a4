//! Finds the sequences that are closest to exhaustion, for `top` and the status page.
//!
//! Those refresh every few seconds, and a ranking scans every sequence with its prefix. The names
//! are therefore cached, and all callers share them. A response has their current values.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::headroom::{Headroom, SCAN_CACHE_FACTOR, Top};
use crate::store::Rates;
use crate::table::Table;

/// The number of names in a ranking, which fills the largest page. The others are omitted.
/// Test: `ranking_keeps_the_closest_names_of_a_prefix`.
const RANKED_MAX: usize = 1_000;
/// The number of prefixes whose rankings are cached. Another one replaces the oldest.
/// Test: `cache_evicts_the_oldest_prefix_and_expires`.
const PREFIXES_MAX: usize = 16;

/// The recent rankings. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Rankings(Arc<Mutex<VecDeque<Ranking>>>);

#[derive(Debug)]
struct Ranking {
    prefix: Option<SequenceName>,
    names: Arc<[SequenceName]>,
    until: Instant,
}

impl Rankings {
    /// Returns the ranked names with this prefix, unless they are missing or had expired at the
    /// time `requested`.
    pub(super) fn cached(
        &self,
        prefix: Option<&SequenceName>,
        requested: Instant,
    ) -> Option<Arc<[SequenceName]>> {
        let rankings = self.0.lock().ignore_poison();
        let ranking = rankings.iter().find(|it| it.prefix.as_ref() == prefix)?;
        (requested < ranking.until).then(|| Arc::clone(&ranking.names))
    }

    /// Ranks the active sequences with this prefix, and caches the result.
    pub(super) fn scan(
        &self,
        table: &Table,
        prefix: Option<&SequenceName>,
        rates: Option<&Rates>,
        now_ms: u64,
    ) -> Arc<[SequenceName]> {
        let started = Instant::now();
        let mut closest = Top::new(RANKED_MAX);
        let mut in_order = rates.map(Rates::in_order);
        for (name, sequence) in table.page(prefix, None).filter(|(_, it)| !it.retired) {
            let rise = in_order.as_mut().and_then(|rate| rate(name, &sequence));
            let headroom = Headroom::with_rate(&sequence, rise, now_ms);
            closest.add(headroom.outlook().urgency(), name);
        }
        let names: Arc<[SequenceName]> = closest.names().collect();
        self.store(Ranking {
            prefix: prefix.cloned(),
            names: Arc::clone(&names),
            until: Instant::now() + started.elapsed() * SCAN_CACHE_FACTOR,
        });
        names
    }

    fn store(&self, ranking: Ranking) {
        let mut rankings = self.0.lock().ignore_poison();
        rankings.retain(|other| other.prefix != ranking.prefix);
        rankings.push_front(ranking);
        rankings.truncate(PREFIXES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_common::sequence::Settings;

    use super::*;
    use crate::table::Sequence;

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    #[test]
    fn ranking_keeps_the_closest_names_of_a_prefix() {
        let at = |high, retired| Sequence {
            settings: Settings::default(),
            high: Some(high),
            last_grant_index: None,
            retired,
            time: None,
        };
        let mut table = Table::default();
        for high in 1..=1_500 {
            table.restore(name(&format!("s{high}")), at(high, false));
        }
        table.restore(name("s-retired"), at(9_000, true));
        table.restore(name("t"), at(9_000, false));

        let names = Rankings::default().scan(&table, Some(&name("s")), None, 0);

        let mut names = names.to_vec();
        names.sort_by_key(|name| table.get(name).unwrap().high);
        let fullest = (501..=1_500).map(|high| name(&format!("s{high}")));
        assert_eq!(names, Vec::from_iter(fullest));
    }

    #[test]
    fn cache_evicts_the_oldest_prefix_and_expires() {
        let rankings = Rankings::default();
        let now = Instant::now();
        let until = now + Duration::from_secs(1);

        for number in 0..=PREFIXES_MAX {
            rankings.store(Ranking {
                prefix: Some(name(&format!("p{number}"))),
                names: Arc::default(),
                until,
            });
        }

        assert!(rankings.cached(Some(&name("p0")), now).is_none());
        assert!(rankings.cached(Some(&name("p1")), now).is_some());
        assert!(rankings.cached(Some(&name("p1")), until).is_none());
    }
}
