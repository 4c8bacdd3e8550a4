//! `/v1/tokens`: creates, rotates, revokes and lists tokens. The client generates the secret and
//! sends only its hash.
//!
//! A change responds once every reachable node has applied it, so a new token works and a revoked
//! token fails at all of them immediately. The response lists the nodes that did not confirm in
//! time.

use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::request::Parts;
use highwater_common::sequence::TokenName;
use highwater_common::wire::{PutTokenBody, RevokedTokenBody, TokenBody, TokensBody};
use tokio::time::{Instant, sleep};

use super::cluster::StatusOptions;
use super::leases::unexpected_outcome;
use crate::consensus::APPLY_BARRIER_TIMEOUT;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Consistency, NoBody, Options, WriteRequest};
use crate::frontend::http::json::Object;
use crate::frontend::http::{Api, Service};
use crate::service::auth::now_ms;
use crate::table::{Command, Outcome, Refusal, Token, TokenChange, TokenHash, TokenId};
use crate::types::NodeId;

/// The token name in the path.
pub(crate) struct Name(pub(crate) TokenName);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let Ok(Path(text)) = Path::<String>::from_request_parts(parts, state).await else {
            return Err(ApiError::UnknownPath);
        };
        text.parse().map(Self).map_err(ApiError::InvalidTokenName)
    }
}

pub(crate) async fn list(
    State(api): State<Api>,
    Options(options): Options<StatusOptions>,
) -> Result<Json<TokensBody>, ApiError> {
    let deadline = options.timeout.deadline();
    let service = api.service()?;
    let table = service.read(Consistency::Linearizable, deadline).await?;
    let uses = api.token_uses(&service);
    let tokens = table.tokens().iter();
    Ok(Json(TokensBody {
        tokens: tokens
            .map(|(name, token)| describe(name, token, &uses))
            .collect(),
    }))
}

pub(crate) async fn show(
    State(api): State<Api>,
    Name(name): Name,
    Options(options): Options<StatusOptions>,
) -> Result<Json<TokenBody>, ApiError> {
    let deadline = options.timeout.deadline();
    let service = api.service()?;
    let table = service.read(Consistency::Linearizable, deadline).await?;
    let token = table.tokens().get(&name);
    let token = token.ok_or(ApiError::Refused(Refusal::UnknownToken))?;
    Ok(Json(describe(&name, token, &api.token_uses(&service))))
}

/// Creates a token. If the body has `overlap_seconds`, rotates the secret instead and keeps the old
/// one valid for that long.
pub(crate) async fn put(
    State(api): State<Api>,
    Name(name): Name,
    write: WriteRequest<StatusOptions, Option<Object<PutTokenBody>>>,
) -> Result<Json<TokenBody>, ApiError> {
    write.reject_idempotency_key()?;
    if write.caller.is_none() {
        return Err(ApiError::NoAdmin);
    }
    let Some(Object(body)) = &write.body else {
        return Err(ApiError::InvalidBody {
            reason: "missing field `hash`".to_owned(),
        });
    };
    let service = &write.service;
    let table = service.read(Consistency::Linearizable, write.deadline);
    let change = change(&name, body, table.await?.tokens().get(&name))?;
    let unconfirmed = service.change_tokens(change, write.deadline).await?;
    let table = service.consensus.tables().tokens();
    let token = table.get(&name);
    let token = token.ok_or(ApiError::Refused(Refusal::UnknownToken))?;
    Ok(Json(TokenBody {
        unconfirmed,
        ..describe(&name, token, &api.token_uses(service))
    }))
}

pub(crate) async fn revoke(
    Name(name): Name,
    write: WriteRequest<StatusOptions, NoBody>,
) -> Result<Json<RevokedTokenBody>, ApiError> {
    write.reject_idempotency_key()?;
    let change = TokenChange::Revoke { name: name.clone() };
    let service = &write.service;
    let unconfirmed = service.change_tokens(change, write.deadline).await?;
    Ok(Json(RevokedTokenBody { name, unconfirmed }))
}

impl Service {
    /// Commits a token change and returns the ids of the nodes that did not confirm in time that
    /// they applied it.
    async fn change_tokens(
        &self,
        change: TokenChange,
        deadline: Instant,
    ) -> Result<Vec<u64>, ApiError> {
        let change = Command::Token(change);
        let committed = self.submit(change, deadline.into()).await?;
        match committed.outcome {
            Outcome::TokensChanged => {}
            Outcome::Refused(refusal) => return Err(ApiError::Refused(refusal)),
            _ => return Err(unexpected_outcome()),
        }
        let until = deadline.min(Instant::now() + APPLY_BARRIER_TIMEOUT);
        let index = committed.entry.index;
        let unconfirmed = self.consensus.wait_for_apply_barrier(index, until).await;
        Ok(unconfirmed.into_iter().map(NodeId::get).collect())
    }
}

