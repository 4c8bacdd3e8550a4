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
use super::{Created, DryRun, Permission, RequestContext, Service, ServiceError};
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
        (rule.is_prefix_rule || protocol.allows_auto_create()).then_some(rule.settings)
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
        let rule = self.settings_for(name, protocol).filter(|_| !is_retired);
        rule.is_some_and(|rule| {
            // A 32-bit column may lower the maximum. A lower one would let a token exhaust the name.
            let maxima = rule.max_value().min(i32::MAX.unsigned_abs().into())..=rule.max_value();
            let fixed = |of: Settings| (of.increment(), of.cache(), of.max_lease());
            fixed(settings) == fixed(rule)
                && maxima.contains(&settings.max_value())
                && rule.next_above(settings.start().checked_sub(1)) == Some(settings.start())
        })
    }

    /// Creates a sequence that [follows its rule](Self::follows_rule), which needs only the scope of
    /// a lease.
    pub(crate) async fn create_by_rule(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        settings: Settings,
    ) -> Result<Created, ServiceError> {
        let caller = context.caller;
        let is_admin = caller.check(Permission::Admin).is_ok();
        let Some(token) = caller.token().filter(|_| !is_admin) else {
            return self
                .create(context, sequence, settings, None, DryRun::No)
                .await;
        };
        caller.check_sequence(Permission::Lease, &sequence)?;
        // The values that a higher start skips count against the token's limits like a lease.
        let rule = self
            .settings_for(&sequence, context.protocol)
            .unwrap_or(settings);
        let skipped = settings.start().saturating_sub(rule.start()) / rule.increment();
        if let Ok(count) = RangeCount::try_from(skipped.min(u32::MAX.into())) {
            let sequence = sequence.clone();
            caller.charge_ids(iter::once(&GrantPart { sequence, count }))?;
        }
        let command = Command::CreateWithToken {
            token,
            sequence,
            settings,
        };
        match self.submit(command, context).await?.outcome {
            Outcome::Created { fresh, sequence } => Ok(Created { fresh, sequence }),
            Outcome::Refused(refusal) => Err(ServiceError::Refused(refusal)),
            _ => Err(unexpected_outcome()),
        }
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
        if all.all(|settings| settings == first) {
            return Ok(first);
        }
        // A stale table suffices here, because a name that it has never becomes unused again.
        let choose = |table: &Table| self.settings_of_unused(table, parts, protocol);
        if let Ok(settings) = self.consensus.tables().with_table(choose) {
            return Ok(settings);
        }
        // Only a table that has all committed entries may reject the request.
        let (table, _) = Box::pin(self.table_for_write(context.deadline)).await?;
        choose(&table)
    }

    fn settings_of_unused(
        &self,
        table: &Table,
        parts: &GrantParts,
        protocol: Protocol,
    ) -> Result<Option<Settings>, ServiceError> {
        let mut chosen = None;
        for (position, part) in (0..).zip(parts.iter()) {
            if !table.is_unused(&part.sequence) {
                continue;
            }
            let error = match self.settings_for(&part.sequence, protocol) {
                None => ServiceError::Refused(Refusal::UnknownSequence),
                Some(settings) if *chosen.get_or_insert(settings) == settings => continue,
                Some(_) => ServiceError::MixedAutoCreate,
            };
            return Err(error.at(Some(position)));
        }
        Ok(chosen)
    }
}
