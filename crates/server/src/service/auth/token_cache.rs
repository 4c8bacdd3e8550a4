//! The token cache: an index of the cluster's credentials by hash, with each token's quota and last
//! use at this node. It is rebuilt whenever the table's tokens change.
//!
//! Only hashes are stored, so a challenge-response login such as SCRAM cannot be verified. A front
//! end needs the token in clear text, inside TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use highwater_common::sequence::{Scope, Scopes, TokenLimits};
use smol_str::SmolStr;
use subtle::ConstantTimeEq;

use crate::service::quota::Quota;
use crate::table::{Credential, TokenHash, TokenId, Tokens};

/// The name of the admin file token. It cannot collide, because token names cannot contain
/// parentheses.
const ADMIN_FILE_TOKEN_NAME: &str = "(admin-token-file)";
/// Resolution of the last-use time. Uses within this interval write nothing, which avoids
/// cache-line contention between CPUs.
const USE_STEP_MS: u64 = 1_000;

/// One secret of a token, with the token's name, scopes and quota.
#[derive(Debug)]
pub(super) struct CachedCredential {
    name: SmolStr,
    scopes: Scopes,
    id: Option<TokenId>,
    hash: TokenHash,
    expires_ms: Option<u64>,
    used_ms: AtomicU64,
    /// Shared by all secrets of the token.
    quota: Arc<Quota>,
}

impl CachedCredential {
    /// Creates the credential for the node's admin token file.
    pub(super) fn for_admin_file(hash: TokenHash) -> Self {
        Self {
            name: SmolStr::new_static(ADMIN_FILE_TOKEN_NAME),
            scopes: Scope::Admin.into(),
            id: None,
            hash,
            expires_ms: None,
            used_ms: AtomicU64::new(0),
            quota: Arc::new(Quota::new(TokenLimits::default())),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn scopes(&self) -> &Scopes {
        &self.scopes
    }

    /// Returns the credential's id, or `None` for the admin file token.
    pub(super) fn id(&self) -> Option<TokenId> {
        self.id
    }

    pub(super) fn hash(&self) -> TokenHash {
        self.hash
    }

    pub(super) fn quota(&self) -> &Arc<Quota> {
        &self.quota
    }

    /// Compares `hash` with this credential's hash in constant time.
    pub(super) fn matches_hash(&self, hash: TokenHash) -> bool {
        self.hash.0.ct_eq(&hash.0).into()
    }

    /// Records the current time as the last use.
    pub(super) fn record_use(&self) {
        let now_ms = now_ms();
        if self.used_ms.load(Ordering::Relaxed) + USE_STEP_MS <= now_ms {
            self.used_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    fn has_expired(&self) -> bool {
        self.expires_ms
            .is_some_and(|expires_ms| expires_ms <= now_ms())
    }
}

/// Returns wall-clock milliseconds since the Unix epoch. Only token expiry and displayed times
/// depend on it.
pub(crate) fn now_ms() -> u64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// All credentials as of one version of the table's tokens.
#[derive(Debug, Default)]
pub(crate) struct TokenCache {
    changes: u64,
    /// Sorted by hash prefix.
    cached: Vec<(u64, Arc<CachedCredential>)>,
}

impl TokenCache {
    /// Returns the number of token changes that this cache reflects.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Builds a new cache from `tokens`. Keeps the last-use times of remaining credentials, and the
    /// quota state of tokens whose limits are unchanged.
    pub(super) fn rebuild(&self, tokens: &Tokens) -> Self {
        let mut cached = Vec::new();
        for (name, token) in tokens.iter() {
            let mut same = self.cached.iter().map(|(_, cached)| cached);
            let same = same.find(|cached| {
                cached.name == name.as_str() && *cached.quota.limits() == token.limits
            });
            let quota = match same {
                Some(cached) => Arc::clone(&cached.quota),
                None => Arc::new(Quota::new(token.limits)),
            };
            for Credential {
                id,
                hash,
                expires_ms,
                ..
            } in token.credentials()
            {
                let before = self
                    .cached
                    .iter()
                    .find(|(_, cached)| cached.id == Some(*id));
                let used_ms =
                    before.map_or(0, |(_, cached)| cached.used_ms.load(Ordering::Relaxed));
                let accepted = CachedCredential {
                    name: name.as_str().into(),
                    scopes: token.scopes.clone(),
                    id: Some(*id),
                    hash: *hash,
                    expires_ms: *expires_ms,
                    used_ms: AtomicU64::new(used_ms),
                    quota: Arc::clone(&quota),
                };
                cached.push((hash_prefix(*hash), Arc::new(accepted)));
            }
        }
        cached.sort_by_key(|(hash_prefix, _)| *hash_prefix);
        Self {
            changes: tokens.changes(),
            cached,
        }
    }

    /// Returns the unexpired credential with this hash. The search time reveals at most the hash
    /// prefixes of other credentials.
    pub(super) fn find(&self, hash: TokenHash) -> Option<Arc<CachedCredential>> {
        let wanted_prefix = hash_prefix(hash);
        let from = self
            .cached
            .partition_point(|(hash_prefix, _)| *hash_prefix < wanted_prefix);
        let candidates = self.cached.iter().skip(from);
        let mut candidates =
            candidates.take_while(|(hash_prefix, _)| *hash_prefix == wanted_prefix);
        let (_, found) = candidates.find(|(_, cached)| cached.matches_hash(hash))?;
        if found.has_expired() {
            return None;
        }
        Some(Arc::clone(found))
    }

    /// Returns each used credential's last use at this node, in milliseconds since the Unix epoch.
    pub(crate) fn uses(&self) -> impl Iterator<Item = (TokenId, u64)> {
        self.cached.iter().filter_map(|(_, cached)| {
            let used_ms = cached.used_ms.load(Ordering::Relaxed);
            if used_ms == 0 {
                return None;
            }
            Some((cached.id?, used_ms))
        })
    }
}

fn hash_prefix(TokenHash(hash): TokenHash) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = hash;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}
