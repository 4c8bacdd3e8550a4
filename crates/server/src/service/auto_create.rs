//! Chooses the settings with which a lease or a rule creates missing sequences.
//!
//! A command carries one set of settings, and creates all of its missing names with them. It gets
//! settings only if they are those of every name that can still be missing when it is applied.
//!
//! The rules are not replicated. The node that receives a lease puts one set of settings into the
//! command. If the names match different rules, only those missing from its table count.

use std::iter;

use highwater_common::sequence::{RangeCount, SequenceName, Settings};

use super::error::unexpected_outcome;
use super::{Permission, RequestContext, Service, ServiceError};
use crate::config::Protocol;
use crate::table::{Command, GrantPart, GrantParts, Outcome, Refusal, Table};

impl Service {
    /// Returns whether the name's auto-create rule has `expire=ignore`.
    pub(crate) fn accepts_expiry(&self, name: &SequenceName) -> bool {
        let rule = self.auto_create.rule(name);
        rule.is_some_and(|rule| rule.ignores_expiry)
    }

    /// Returns the settings with which a lease creates this name, if it does.
    pub(crate) fn settings_for(&self, name: &SequenceName, protocol: Protocol) -> Option<Settings> {
        let rule = self.auto_create.rule(name)?;
        // A prefix rule applies to every protocol.
        if rule.is_prefix_rule {
            return Some(rule.settings);
        }
        // `--auto-create` covers all other names, but does not apply to SQL.
        if protocol.allows_auto_create() {
            return Some(rule.settings);
        }
        None
    }

    /// Returns whether a lease could create this name, and these settings grant only ids that the
    /// rule's settings grant too.
    pub(crate) fn follows_rule(
        &self,
        name: &SequenceName,
        settings: Settings,
        protocol: Protocol,
    ) -> bool {
        let tables = self.consensus.tables();
        let is_retired =
            tables.with_table(|table| table.get(name).is_some_and(|found| found.retired));
        // A lease never re-creates a retired sequence.
        if is_retired {
            return false;
        }
        let Some(rule) = self.settings_for(name, protocol) else {
            return false;
        };
        is_within_rule(settings, rule)
    }

    /// Creates a sequence that [follows its rule](Self::follows_rule), which needs only the scope of
    /// a lease. The arguments and the result are those of [`Self::create_above`].
    pub(crate) async fn create_by_rule(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        mut settings: Settings,
        used: u64,
    ) -> Result<bool, ServiceError> {
        let caller = context.caller;
        let is_admin = caller.check(Permission::Admin).is_ok();
        let token = match caller.token() {
            Some(token) if !is_admin => token,
            // An admin, or any client of a node without tokens, has no limits to charge.
            _ => return self.create_above(context, sequence, settings, used).await,
        };
        caller.check_sequence(Permission::Lease, &sequence)?;
        // The values that a higher start skips count against the token's limits like a lease.
        let rule = self
            .settings_for(&sequence, context.protocol)
            .unwrap_or(settings);
        let skipped = settings.start().saturating_sub(rule.start()) / rule.increment();
        // The conversion fails only if nothing is skipped.
        if let Ok(count) = RangeCount::try_from(skipped.min(u32::MAX.into())) {
            let sequence = sequence.clone();
            caller.charge_ids(iter::once(&GrantPart { sequence, count }), context.urgency)?;
        }
        if self.may_need_room(settings) {
            let table = self.table_for_write(context.deadline).await?;
            settings = self.start_above_floor(&table, &sequence, settings)?;
        }
        // Only this command charges the name to the token, and it cannot carry a mark.
        let command = Command::CreateWithToken {
            token,
            sequence: sequence.clone(),
            settings,
        };
        match self.submit(command, context).await?.outcome {
            Outcome::Created { fresh: true, .. } => {}
            Outcome::Refused(refusal) => return Err(ServiceError::Refused(refusal)),
            _ => return Err(unexpected_outcome()),
        }
        self.set_first_mark(context, sequence, used).await?;
        Ok(true)
    }

    /// Returns the settings for the missing sequences among `parts`. Fails if they need different
    /// settings, or if only some of them may be created.
    pub(super) async fn settings_to_create(
        &self,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) -> Result<Option<Settings>, ServiceError> {
        let protocol = context.protocol;
        let mut all = parts
            .iter()
            .map(|part| self.settings_for(&part.sequence, protocol));
        let first = all.next().flatten();
        // If all names get the same settings, it does not matter which of them are missing.
        let may_need_room = first.is_some_and(|settings| self.may_need_room(settings));
        if all.all(|settings| settings == first) && !may_need_room {
            return Ok(first);
        }
        // A stale table suffices here, because a name that it has never becomes unused again. It has
        // the floors once it has applied anything.
        let (stale, last_applied) = self.consensus.tables().table_at();
        if last_applied.is_some()
            && let Ok(settings) = self.settings_of_unused(&stale, parts, protocol)
        {
            return Ok(settings);
        }
        drop(stale);
        // Only a table that has all committed entries may reject the request.
        let table = Box::pin(self.table_for_write(context.deadline)).await?;
        self.settings_of_unused(&table, parts, protocol)
    }

    /// Returns whether a restore's floor could be inside the first block of a new sequence.
    fn may_need_room(&self, settings: Settings) -> bool {
        settings.increment().get() > 1 && self.may_have_restore_steps()
    }

    /// Returns the settings of the names that `table` lacks, or `None` if it lacks none.
    fn settings_of_unused(
        &self,
        table: &Table,
        parts: &GrantParts,
        protocol: Protocol,
    ) -> Result<Option<Settings>, ServiceError> {
        let mut chosen: Option<Settings> = None;
        for (position, part) in (0..).zip(parts.iter()) {
            // An existing sequence keeps its settings, and a purged name is never created.
            if !table.is_unused(&part.sequence) {
                continue;
            }
            // The command would create this name too, although no rule covers it.
            let Some(settings) = self.settings_for(&part.sequence, protocol) else {
                return Err(ServiceError::Refused(Refusal::UnknownSequence).at(Some(position)));
            };
            let settings = self.start_above_floor(table, &part.sequence, settings);
            let settings = settings.map_err(|error| error.at(Some(position)))?;
            // The command would create this name with the settings of another.
            if chosen.is_some_and(|chosen| chosen != settings) {
                return Err(ServiceError::MixedAutoCreate.at(Some(position)));
            }
            chosen = Some(settings);
        }
        Ok(chosen)
    }
}

/// Returns whether `settings` differ from those of `rule` only as the `lease` scope allows.
fn is_within_rule(settings: Settings, rule: Settings) -> bool {
    // The start may be higher, but must be one of the rule's values.
    let start = settings.start();
    if rule.next_above(start.checked_sub(1)) != Some(start) {
        return false;
    }
    // A higher maximum would allow ids that the rule does not.
    if rule.max_value() < settings.max_value() {
        return false;
    }
    // A 32-bit column may lower the maximum. A lower one would let a token exhaust the name.
    let lowest_max_value = rule.max_value().min(i32::MAX.unsigned_abs().into());
    if settings.max_value() < lowest_max_value {
        return false;
    }
    // Other settings need the `admin` scope.
    settings.increment() == rule.increment()
        && settings.cache() == rule.cache()
        && settings.max_lease() == rule.max_lease()
}
