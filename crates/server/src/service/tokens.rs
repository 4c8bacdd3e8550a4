//! Token administration, and the replication of each token's last use. Every operation requires the
//! `admin` scope.
//!
//! A change returns once every reachable node has applied it, so a new token works and a revoked
//! token fails at all of them immediately. The result lists the nodes that did not confirm in
//! time.

use std::time::Duration;

use highwater_common::sequence::TokenName;
use tokio::time::{Instant, sleep};

use super::error::unexpected_outcome;
use super::{Caller, Permission, RequestContext, Service, ServiceError, ServiceHandle};
use crate::consensus::APPLY_BARRIER_TIMEOUT;
use crate::table::{Command, NameShare, Outcome, Refusal, Token, TokenChange, TokenId, Tokens};
use crate::types::NodeId;

/// How often a node checks for token uses to replicate.
const USES_INTERVAL: Duration = Duration::from_secs(5);
/// A use is replicated only if it is this much later than the last replicated one, so most uses
/// write nothing.
const USE_RESOLUTION_MS: u64 = 5 * 60 * 1_000;
/// The shortest lifetime with which a token can count as expiring.
const EXPIRING_LIFETIME_MS_MIN: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The result of a token change.
#[derive(Debug)]
pub(crate) struct TokensChanged {
    /// This node's tokens after the change.
    pub(crate) tokens: Tokens,
    /// The nodes that did not confirm in time that they applied the change.
    pub(crate) unconfirmed: Vec<u64>,
}

/// The time of each credential's last use at this node, in milliseconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct TokenUses(Vec<(TokenId, u64)>);

impl TokenUses {
    /// Returns the token's most recently used credential, and the time of that use.
    pub(crate) fn last(&self, token: &Token) -> Option<(TokenId, u64)> {
        let own = token.credentials().map(|credential| credential.id);
        let used = own.filter_map(|id| self.0.iter().find(|(used, _)| *used == id));
        used.copied().max_by_key(|(_, used_ms)| *used_ms)
    }

    /// Returns the time of the token's last use at any node, as far as this node knows it.
    pub(crate) fn last_ms(&self, token: &Token) -> Option<u64> {
        let local_ms = self.last(token).map(|(_, used_ms)| used_ms);
        token.used_ms.max(local_ms)
    }

    /// Returns whether the token is in use, and its current secret expires soon or has expired.
    pub(super) fn is_expiring(&self, token: &Token, now_ms: u64) -> bool {
        let Some((lifetime_ms, expires_ms)) = token.lifetime_ms().zip(token.credential.expires_ms)
        else {
            return false;
        };
        // A short-lived token is meant to expire, or a job rotates it shortly before.
        if lifetime_ms < EXPIRING_LIFETIME_MS_MIN {
            return false;
        }
        let tenth_ms = lifetime_ms / 10;
        if expires_ms.saturating_sub(now_ms) >= tenth_ms {
            return false;
        }
        // The expiry of a forgotten token harms no client.
        self.last_ms(token)
            .is_some_and(|used_ms| now_ms.saturating_sub(used_ms) < tenth_ms)
    }
}

impl Service {
    /// Returns all tokens after a linearizable read.
    pub(crate) async fn tokens(&self, context: RequestContext<'_>) -> Result<Tokens, ServiceError> {
        context.caller.check(Permission::Admin)?;
        Ok(self.read_latest(context).await?.tokens().clone())
    }

    /// Creates, rotates or revokes a token. A node that requires no tokens issues none, because any
    /// client could then lock out all others.
    pub(crate) async fn change_tokens(
        &self,
        context: RequestContext<'_>,
        change: TokenChange,
    ) -> Result<TokensChanged, ServiceError> {
        self.authorize_change(context).await?;
        if context.caller.name().is_none() && !matches!(change, TokenChange::Revoke { .. }) {
            return Err(ServiceError::NoAdmin);
        }
        let committed = self.submit(Command::Token(change), context).await?;
        match committed.outcome {
            Outcome::TokensChanged => {}
            Outcome::Refused(refusal) => return Err(ServiceError::Refused(refusal)),
            _ => return Err(unexpected_outcome()),
        }
        let until = context.deadline.min(Instant::now() + APPLY_BARRIER_TIMEOUT);
        let index = committed.entry.index;
        let unconfirmed = self
            .consensus
            .reads
            .wait_for_apply_barrier(index, until)
            .await;
        Ok(TokensChanged {
            tokens: self.consensus.tables().tokens(),
            unconfirmed: unconfirmed.into_iter().map(NodeId::get).collect(),
        })
    }

    /// Returns how many sequences a token has created, and how many it may create.
    pub(crate) async fn sequence_limit(
        &self,
        context: RequestContext<'_>,
        name: &TokenName,
    ) -> Result<NameShare, ServiceError> {
        context.caller.check(Permission::Admin)?;
        let table = self.read_latest(context).await?;
        if table.tokens().get(name).is_none() {
            return Err(ServiceError::Refused(Refusal::UnknownToken));
        }
        Ok(table.name_share(name))
    }

    /// Sets how many sequences a token may create.
    pub(crate) async fn set_sequence_limit(
        &self,
        context: RequestContext<'_>,
        token: TokenName,
        limit: u64,
    ) -> Result<NameShare, ServiceError> {
        self.authorize_change(context).await?;
        let command = Command::LimitNames { token, limit };
        match self.submit(command, context).await?.outcome {
            Outcome::NamesLimited(share) => Ok(share),
            Outcome::Refused(refusal) => Err(ServiceError::Refused(refusal)),
            _ => Err(unexpected_outcome()),
        }
    }
}

impl ServiceHandle {
    /// Returns the uses at this node, which may be later than the replicated ones.
    pub(crate) fn token_uses(&self) -> TokenUses {
        let cache = self
            .tables()
            .map(|tables| self.authenticator.token_cache(tables));
        TokenUses(cache.iter().flat_map(|cache| cache.uses()).collect())
    }

    /// Periodically replicates the last-use times of tokens through the log. Runs until the node
    /// stops.
    pub(crate) async fn replicate_token_uses(self) {
        loop {
            sleep(USES_INTERVAL).await;
            let Ok(service) = self.service() else {
                continue;
            };
            let uses = self.token_uses();
            let tokens = service.consensus.tables().tokens();
            let used = tokens
                .iter()
                .filter_map(|(_, token)| Some((token.used_ms, uses.last(token)?)));
            let later = used.filter(|(recorded_ms, (_, used_ms))| {
                recorded_ms.is_none_or(|recorded_ms| recorded_ms + USE_RESOLUTION_MS <= *used_ms)
            });
            let uses: Vec<(TokenId, u64)> = later.map(|(_, used)| used).collect();
            if uses.is_empty() {
                continue;
            }
            let note = Command::Token(TokenChange::RecordUses { uses });
            let until = Instant::now() + USES_INTERVAL;
            let node = Caller::unrestricted();
            let context = RequestContext::new(&node, until);
            if let Err(error) = service.submit(note, context).await {
                tracing::debug!(%error, "cannot record token usage");
            }
        }
    }
}
