//! Measures a token's remaining times by the cluster's clock. The nodes decide when a secret
//! expires, and the clock of the machine that runs the command may be wrong.

use std::time::UNIX_EPOCH;

use highwater_client::{Client, ClientError};
use highwater_common::sequence::TokenName;
use highwater_common::wire::TokenBody;

use super::{local_time, seconds_until};

/// A token, and the cluster's time at which it was read.
pub(super) struct DatedToken {
    pub(super) body: TokenBody,
    /// The time in Unix seconds.
    pub(super) now: u64,
}

impl DatedToken {
    pub(super) async fn read(client: &Client, name: &TokenName) -> Result<Self, ClientError> {
        let (body, date) = client.tokens().get_with_date(name).await?;
        // Every node sends the header, so only a proxy can have removed it.
        let now = date
            .as_deref()
            .and_then(unix_seconds)
            .unwrap_or_else(local_time);
        Ok(Self { body, now })
    }

    /// Returns the seconds for which the previous secret stays valid, if it is valid.
    pub(super) fn overlap_left(&self) -> Option<u64> {
        seconds_until(self.body.former_expires_at?, self.now)
    }

    /// Returns the current secret's whole lifetime, or `None` if it never expires or is unknown.
    pub(super) fn known_lifetime(&self) -> Option<u64> {
        let body = &self.body;
        // A node before release 0.14.2 shows only the lifetime of a token's first secret.
        let first_expiry = body.expires_at.filter(|_| body.former_expires_at.is_none());
        let first_lifetime = first_expiry.map(|at| at.saturating_sub(body.created_at));
        body.lifetime_seconds.or(first_lifetime)
    }

    /// Returns the seconds for which the current secret stays valid, or `None` if it never expires.
    pub(super) fn lifetime_left(&self) -> Option<u64> {
        Some(self.body.expires_at?.saturating_sub(self.now))
    }
}

fn unix_seconds(http_date: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(http_date).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}
