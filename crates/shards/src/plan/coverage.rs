//! Decides whether a run of `convert` covers enough keys, shards and ids to leave the keys safe.
//!
//! `check` reports every key that counts locally and every shard that is not listed. `convert` refuses
//! only if its success would hide a repeated id or spend the ids of other shards, and otherwise warns.

use std::collections::BTreeSet;

use crate::decide::Wanted;
use crate::decide::decision::PlannedSequence;
use crate::decide::ranges;
use crate::decide::recovery;
use crate::decide::rules::{CONVERT_HINT, STAGING};
use crate::error::{Finding, Risk};
use crate::plan::comparison::Comparison;
use crate::state::keys::{Key, LocalSequence};
use crate::state::survey::Survey;

/// The findings about the keys, shards and ids that a run leaves out.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    pub(super) obstacles: Vec<Finding>,
    pub(super) warnings: Vec<Finding>,
}

impl Gaps {
    pub(super) fn new(comparison: &Comparison<'_>, surveys: &[Survey], wanted: &Wanted) -> Self {
        let mut gaps = Self::default();
        // A local sequence repeats only the ids of another shard.
        if surveys.len() > 1 {
            gaps.obstacles.clone_from(&comparison.local_keys);
        } else {
            gaps.warnings.clone_from(&comparison.local_keys);
        }
        gaps.add_unlisted_shards(comparison, surveys, wanted);
        gaps.add_margins(comparison, wanted);
        for survey in surveys {
            gaps.add_moved_ranges(surveys, survey, wanted);
        }
        gaps
    }

    /// A run renews or records only the selected ranges, so a clone would keep the others.
    fn add_moved_ranges(&mut self, surveys: &[Survey], survey: &Survey, wanted: &Wanted) {
        for (sequence, keys) in survey.counters() {
            if keys.iter().any(|key| wanted.selection.includes(key)) {
                continue;
            }
            let range = survey.ranges.get(&sequence.oid);
            let old = range.and_then(|(_, range)| ranges::recorded_address(surveys, survey, range));
            let Some(old) = old.filter(|old| **old != survey.shard.address) else {
                continue;
            };
            let relation = &sequence.relation;
            let what = format!(
                "the sequence {relation} is not selected, but has a range of {old}, so this database may be a clone"
            );
            let hint = format!(
                "if this database is a staging copy, see {STAGING}; otherwise select its tables too, \
                 and see docs/operate/shards.md#copies-and-rewinds"
            );
            let finding = Finding::new(what, hint).risking(Risk::RepeatedIds);
            self.obstacles.push(
                finding
                    .caused_by("unselected range", relation)
                    .on(&survey.shard),
            );
        }
    }

    fn add_unlisted_shards(
        &mut self,
        comparison: &Comparison<'_>,
        surveys: &[Survey],
        wanted: &Wanted,
    ) {
        let Some(missing) = comparison.peers.missing() else {
            return;
        };
        let with_harm = |harm: &str| Finding {
            what: format!("{}, and {harm}", missing.what),
            ..missing.clone()
        };
        if recovered(comparison).next().is_some() {
            self.obstacles
                .push(with_harm("may hold ids that the cluster has lost"));
            return;
        }
        let new_keys = new_keys(comparison, surveys);
        // The advice to list the shards would spend their ranges too.
        if wanted.renews {
            self.obstacles.extend(new_keys.into_iter().map(skip_hint));
            self.warnings.push(Finding {
                hint: format!(
                    "afterwards {CONVERT_HINT} without --renew, so that they record the new ranges"
                ),
                ..missing
            });
            return;
        }
        // Staging copies would spend the ids of production, and a mark can never be lowered.
        if surveys.iter().all(Survey::is_copy) {
            self.obstacles.push(with_harm(
                "each listed database is a copy, which would use up ids of this cluster",
            ));
            return;
        }
        match new_keys.first() {
            Some((key, _)) => self.obstacles.push(with_harm(&format!(
                "{key} would keep counting locally there"
            ))),
            None => self.warnings.push(missing),
        }
    }

    fn add_margins(&mut self, comparison: &Comparison<'_>, wanted: &Wanted) {
        if comparison.needs_margin && !wanted.has_stated_margin {
            self.obstacles.push(recovery::missing_margin());
        }
        // A margin of 0 cannot cover the leases of a lost shard.
        if comparison.peers.has_lost_shard
            && wanted.margin.is_none()
            && !recovered(comparison).all(PlannedSequence::covers_lost_shards)
        {
            self.obstacles.push(Finding::new(
                "a shard is forgotten or was restored, and it may have had higher ids than the listed ones show",
                "add --margin N, where N exceeds the ids that it could have leased since the last `convert`, or \
                 the native ranges that release 0.8.0 has given it; see docs/operate/shards.md#recovery",
            ));
        }
    }
}

fn recovered<'a, 'b>(
    comparison: &'a Comparison<'b>,
) -> impl Iterator<Item = &'a PlannedSequence<'b>> {
    (comparison.sequences.iter()).filter(|it| it.decision.lost_grants.is_some())
}

/// Returns the selected keys that count locally on every listed shard that has them, with their
/// sequences.
fn new_keys<'a>(
    comparison: &Comparison<'a>,
    surveys: &[Survey],
) -> Vec<(&'a Key, &'a LocalSequence)> {
    let shared = surveys.iter().flat_map(Survey::shared_keys);
    let shared: BTreeSet<_> = shared.map(|(key, _)| key.path()).collect();
    let locals = comparison.sequences.iter().flat_map(|it| it.group.locals());
    let keys = locals.flat_map(|(_, local)| local.keys.iter().map(|key| (*key, local.sequence)));
    keys.filter(|(key, _)| !shared.contains(&key.path()))
        .collect()
}

fn skip_hint((key, sequence): (&Key, &LocalSequence)) -> Finding {
    Finding::new(
        format!("{key} is not converted, and a shard that is not listed may have higher ids"),
        format!(
            "add --skip {}, because a conversion needs all shards",
            sequence.argument()
        ),
    )
}
