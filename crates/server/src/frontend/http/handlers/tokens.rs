//! `/v1/tokens`: creates, rotates, revokes and lists tokens, and limits the sequences that they
//! create. The client generates the secret and sends only its hash.

use axum::Json;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::request::Parts;
use highwater_common::sequence::TokenName;
use highwater_common::wire::{
    PutTokenBody, RevokedTokenBody, SequenceLimitBody, SetSequenceLimitBody, TokenBody, TokensBody,
};

use super::cluster::StatusOptions;
use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{NoBody, Options, WriteRequest};
use crate::frontend::http::json::Object;
use crate::service::{ServiceError, TokenUses, bulk, now_ms};
use crate::table::{Credential, NameShare, Refusal, Token, TokenChange, TokenHash, Tokens};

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
    let context = api.context(options.timeout)?;
    let tokens = api.service()?.tokens(context).await?;
    bulk::turn(tokens.iter().count()).await;
    let uses = api.handle().token_uses();
    let tokens = tokens
        .iter()
        .map(|(name, token)| describe(name, token, &uses));
    Ok(Json(TokensBody {
        tokens: tokens.collect(),
    }))
}

pub(crate) async fn show(
    State(api): State<Api>,
    Name(name): Name,
    Options(options): Options<StatusOptions>,
) -> Result<Json<TokenBody>, ApiError> {
    let context = api.context(options.timeout)?;
    let tokens = api.service()?.tokens(context).await?;
    let token = find(&tokens, &name)?;
    let hex = |credential: &Credential| blake3::Hash::from_bytes(credential.hash.0).to_string();
    Ok(Json(TokenBody {
        hash: Some(hex(&token.credential)),
        former_hash: token.former.as_ref().map(hex),
        ..describe(&name, token, &api.handle().token_uses())
    }))
}

/// Creates a token. If the body has `overlap_seconds`, rotates the secret instead and keeps the old
/// one valid for that long.
pub(crate) async fn put(
    State(api): State<Api>,
    Name(name): Name,
    write: WriteRequest<StatusOptions, Option<Object<PutTokenBody>>>,
) -> Result<Json<TokenBody>, ApiError> {
    write.reject_idempotency_key()?;
    if write.caller.name().is_none() {
        return Err(ServiceError::NoAdmin.into());
    }
    let Some(Object(body)) = &write.body else {
        return Err(ApiError::InvalidBody {
            reason: "missing field `hash`".to_owned(),
        });
    };
    let service = &write.service;
    let context = write.context();
    let tokens = service.tokens(context).await?;
    let before = tokens.get(&name);
    let hash = hash(&body.hash)?;
    let change = change(&name, hash, body, before)?;
    // The secret of the admin token file would keep all permissions, even after a revocation.
    let is_new = before.is_none_or(|token| token.credential.hash != hash);
    if is_new && api.handle().is_admin_file_token(hash) {
        return Err(ServiceError::Refused(Refusal::TokenReused).into());
    }
    let changed = service.change_tokens(context, change).await?;
    let token = find(&changed.tokens, &name)?;
    Ok(Json(TokenBody {
        unconfirmed: changed.unconfirmed,
        ..describe(&name, token, &api.handle().token_uses())
    }))
}

pub(crate) async fn revoke(
    Name(name): Name,
    write: WriteRequest<StatusOptions, NoBody>,
) -> Result<Json<RevokedTokenBody>, ApiError> {
    write.reject_idempotency_key()?;
    let change = TokenChange::Revoke { name: name.clone() };
    let changed = write.service.change_tokens(write.context(), change).await?;
    let unconfirmed = changed.unconfirmed;
    Ok(Json(RevokedTokenBody { name, unconfirmed }))
}

pub(crate) async fn show_limit(
    State(api): State<Api>,
    Name(name): Name,
    Options(options): Options<StatusOptions>,
) -> Result<Json<SequenceLimitBody>, ApiError> {
    let context = api.context(options.timeout)?;
    let share = api.service()?.sequence_limit(context, &name).await?;
    Ok(describe_limit(share, name))
}

pub(crate) async fn set_limit(
    Name(name): Name,
    write: WriteRequest<StatusOptions, Option<Object<SetSequenceLimitBody>>>,
) -> Result<Json<SequenceLimitBody>, ApiError> {
    write.reject_idempotency_key()?;
    let Some(Object(body)) = &write.body else {
        return Err(ApiError::InvalidBody {
            reason: "missing field `limit`".to_owned(),
        });
    };
    let service = &write.service;
    let context = write.context();
    let share = service
        .set_sequence_limit(context, name.clone(), body.limit)
        .await?;
    Ok(describe_limit(share, name))
}

fn describe_limit(
    NameShare { created, limit }: NameShare,
    name: TokenName,
) -> Json<SequenceLimitBody> {
    Json(SequenceLimitBody {
        name,
        created,
        limit,
    })
}

fn change(
    name: &TokenName,
    hash: TokenHash,
    body: &PutTokenBody,
    before: Option<&Token>,
) -> Result<TokenChange, ApiError> {
    let name = name.clone();
    let now_ms = now_ms();
    let after = |seconds: u64| now_ms.saturating_add(seconds.saturating_mul(1_000));
    let expires_ms = body.expires_in_seconds.map(after);
    if body.overlap_seconds.is_some() && body.limits.is_some() {
        return Err(ApiError::InvalidBody {
            reason:
                "`limits` cannot be combined with `overlap_seconds`: a rotation keeps the token's \
                 limits"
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
            reason:
                "`scopes` cannot be combined with `overlap_seconds`: a rotation keeps the token's \
                 scopes"
                    .to_owned(),
        }),
        (None, None) => Err(ApiError::InvalidBody {
            reason:
                "missing field `scopes` (to create a token) or `overlap_seconds` (to rotate one)"
                    .to_owned(),
        }),
    }
}

/// Parses a token hash from 64 hexadecimal digits.
fn hash(text: &str) -> Result<TokenHash, ApiError> {
    let wrong = || ApiError::InvalidBody {
        reason: "`hash` must be the token's BLAKE3 hash, as 64 hexadecimal digits".to_owned(),
    };
    let hash = blake3::Hash::from_hex(text).map_err(|_not_hex| wrong())?;
    Ok(TokenHash(*hash.as_bytes()))
}

fn find<'a>(tokens: &'a Tokens, name: &TokenName) -> Result<&'a Token, ServiceError> {
    let token = tokens.get(name);
    token.ok_or(ServiceError::Refused(Refusal::UnknownToken))
}

fn describe(name: &TokenName, token: &Token, uses: &TokenUses) -> TokenBody {
    let seconds = |ms: u64| ms / 1_000;
    TokenBody {
        name: name.clone(),
        scopes: token.scopes.clone(),
        limits: token.limits,
        created_at: seconds(token.made_ms),
        expires_at: token.credential.expires_ms.map(seconds),
        lifetime_seconds: token.lifetime_ms().map(seconds),
        former_expires_at: token
            .former
            .as_ref()
            .and_then(|former| former.expires_ms)
            .map(seconds),
        hash: None,
        former_hash: None,
        last_used_at: uses.last_ms(token).map(seconds),
        unconfirmed: Vec::new(),
    }
}
