//! Decides whether the cluster has lost grants of one shared sequence, and the mark and the settings
//! that recover it.
//!
//! The rules are those of "Recovery" in docs/operate/shards.md.

use std::num::NonZeroU64;

use highwater_common::sequence::NUMBER_SAFE_MAX;
use highwater_common::wire::SequenceBody;

use crate::decide::decision::PlannedSequence;
use crate::decide::group::{Group, INTEGER_MAX, Part};
use crate::decide::margin::Usage;
use crate::decide::max_lease;
use crate::decide::reading::{Leased, Reading};
use crate::error::{Finding, Risk};
use crate::state::record::SharedSettings;
use highwater_import::existing::value;

/// The epoch of a cluster that has never been restored.
const FIRST_EPOCH: u64 = 1;
const SMALLINT_MAX: u64 = i16::MAX.unsigned_abs() as u64;
/// An id that no shard has leased may advance its sequence by this fraction of the remaining ids.
const STRAY_DIVISOR: u64 = 10;
const HINT: &str = "check --url; if this is the shards' cluster, run `highwater postgres convert` \
    on all shards; see docs/operate/shards.md#recovery";

/// Replaces that hint if `convert` would refuse without `--margin`.
pub(crate) const MARGIN_HINT: &str = "check --url; if this is the shards' cluster, run `highwater \
    postgres convert --margin N` on all shards; to choose N, see docs/operate/shards.md#recovery";

/// Returns the obstacle to a recovery without `--margin`.
pub(crate) fn missing_margin() -> Finding {
    Finding::new(
        "this cluster has not granted the shards' ids, so --url is wrong or the cluster has lost grants",
        "check --url; if this is the shards' cluster, add --margin N, where N covers the ids that workers \
         have leased from the same sequences, or --margin 0 if only the shards use them or if you have moved \
         them here; a later run cannot add a margin; see docs/operate/shards.md#recovery",
    )
}

impl Reading {
    /// Returns the lowest mark that covers the lost grants. The margin starts at the shards' ids and not
    /// at the present mark, so that the advance of a restore or of an interrupted run counts towards it.
    pub(crate) fn recovered_mark(
        &self,
        usage: &Usage,
        known: Option<SharedSettings>,
        margin: Option<NonZeroU64>,
    ) -> Option<u64> {
        let id = self.leased.as_ref()?.id;
        if margin.is_none() && !self.has_unknown_leases {
            return Some(id);
        }
        let max_value = known.map_or(usage.column_max, |it| it.max_value);
        Some(id + usage.margin_above(id, max_value, margin))
    }
}

impl PlannedSequence<'_> {
    /// Returns whether a recovery covers a shard that is gone. Only `convert` gives a native shard
    /// more ids, so the others have recorded a mark above them. A buffer leases at any time.
    pub(crate) fn covers_lost_shards(&self) -> bool {
        let has_mark = |part: &Part<'_>| part.recorded_mark().is_some();
        let parts = &self.group.parts;
        self.decision.is_native()
            && parts.iter().any(has_mark)
            && !parts.iter().any(Part::is_leasing)
    }
}

