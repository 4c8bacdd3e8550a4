//! Finds out whether a secret belongs to a token. Only hashes are compared, because the secret may
//! be valid in another cluster than the one that the command has reached.

use highwater_client::{Client, ClientError};
use highwater_common::secrets::TokenSecret;
use highwater_common::wire::{ProblemCode, PutTokenBody, TokenBody};
use tokio::time::Instant;

use super::hash;

/// The relation of a secret to one token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretRole {
    Current,
    /// The secret before the last rotation, whether or not its overlap has ended.
    Previous,
    Unrelated,
}

impl SecretRole {
    /// Compares `secret` with the secrets of `token`. `began` is the start of the command's
    /// timeout.
    pub(super) async fn of(
        secret: &TokenSecret,
        token: &TokenBody,
        client: &Client,
        began: Instant,
    ) -> Result<Self, ClientError> {
        let hash = hash(secret);
        let Some(current) = &token.hash else {
            return Self::by_repeated_creation(hash, token, client, began).await;
        };
        if *current == hash {
            return Ok(Self::Current);
        }
        if token.former_hash == Some(hash) {
            return Ok(Self::Previous);
        }
        Ok(Self::Unrelated)
    }

    /// Lets the cluster compare the hashes, because a node before release 0.14 reports none.
    /// Repeating the token's creation changes nothing, and succeeds only with the current hash.
    async fn by_repeated_creation(
        hash: String,
        token: &TokenBody,
        client: &Client,
        began: Instant,
    ) -> Result<Self, ClientError> {
        let creation = PutTokenBody {
            hash,
            scopes: Some(token.scopes.clone()),
            limits: Some(token.limits),
            // If the token has just been revoked, the request must not make the secret valid again.
            expires_in_seconds: Some(0),
            overlap_seconds: None,
        };
        let Err(error) = client
            .tokens()
            .put_since(began, &token.name, &creation)
            .await
        else {
            return Ok(Self::Current);
        };
        match error.problem().and_then(ProblemCode::of) {
            Some(ProblemCode::TokenExists) => Ok(Self::Unrelated),
            _ => Err(error),
        }
    }
}
