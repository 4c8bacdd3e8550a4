//! Changes to sequences. Each is recorded in the audit log, and needs the `admin` scope unless it
//! creates a name or skips ids that a lease could create or skip too.

use highwater_common::sequence::{SequenceName, Settings};
use highwater_common::wire::ProblemCode;

use super::{ClientSession, Failure, Request};
use crate::frontend::net::Audience;
use crate::service::{self, Advanced, Alter, DryRun, Permission, ServiceError};
use crate::table::{Changes, Sequence};
use crate::telemetry::audit::{Event, RequestRecord};

impl ClientSession {
    /// Returns the settings of the auto-create rule that covers this name, if any.
    pub(crate) fn rule(&self, name: &SequenceName) -> Option<Settings> {
        let service = self.listener.handle.service().ok()?;
        let protocol = self.listener.protocol;
        let name = service.resolve_locally(&name.clone().into(), protocol);
        service.settings_for(&name, protocol)
    }

    /// Creates a sequence. Returns false if an active one has this name.
    pub(crate) async fn create(
        &self,
        name: &SequenceName,
        settings: Settings,
    ) -> Result<bool, Failure> {
        self.create_above(name, settings, 0).await
    }

    /// Creates a sequence whose ids up to `used` are in use, and whose start must be higher. The
    /// value 0 states that no id is used. Returns false if an active sequence has this name.
    pub(crate) async fn create_above(
        &self,
        name: &SequenceName,
        settings: Settings,
        used: u64,
    ) -> Result<bool, Failure> {
        let request = self.request()?;
        let service = &request.service;
        let context = request.context();
        let name = request.resolve_to_create(name).await?;
        let result = if service.follows_rule(&name, settings, context.protocol) {
            Box::pin(service.create_by_rule(context, name.clone(), settings, used)).await
        } else {
            self.check_audience()?;
            Box::pin(service.create_above(context, name.clone(), settings, used)).await
        };
        let [start, increment, max_value, cache, _] = settings.numbers();
        let what = format!(
            "create {name} start={start} increment={increment} max_value={max_value} cache={cache}"
        );
        match request.audited(&what, result) {
            Err(failure) if failure.code == ProblemCode::SequenceExists => Ok(false),
            result => result,
        }
    }

    pub(crate) async fn alter(
        &self,
        name: &SequenceName,
        changes: Changes,
    ) -> Result<Sequence, Failure> {
        let (request, name) = self.change_request(name).await?;
        let service = &request.service;
        let context = request.context();
        let changed = [("max_value", changes.max_value), ("cache", changes.cache)].into_iter();
        let changed = changed.filter_map(|(key, value)| Some(format!(" {key}={}", value?)));
        let what = format!("alter {name}{}", changed.collect::<String>());
        let alter = Alter {
            sequence: name,
            changes,
            time: None,
        };
        let result = Box::pin(service.alter(context, &alter, DryRun::No)).await;
        request.audited(&what, result)
    }

    pub(crate) async fn retire(&self, name: &SequenceName) -> Result<Sequence, Failure> {
        let (request, name) = self.change_request(name).await?;
        let service = &request.service;
        let context = request.context();
        let result = Box::pin(service.retire(context, name.clone(), DryRun::No)).await;
        request.audited(&format!("retire {name}"), result)
    }

    /// Ensures that no later id is `to` or lower. Returns the mark, and changes nothing, if the
    /// sequence is known to be past `to`.
    ///
    /// `found` must come from a linearizable read. Raising the mark needs the `admin` scope, and
    /// skipping cached ids below it needs `skip_permission`.
    pub(crate) async fn set_position(
        &self,
        name: &SequenceName,
        found: &Sequence,
        to: u64,
        skip_permission: Permission,
    ) -> Result<Option<u64>, Failure> {
        // Released programs rely on success for any value from `start` if there is a cache.
        let may_be_cached = found.settings.cache() > 0 && found.settings.start() <= to;
        // A window may still hold ids up to `to`, which must be skipped.
        if may_be_cached && !found.retired && Some(to) <= found.high {
            self.skip_cached(name, to, skip_permission).await?;
            return Ok(None);
        }
        // An advance raises the mark. For a retired sequence it fails, wherever the mark is.
        if found.retired || found.high <= Some(to) {
            let advanced = self.advance(name, found, to).await?;
            // A mark above `to` does not show that `to` was granted: a window may have held it.
            if may_be_cached {
                return Ok(None);
            }
            // A concurrent lease may have passed `to` since the caller's read.
            return Ok(advanced.previous.filter(|&mark| to < mark));
        }
        // Every later id is already above `to`.
        Ok(found.high)
    }

    async fn skip_cached(
        &self,
        name: &SequenceName,
        to: u64,
        permission: Permission,
    ) -> Result<(), Failure> {
        let request = self.request()?;
        if permission == Permission::Admin {
            self.check_audience()?;
        }
        let name = request.resolve(name).await?;
        let service = &request.service;
        let result = Box::pin(service.skip_cached(request.context(), &name, to, permission)).await;
        request.audited(&format!("advance {name} to={to}"), result)
    }

    /// Raises the high-water mark to at least `to`.
    async fn advance(
        &self,
        name: &SequenceName,
        found: &Sequence,
        to: u64,
    ) -> Result<Advanced, Failure> {
        let (request, name) = self.change_request(name).await?;
        let service = &request.service;
        let context = request.context();
        let result = Box::pin(service.set_position(context, &name, found, to)).await;
        request.audited(&format!("advance {name} to={to}"), result)
    }

    /// Authenticates a change, and resolves the name of its sequence.
    async fn change_request(
        &self,
        name: &SequenceName,
    ) -> Result<(Request<'_>, SequenceName), Failure> {
        let request = self.request()?;
        self.check_audience()?;
        let name = request.resolve(name).await?;
        Ok((request, name))
    }

    fn check_audience(&self) -> Result<(), Failure> {
        if self.listener.audience == Audience::Workers {
            return Err(Failure::new(
                ProblemCode::Denied,
                "this node accepts changes to sequences only at its --admin-listen address",
                "use highwater sequence with that address",
            ));
        }
        Ok(())
    }
}

/// Returns `settings` with the first of its values above `used` as the start, so that a new
/// sequence never grants a used id.
pub(crate) fn starting_above(settings: Settings, used: u64) -> Result<Settings, Failure> {
    service::starting_above(settings, used).ok_or_else(|| {
        let max_value = settings.max_value();
        let detail =
            format!("the sequence would have no id above {used}: its maximum is {max_value}");
        let hint =
            "use highwater sequence import with a larger max_value, if every column can hold it";
        Failure::new(ProblemCode::AboveMaxValue, detail, hint)
    })
}

impl Request<'_> {
    /// Records a change in the audit log. `ClientSession::report` records a denied one.
    fn audited<T>(&self, what: &str, result: Result<T, ServiceError>) -> Result<T, Failure> {
        let result = result.map_err(Failure::from);
        let code = result.as_ref().err().map(|failure| failure.code);
        if !matches!(
            code,
            Some(ProblemCode::Unauthenticated | ProblemCode::Denied)
        ) {
            let listener = &self.session.listener;
            listener.audit.record(|| {
                Event::Administered(RequestRecord {
                    from: Some(self.session.peer),
                    token: self.caller.name().map(str::to_owned),
                    request: format!("{} {what}", listener.protocol),
                    body: None,
                    status: code.map_or(200, |code| code.status().as_u16()),
                })
            });
        }
        result
    }
}