impl Group<'_> {
    /// Returns the cluster that the shards have recorded, if that is not the `present` one.
    pub(crate) fn former_cluster(&self, present: &str) -> Option<String> {
        let parts = self.parts.iter().filter(|part| !part.is_detached());
        let mut recorded = parts.filter_map(|part| part.record?.cluster.as_ref());
        recorded.find(|it| *it != present).cloned()
    }

    /// Returns a finding if the cluster could grant an id again.
    pub(crate) fn lost_grants(
        &self,
        reading: &Reading,
        found: Option<&SequenceBody>,
    ) -> Option<Finding> {
        let leased = reading.leased.as_ref();
        if let Some(finding) = leased.and_then(|it| self.id_above_mark(it, found)) {
            return Some(finding);
        }
        if let Some(shard) = &reading.stopped_shard {
            let name = &self.name;
            let what =
                format!("the buffer of {name} has stopped, because the cluster granted ids again");
            let finding = Finding::new(what, HINT).risking(Risk::RepeatedIds);
            return Some(finding.caused_by("stopped buffer", name).on(shard));
        }
        // The mark may have passed the listed shards' ids since, or be below those of other users.
        let former = reading.former_cluster.as_ref()?;
        let what = format!("the shards' cluster {former} was restored or replaced");
        Some(Finding::new(what, HINT).risking(Risk::RepeatedIds))
    }

    /// Returns whether the cluster has lost grants of the shards, or has never made them. It may then
    /// lack those of workers too, which only the operator can know. `epoch` is that of the cluster, which
    /// must be known if the shards record another one.
    pub(crate) fn needs_margin(
        &self,
        reading: &Reading,
        found: Option<&SequenceBody>,
        cluster: &str,
        epoch: Option<u64>,
    ) -> bool {
        // The cluster has granted ids again, although its mark may have passed them since.
        if reading.stopped_shard.is_some() {
            return true;
        }
        let is_restored = epoch.is_some_and(|epoch| epoch > FIRST_EPOCH);
        // The marks prove nothing, because a staging clone has imported them too.
        if reading.former_cluster.is_some() && !is_restored {
            return true;
        }
        // A restore has skipped enough, or nothing was lost.
        if reading
            .leased
            .as_ref()
            .is_none_or(|it| has_passed(found, it.id))
        {
            return false;
        }
        // Only a grant gives a buffer or a native range its ids.
        if reading.held_id > 0 && !has_passed(found, reading.held_id) {
            return true;
        }
        // A worker may have stored an id of the former cluster.
        if reading.former_cluster.is_some() {
            return true;
        }
        // Rows were loaded with their ids, unless only they show what a lost cluster has granted.
        reading.has_unknown_leases && !self.surveys.iter().any(|it| it.records_cluster(cluster))
    }

    fn id_above_mark(&self, leased: &Leased, found: Option<&SequenceBody>) -> Option<Finding> {
        let name = &self.name;
        let id = leased.id;
        if has_passed(found, id) {
            return None;
        }
        let what = match found {
            None => format!("the shard has ids of the sequence {name}, which this cluster lacks"),
            Some(_) if leased.is_stored => {
                format!("the stored id {id} is above the mark of the sequence {name}")
            }
            Some(_) => format!("the leased id {id} is above the mark of the sequence {name}"),
        };
        let cause = found.map_or("lost sequence", |_| "lost grants");
        let finding = Finding::new(what, HINT).risking(Risk::RepeatedIds);
        Some(finding.caused_by(cause, name).on(&leased.shard))
    }

    /// Fails if a stored id is far above every grant. It may be a sentinel or a typo, and a mark can
    /// never be lowered.
    pub(crate) fn require_no_stray_id(
        &self,
        reading: &Reading,
        settings: SharedSettings,
        found: Option<&SequenceBody>,
    ) -> Result<(), Finding> {
        let Some(Leased { id, shard, .. }) = &reading.leased else {
            return Ok(());
        };
        // Only the stored ids show what the lost cluster has granted.
        if found.is_none() && reading.has_unknown_leases {
            return Ok(());
        }
        let mark = found.and_then(|it| it.high).map_or(settings.start, value);
        let granted_id = mark.max(reading.held_id);
        let max_value = settings.max_value.min(self.column_max());
        if id.saturating_sub(granted_id) <= max_value.saturating_sub(granted_id) / STRAY_DIVISOR {
            return Ok(());
        }
        let name = &self.name;
        let what = format!(
            "the stored id {id} is above the mark of the sequence {name}, by more than 10% of its remaining ids"
        );
        let creation = match found {
            Some(_) => String::new(),
            None => format!("run `{}`, and ", self.create_command(settings)),
        };
        let hint = format!(
            "if that id is a mistake, correct the row or the native sequence that has it; otherwise \
             {creation}advance the sequence as in docs/operate/shards.md#load-rows-with-their-ids"
        );
        Err(Finding::new(what, hint).on(shard))
    }

    /// Fails if a lost sequence was created again, with settings that change the meaning of its ids.
    pub(crate) fn require_recorded_form(&self, settings: SharedSettings) -> Result<(), Finding> {
        let Some(recorded) = self.recorded_settings() else {
            return Ok(());
        };
        let difference = if recorded.increment > settings.increment {
            // The blocks of a client would overlap.
            format!("the increment {}", recorded.increment)
        } else if recorded.time.is_some() && settings.time.is_none() {
            "a time layout".to_owned()
        } else {
            return Ok(());
        };
        let name = &self.name;
        Err(Finding::new(
            format!("the sequence {name} had {difference}, which it lacks in this cluster"),
            format!(
                "check --url; if this is the shards' cluster, run `highwater sequence retire {name}` and `{}`",
                self.create_command(recorded)
            ),
        ))
    }

    /// Returns the fix for a lost and exhausted sequence, if its keys can store higher ids.
    pub(crate) fn higher_maximum_hint(
        &self,
        settings: SharedSettings,
        highest_id: u64,
    ) -> Option<String> {
        let max_value = self.usual_max(Some(highest_id));
        (max_value > settings.max_value).then(|| {
            let command = self.create_command(SharedSettings {
                max_value,
                ..settings
            });
            format!("if its ids may exceed that maximum, run `{command}`, and then `convert` again")
        })
    }

    fn create_command(&self, settings: SharedSettings) -> String {
        let SharedSettings {
            start,
            increment,
            max_value,
            max_lease,
            cache,
            time,
        } = settings;
        let time = time.map(|it| format!(" --time {it}")).unwrap_or_default();
        format!(
            "highwater sequence create {} --start {start} --increment {increment} --max-value {max_value} \
             --max-lease {max_lease} --cache {cache}{time}",
            self.name
        )
    }

    fn recorded_settings(&self) -> Option<SharedSettings> {
        self.parts.iter().find_map(|part| part.record?.settings)
    }

    /// Returns the settings of a sequence that the cluster lacks, if the shards have used it.
    pub(crate) fn lost_settings(&self, leased_id: Option<u64>) -> Option<SharedSettings> {
        if let Some(mut recorded) = self.recorded_settings() {
            let is_exhausted =
                leased_id > Some(recorded.max_value.saturating_sub(recorded.increment));
            // The keys may have been widened since. Any other maximum is the user's own choice.
            let is_type_limit = [SMALLINT_MAX, INTEGER_MAX].contains(&recorded.max_value);
            if is_exhausted && is_type_limit || leased_id > Some(recorded.max_value) {
                recorded.max_value = self.usual_max(leased_id);
            }
            return Some(recorded);
        }
        // Without a record, the lowest start makes any local id count as a possible overlap.
        let buffers = self.parts.iter().filter_map(|part| part.buffer);
        let increment = buffers.map(|it| it.increment).max().unwrap_or(1).max(1);
        Some(SharedSettings {
            start: (leased_id? - 1) % increment + 1,
            increment,
            max_value: self.usual_max(leased_id),
            max_lease: max_lease::for_ids(self.usual_max(leased_id) / increment),
            cache: 0,
            time: None,
        })
    }

    /// Returns the maximum of the narrowest key. Ids stay JSON numbers, unless they are already larger.
    fn usual_max(&self, leased_id: Option<u64>) -> u64 {
        if leased_id > Some(NUMBER_SAFE_MAX / 2) {
            return self.column_max();
        }
        self.column_max().min(NUMBER_SAFE_MAX)
    }
}

/// Returns whether the sequence exists, and can grant only higher ids than this one.
fn has_passed(found: Option<&SequenceBody>, id: u64) -> bool {
    found.is_some_and(|found| found.next.is_none_or(|next| value(next) > id))
}
