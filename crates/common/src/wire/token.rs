//! Bodies for token management. None of them contains a token's secret.

use serde::{Deserialize, Serialize};

use crate::sequence::{Scopes, TokenLimits, TokenName};

/// The request body of `PUT /v1/tokens/{name}`. Set `scopes` to create a token, or
/// `overlap_seconds` to rotate the secret of an existing token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct PutTokenBody {
    /// The BLAKE3 hash of the token's secret, in hexadecimal.
    pub hash: String,
    /// The scopes of a new token. Not allowed in a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Scopes>,
    /// The per-node quotas of a new token. An omitted quota is unlimited. Not allowed in a
    /// rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<TokenLimits>,
    /// The number of seconds until the secret expires. If omitted, a new token never expires, and a
    /// rotated secret gets the same lifetime as the old one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_seconds: Option<u64>,
    /// The number of seconds for which the old secret stays valid after a rotation. With 0, it
    /// becomes invalid immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap_seconds: Option<u64>,
}

/// A token's metadata. Times are Unix timestamps in seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct TokenBody {
    /// The token's name.
    pub name: TokenName,
    /// The operations that the token authorizes.
    pub scopes: Scopes,
    /// The token's per-node quotas. A null quota is unlimited.
    pub limits: TokenLimits,
    /// The time at which the token was created.
    pub created_at: u64,
    /// The time at which the current secret expires. Null if it never expires.
    pub expires_at: Option<u64>,
    /// The number of seconds from the registration of the current secret to its expiry. Omitted if
    /// it never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_seconds: Option<u64>,
    /// The time at which the previous secret expires. Null if the token has not been rotated.
    pub former_expires_at: Option<u64>,
    /// The BLAKE3 hash of the current secret, in hexadecimal. Only `GET /v1/tokens/{name}` returns
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The hash of the previous secret. It accompanies `hash` if the token has been rotated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_hash: Option<String>,
    /// The time at which the token was last used. Null if it has not been used. It is accurate to
    /// the second for the responding node, and to a few minutes for other nodes.
    pub last_used_at: Option<u64>,
    /// The ids of the nodes that did not confirm the change in time. Omitted if all nodes confirmed
    /// it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<u64>,
}

/// The response to `GET /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct TokensBody {
    /// All tokens, including expired ones, ordered by name.
    pub tokens: Vec<TokenBody>,
}

/// The response to `DELETE /v1/tokens/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct RevokedTokenBody {
    /// The name of the revoked token.
    pub name: TokenName,
    /// The ids of the nodes that did not confirm the revocation in time. Omitted if all nodes
    /// confirmed it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<u64>,
}
