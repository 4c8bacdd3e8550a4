//! Authentication and authorization.
//!
//! [`ServiceHandle::authenticate`] turns a token into a [`Caller`]. It is the only way for a front
//! end to obtain one, and every operation checks the caller's scopes.
//!
//! A node requires tokens if it has an admin token file, or if the cluster has ever had a token. It
//! checks tokens against its local table, so authenticating a lease costs one hash and one lookup.
//! The local table may lag behind a revocation. Three further checks cover that case:
//! - The state machine rejects leases that carry a revoked token (`Command::with_token`).
//! - An admin change rechecks the token after a linearizable read.
//! - A read rechecks the token before its response is sent.

mod token_cache;

use std::sync::{Arc, OnceLock, RwLock};

use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::Urgency;
use tokio::time::Instant;

pub(crate) use self::token_cache::now_ms;

use self::token_cache::{CachedCredential, TokenCache};
use super::key_shares::KeyUsage;
use super::quota::ConnectionSlot;
use super::{RequestContext, Service, ServiceError, ServiceHandle};
use crate::store::{StoreState, TableReader};
use crate::table::{GrantPart, TokenHash, TokenId};

/// The permission that a request requires. The `admin` scope satisfies all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// No token. Used for health probes.
    Nothing,
    /// No token. Used for the status page, which prompts the operator for a token itself.
    Page,
    /// Any valid token, because every client needs to discover the nodes.
    Token,
    /// The `read` scope.
    Read,
    /// The `read` scope, or a lease scope for the named sequence.
    ReadSequence,
    /// A lease scope for the named sequence.
    Lease,
    /// A lease scope for every named sequence.
    Leases,
    /// The `backup` scope.
    Backup,
    /// The `admin` scope.
    Admin,
}

/// This node's state for verifying tokens.
#[derive(Debug, Default)]
pub(super) struct Authenticator {
    /// The token from the node's admin token file.
    admin: Option<Arc<CachedCredential>>,
    tables: OnceLock<TableReader>,
    token_cache: RwLock<Arc<TokenCache>>,
}

impl Authenticator {
    /// Creates an authenticator. If the node has an `admin` token, it requires tokens from the
    /// start.
    pub(super) fn new(admin: Option<&TokenSecret>) -> Self {
        let admin = admin.map(|token| {
            Arc::new(CachedCredential::for_admin_file(TokenHash::of(
                token.reveal(),
            )))
        });
        Self {
            admin,
            ..Self::default()
        }
    }

    /// Returns the credential with this hash: the admin file token, or an unexpired token of the
    /// cluster. `tables` is `None` until the store is open.
    fn find(&self, hash: TokenHash, tables: Option<&TableReader>) -> Option<Arc<CachedCredential>> {
        if let Some(admin) = &self.admin
            && admin.matches_hash(hash)
        {
            return Some(Arc::clone(admin));
        }
        self.token_cache(tables?).find(hash)
    }

    /// Returns the token cache, rebuilding it first if the table's tokens have changed.
    pub(super) fn token_cache(&self, tables: &TableReader) -> Arc<TokenCache> {
        // Nothing panics while the lock is held.
        let known = Arc::clone(&self.token_cache.read().ignore_poison());
        if known.changes() == tables.token_changes() {
            return known;
        }
        let known = Arc::new(known.rebuild(&tables.tokens()));
        *self.token_cache.write().ignore_poison() = Arc::clone(&known);
        known
    }
}

/// The client of one request.
///
/// Do not keep it for the next request on a connection: it would outlive its token's expiry and
/// skip the request quota. Keep the token's hash, and authenticate again.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// `None` if the node requires no tokens.
    credential: Option<Arc<CachedCredential>>,
    /// The deadline of the request for which the token was rechecked after a linearizable read.
    confirmed_until: Option<Instant>,
}

impl Caller {
    /// Returns a caller without a token, which may do anything.
    pub(super) fn unrestricted() -> Self {
        Self {
            credential: None,
            confirmed_until: None,
        }
    }

    /// Returns the token's name, or `None` if the node requires no tokens. The admin file token has
    /// a reserved name.
    pub(crate) fn name(&self) -> Option<&str> {
        self.credential.as_deref().map(CachedCredential::name)
    }

    /// Returns the id of the presented credential, or `None` if the table does not hold it.
    pub(super) fn token(&self) -> Option<TokenId> {
        self.credential.as_ref()?.id()
    }

    /// Returns the token's recent idempotency key usage, or `None` if its share is not limited.
    pub(super) fn key_usage(&self) -> Option<&KeyUsage> {
        let credential = self.credential.as_ref()?;
        if credential.scopes().administer() {
            return None;
        }
        Some(credential.quota().key_usage())
    }

    /// Charges values that a request discards to the token's quota. Returns false if they exceed
    /// its rate.
    pub(super) fn charge_discarded(&self, values: u64) -> bool {
        let credential = self.credential.as_ref();
        credential.is_none_or(|credential| credential.quota().charge_discarded(values))
    }