impl Api {
    /// Returns the time of each credential's last use at this node.
    fn token_uses(&self, service: &Service) -> Vec<(TokenId, u64)> {
        let cache = self
            .shared
            .authenticator
            .token_cache(service.consensus.tables());
        cache.uses().collect()
    }
}

/// How often a node checks for token uses to replicate.
const USES_INTERVAL: Duration = Duration::from_secs(5);
/// A use is replicated only if it is this much later than the last replicated one, so most uses
/// write nothing.
const USE_RESOLUTION_MS: u64 = 5 * 60 * 1_000;

impl Api {
    /// Periodically replicates the last-use times of tokens through the log. Runs until the node
    /// stops.
    pub(crate) async fn replicate_token_uses(self) {
        loop {
            sleep(USES_INTERVAL).await;
            let Ok(service) = self.service() else {
                continue;
            };
            let uses = self.token_uses(&service);
            let tokens = service.consensus.tables().tokens();
            let used = tokens
                .iter()
                .filter_map(|(_, token)| Some((token.used_ms, last_local_use(token, &uses)?)));
            let later = used.filter(|(recorded_ms, (_, used_ms))| {
                recorded_ms.is_none_or(|recorded_ms| recorded_ms + USE_RESOLUTION_MS <= *used_ms)
            });
            let uses: Vec<(TokenId, u64)> = later.map(|(_, used)| used).collect();
            if uses.is_empty() {
                continue;
            }
            let note = Command::Token(TokenChange::RecordUses { uses });
            let until = Instant::now() + USES_INTERVAL;
            if let Err(error) = service.submit(note, until.into()).await {
                tracing::debug!(%error, "uses of tokens were not noted");
            }
        }
    }
}

/// Returns the token's most recently used credential at this node, and the time of that use.
fn last_local_use(token: &Token, uses: &[(TokenId, u64)]) -> Option<(TokenId, u64)> {
    let own = token.credentials().map(|credential| credential.id);
    let used = own.filter_map(|id| uses.iter().find(|(used, _)| *used == id));
    used.copied().max_by_key(|(_, used_ms)| *used_ms)
}

fn change(
    name: &TokenName,
    body: &PutTokenBody,
    before: Option<&Token>,
) -> Result<TokenChange, ApiError> {
    let hash = hash(&body.hash)?;
    let name = name.clone();
    let now_ms = now_ms();
    let after = |seconds: u64| now_ms.saturating_add(seconds.saturating_mul(1_000));
    let expires_ms = body.expires_in_seconds.map(after);
    if body.overlap_seconds.is_some() && body.limits.is_some() {
        return Err(ApiError::InvalidBody {
            reason: "with overlap_seconds a token is given another secret, and keeps its limits"
                .to_owned(),
        });
    }
    match (body.overlap_seconds, &body.scopes) {
        (None, Some(scopes)) => Ok(TokenChange::Create {
            name,
            hash,
            scopes: scopes.clone(),
            limits: body.limits.unwrap_or_default(),
            now_ms,
            expires_ms,
        }),
        (Some(overlap), None) => {
            let lifetime = before.and_then(|token| token.lifetime_ms());
            Ok(TokenChange::Rotate {
                name,
                hash,
                now_ms,
                expires_ms: expires_ms.or(lifetime.map(|lifetime| now_ms.saturating_add(lifetime))),
                former_until_ms: after(overlap),
            })
        }
        (Some(_), Some(_)) => Err(ApiError::InvalidBody {
            reason: "with overlap_seconds a token is given another secret, and keeps its scopes"
                .to_owned(),
        }),
        (None, None) => Err(ApiError::InvalidBody {
            reason: "missing field `scopes`, or `overlap_seconds` where the token is there"
                .to_owned(),
        }),
    }
}

/// Parses a token hash from 64 hexadecimal digits.
fn hash(text: &str) -> Result<TokenHash, ApiError> {
    let wrong = || ApiError::InvalidBody {
        reason: "hash is not the BLAKE3 of a token, in 64 hexadecimal digits".to_owned(),
    };
    let hash = blake3::Hash::from_hex(text).map_err(|_not_hex| wrong())?;
    Ok(TokenHash(*hash.as_bytes()))
}

fn describe(name: &TokenName, token: &Token, uses: &[(TokenId, u64)]) -> TokenBody {
    let seconds = |ms: u64| ms / 1_000;
    let used_ms = last_local_use(token, uses).map(|(_, used_ms)| used_ms);
    TokenBody {
        name: name.clone(),
        scopes: token.scopes.clone(),
        limits: token.limits,
        created_at: seconds(token.made_ms),
        expires_at: token.credential.expires_ms.map(seconds),
        former_expires_at: token
            .former
            .as_ref()
            .and_then(|former| former.expires_ms)
            .map(seconds),
        last_used_at: token.used_ms.max(used_ms).map(seconds),
        unconfirmed: Vec::new(),
    }
}