    /// Undoes a successful [`Self::charge_discarded`].
    pub(super) fn refund_discarded(&self, values: u64) {
        if let Some(credential) = &self.credential {
            credential.quota().refund(values);
        }
    }

    /// Charges the leases' values to the token's quota.
    pub(super) fn charge_ids<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart>,
        urgency: Urgency,
    ) -> Result<(), ServiceError> {
        if let Some(credential) = &self.credential {
            credential
                .quota()
                .charge_ids(parts.map(|part| part.count), urgency)?;
        }
        Ok(())
    }

    /// Undoes a successful [`Self::charge_ids`].
    pub(super) fn refund_ids<'a>(&self, parts: impl Iterator<Item = &'a GrantPart>) {
        if let Some(credential) = &self.credential {
            credential.quota().refund_ids(parts.map(|part| part.count));
        }
    }

    /// Checks `permission` for one sequence. Permissions that do not depend on a sequence pass.
    pub(crate) fn check_sequence(
        &self,
        permission: Permission,
        sequence: &SequenceName,
    ) -> Result<(), ServiceError> {
        let Some(credential) = &self.credential else {
            return Ok(());
        };
        let scopes = credential.scopes();
        let is_allowed = match permission {
            Permission::ReadSequence => scopes.read() || scopes.lease(sequence),
            Permission::Lease | Permission::Leases => scopes.lease(sequence),
            Permission::Nothing
            | Permission::Page
            | Permission::Token
            | Permission::Read
            | Permission::Backup
            | Permission::Admin => return Ok(()),
        };
        if !is_allowed {
            return Err(denied(credential, format!("lease:{sequence}")));
        }
        credential.record_use();
        Ok(())
    }

    /// Checks `permission`. Permissions that depend on a sequence pass: see `check_sequence`.
    pub(super) fn check(&self, permission: Permission) -> Result<(), ServiceError> {
        let Some(credential) = &self.credential else {
            return Ok(());
        };
        check_permission(credential, permission)
    }

    /// Fails if the caller's token is revoked in `tables`.
    fn check_not_revoked(&self, tables: Option<&TableReader>) -> Result<(), ServiceError> {
        // A caller without a token, or with the admin file token, has nothing in the table.
        let Some(id) = self.token() else {
            return Ok(());
        };
        // Only a table can show that the token is still valid.
        let Some(tables) = tables else {
            return Err(ServiceError::Unauthenticated);
        };
        if !tables.accepts_token(id) {
            return Err(ServiceError::Unauthenticated);
        }
        Ok(())
    }
}

/// Denies the request if the token lacks the scope for `permission`, and otherwise records a use of
/// the token. Permissions that depend on a sequence are left to [`Caller::check_sequence`].
fn check_permission(
    credential: &CachedCredential,
    permission: Permission,
) -> Result<(), ServiceError> {
    let scopes = credential.scopes();
    match permission {
        Permission::ReadSequence | Permission::Lease | Permission::Leases => return Ok(()),
        Permission::Nothing | Permission::Page | Permission::Token => {}
        Permission::Read if scopes.read() => {}
        Permission::Read => return Err(denied(credential, "read".to_owned())),
        Permission::Backup if scopes.back_up() => {}
        Permission::Backup => return Err(denied(credential, "backup".to_owned())),
        Permission::Admin if scopes.administer() => {}
        Permission::Admin => return Err(denied(credential, "admin".to_owned())),
    }
    credential.record_use();
    Ok(())
}

/// Returns the error for a token that lacks `scope`.
fn denied(credential: &CachedCredential, scope: String) -> ServiceError {
    let token = credential.name().to_owned();
    ServiceError::Denied { token, scope }
}

impl ServiceHandle {
    /// Verifies a token and its permission, and charges its connection and request quotas. Call
    /// this for every request, not once per connection.
    ///
    /// If the node requires tokens, this requires one for every `permission`. Do not call it for a
    /// request that needs none.
    ///
    /// # Errors
    /// - [`ServiceError::Unauthenticated`] if the request has no valid token.
    /// - [`ServiceError::UnverifiedToken`] if the token is unknown and this node has no leader.
    /// - [`ServiceError::Starting`] if the token is unknown and this node has not caught up, or if
    ///   the node cannot tell yet whether it requires tokens.
    /// - [`ServiceError::Denied`] if the token lacks the permission.
    /// - [`ServiceError::Quota`] if the token exceeds a quota.
    pub(crate) fn authenticate(
        &self,
        token: Option<TokenHash>,
        permission: Permission,
        slot: Option<&ConnectionSlot>,
    ) -> Result<Caller, ServiceError> {
        self.authenticate_with(token, permission, slot, Urgency::Needed)
    }

    /// Like [`Self::authenticate`], for a request that may be optional.
    pub(crate) fn authenticate_with(
        &self,
        token: Option<TokenHash>,
        permission: Permission,
        slot: Option<&ConnectionSlot>,
        urgency: Urgency,
    ) -> Result<Caller, ServiceError> {
        let authenticator = &self.authenticator;
        let requires_token = authenticator.admin.is_some() || self.has_had_tokens()?;
        if !requires_token {
            return Ok(Caller::unrestricted());
        }
        let tables = self.tables();
        let hash = token.ok_or(ServiceError::Unauthenticated)?;
        let Some(credential) = authenticator.find(hash, tables) else {
            self.check_tokens_are_current()?;
            return Err(ServiceError::Unauthenticated);
        };
        check_permission(&credential, permission)?;
        if let Some(slot) = slot {
            slot.charge(credential.quota())?;
        }
        credential.quota().charge_request(urgency)?;
        Ok(Caller {
            credential: Some(credential),
            confirmed_until: None,
        })
    }

    /// Fails if the cluster may have a token that this node's table lacks. The error is retryable,
    /// so that the client tries another node.
    fn check_tokens_are_current(&self) -> Result<(), ServiceError> {
        let service = self.running()?;
        service.check_history()?;
        if !service.consensus.has_leader_contact() {
            return Err(ServiceError::UnverifiedToken);
        }
        if !self.recovered()?.consensus.membership.has_caught_up() {
            return Err(ServiceError::Starting);
        }
        Ok(())
    }

    /// Returns whether the cluster has ever had a token. Fails while the table lacks stored data
    /// that may hold the first one.
    fn has_had_tokens(&self) -> Result<bool, ServiceError> {
        let tables = self.tables();
        // Check this first. Otherwise the recovery could complete between the two checks.
        let is_incomplete = match tables {
            Some(tables) => tables.started_with_pending_token && self.service().is_err(),
            None => self.store == StoreState::Created,
        };
        if tables.is_some_and(|tables| tables.token_changes() > 0) {
            return Ok(true);
        }
        // Serving now could admit a client without a token to a cluster that requires one.
        if is_incomplete {
            return Err(ServiceError::Starting);
        }
        Ok(false)
    }

    /// Returns whether this is the hash of the token in this node's admin token file.
    pub(crate) fn is_admin_file_token(&self, hash: TokenHash) -> bool {
        let admin = self.authenticator.admin.as_ref();
        admin.is_some_and(|admin| admin.matches_hash(hash))
    }

    /// Fails if the caller's token is revoked in this node's table.
    pub(crate) fn check_not_revoked(&self, caller: &Caller) -> Result<(), ServiceError> {
        caller.check_not_revoked(self.tables())
    }

    /// Returns whether this node would still authenticate the caller of a long request. Unlike
    /// [`Self::authenticate`], it charges no quota.
    pub(crate) fn is_still_valid(&self, caller: &Caller) -> bool {
        let Some(credential) = &caller.credential else {
            return true;
        };
        let current = self.authenticator.find(credential.hash(), self.tables());
        // A new token with the same secret may have other scopes.
        current.is_some_and(|current| current.id() == credential.id())
    }

    pub(super) fn tables(&self) -> Option<&TableReader> {
        let tables = &self.authenticator.tables;
        match tables.get() {
            Some(tables) => Some(tables),
            None => {
                let service = self.running().ok()?;
                Some(tables.get_or_init(|| service.consensus.tables().clone()))
            }
        }
    }
}

impl Service {
    /// Performs the check that precedes every admin change, and records in `caller` that it passed.
    /// This is optional. It lets a front end reject a request before it reads the rest of it.
    pub(crate) async fn confirm_admin(
        &self,
        caller: &mut Caller,
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        self.authorize_change(RequestContext::new(caller, deadline))
            .await?;
        caller.confirmed_until = Some(deadline);
        Ok(())
    }

    /// Checks the `admin` scope, and rechecks the token after a linearizable read, so that a
    /// revoked token cannot authorize a change. Leases skip this because the state machine checks
    /// their token.
    pub(super) async fn authorize_change(
        &self,
        RequestContext {
            caller, deadline, ..
        }: RequestContext<'_>,
    ) -> Result<(), ServiceError> {
        // `confirm_admin` has already performed these checks for this request.
        if caller
            .confirmed_until
            .is_some_and(|until| Instant::now() < until)
        {
            return Ok(());
        }
        caller.check(Permission::Admin)?;
        // Only a token in the table can be revoked, so other callers need no read.
        if caller.token().is_some() {
            self.consensus.reads.linearize(deadline).await?;
        }
        caller.check_not_revoked(Some(self.consensus.tables()))
    }

    /// Fails if a read has brought this node the revocation of the caller's token.
    pub(super) fn recheck_token(&self, caller: &Caller) -> Result<(), ServiceError> {
        // `confirm_admin` has already rechecked the token for this request.
        if caller.confirmed_until.is_some() {
            return Ok(());
        }
        caller.check_not_revoked(Some(self.consensus.tables()))
    }
}
