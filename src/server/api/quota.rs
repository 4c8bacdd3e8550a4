//! How much may be asked of this node, by whoever shows one token or for sequences of one prefix (I9): so a client that is broken, or a
//! token that was stolen, uses up neither a sequence nor the node.
//!
//! Each node counts for itself, so a cluster of three serves three times as much at the most.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::key_shares::KeyUsage;
use crate::sequence::{GrantPart, RangeCount, Scope, SequenceName, TokenLimits};
use crate::server::config::QuotaRule;

/// So much of a rate can be used at once after a pause. Of requests a second's worth, so that a crowd need not keep step.
const REQUESTS_BURST: Duration = Duration::from_secs(1);
/// Of values a minute's worth: workers lease what they need for ten seconds, and the next range ahead.
const IDS_BURST: Duration = Duration::from_secs(60);

/// What was asked under some limits, and what still may be.
#[derive(Debug)]
pub(super) struct Quota {
    limits: TokenLimits,
    created: Instant,
    requests: RateLimiter,
    ids: RateLimiter,
    connections: AtomicU32,
    keys: KeyUsage,
}

/// Why something is not served: it was asked for too often, or too much.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum QuotaError {
    /// More requests than may be.
    #[error("more than {limit} requests a second")]
    Requests {
        /// How many may be.
        limit: NonZeroU32,
        /// When one more is served.
        wait: Duration,
    },
    /// More values than may be.
    #[error("more than {limit} values a second")]
    Ids {
        /// How many may be.
        limit: NonZeroU64,
        /// When so many are given.
        wait: Duration,
    },
    /// A lease that is never served.
    #[error("a lease of {requested} values is too large here: lease at most {limit} at once")]
    Lease {
        /// How many were asked for.
        requested: u64,
        /// How many may be.
        limit: u64,
    },
    /// The token has used up its share of the idempotency keys.
    #[error("the token has used up its share of the recent idempotency keys")]
    Keys,
    /// More connections than may be.
    #[error("more than {limit} connections at once")]
    Connections {
        /// How many may be.
        limit: NonZeroU32,
    },
}

impl QuotaError {
    /// After how long the same is served; `None`: it never is.
    pub(super) fn wait(&self) -> Option<Duration> {
        match self {
            Self::Requests { wait, .. } | Self::Ids { wait, .. } => Some(*wait),
            // A connection may close, or a key may age, at any moment.
            Self::Connections { .. } | Self::Keys => Some(Duration::ZERO),
            Self::Lease { .. } => None,
        }
    }
}

impl Quota {
    /// Nothing was asked yet.
    pub(super) fn new(limits: TokenLimits) -> Self {
        Self {
            limits,
            created: Instant::now(),
            requests: RateLimiter::default(),
            ids: RateLimiter::default(),
            connections: AtomicU32::new(0),
            keys: KeyUsage::default(),
        }
    }

    /// What it goes by.
    pub(super) fn limits(&self) -> &TokenLimits {
        &self.limits
    }

    /// The token's recent idempotency keys.
    pub(super) fn key_usage(&self) -> &KeyUsage {
        &self.keys
    }

    /// Counts one request.
    ///
    /// # Errors
    /// [`QuotaError`] where it is one too many, which counts for nothing.
    pub(super) fn charge_request(&self) -> Result<(), QuotaError> {
        let Some(limit) = self.limits.requests_per_second else {
            return Ok(());
        };
        let result =
            self.requests
                .try_acquire(1, limit.into(), REQUESTS_BURST, self.created.elapsed());
        result.map_err(|wait| QuotaError::Requests { limit, wait })
    }

    /// Counts the values of a request's leases, whatever becomes of them.
    ///
    /// # Errors
    /// [`QuotaError`] where they are too many, which count for nothing.
    pub(super) fn charge_ids(
        &self,
        counts: impl Iterator<Item = RangeCount>,
    ) -> Result<(), QuotaError> {
        let lease_max = self
            .limits
            .lease_max
            .map_or(u64::MAX, |max| max.get().into());
        let mut all = 0_u64;
        for count in counts {
            let requested = count.get().into();
            if lease_max < requested {
                let limit = lease_max;
                return Err(QuotaError::Lease { requested, limit });
            }
            all = all.saturating_add(requested);
        }
        let Some(rate) = self.limits.ids_per_second else {
            return Ok(());
        };
        let limit = rate.get().saturating_mul(IDS_BURST.as_secs());
        if limit < all {
            return Err(QuotaError::Lease {
                requested: all,
                limit,
            });
        }
        let result = self
            .ids
            .try_acquire(all, rate, IDS_BURST, self.created.elapsed());
        result.map_err(|wait| QuotaError::Ids { limit: rate, wait })
    }

    /// Charges values that a request discards, if the rate has room for them.
    pub(super) fn charge_discarded(&self, values: u64) -> bool {
        let take = |rate| {
            self.ids
                .try_acquire(values, rate, IDS_BURST, self.created.elapsed())
        };
        self.limits
            .ids_per_second
            .is_none_or(|rate| take(rate).is_ok())
    }

    /// A place for one more connection.
    ///
    /// # Errors
    /// [`QuotaError::Connections`] where there is none.
    pub(super) fn connect(self: &Arc<Self>) -> Result<TokenConnectionPermit, QuotaError> {
        let max = self.limits.connections;
        let increment = |open: u32| {
            let open = open.checked_add(1)?;
            max.is_none_or(|max| open <= max.get()).then_some(open)
        };
        let (set, get) = (Ordering::Relaxed, Ordering::Relaxed);
        match (self.connections.fetch_update(set, get, increment), max) {
            (Err(_full), Some(limit)) => Err(QuotaError::Connections { limit }),
            (Ok(_) | Err(_), _) => Ok(TokenConnectionPermit {
                quota: Arc::clone(self),
            }),
        }
    }
}

/// One of the connections that there may be. Dropped, it is free.
#[derive(Debug)]
pub(super) struct TokenConnectionPermit {
    quota: Arc<Quota>,
}

impl TokenConnectionPermit {
    /// Whether it counts there.
    pub(super) fn belongs_to(&self, quota: &Arc<Quota>) -> bool {
        Arc::ptr_eq(&self.quota, quota)
    }
}

impl Drop for TokenConnectionPermit {
    fn drop(&mut self) {
        self.quota.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The quotas that this node was started with, whoever asks.
#[derive(Debug, Default)]
pub(crate) struct Quotas(Vec<(Scope, Quota)>);

impl Quotas {
    /// Nothing was asked yet.
    pub(crate) fn new(rules: &[QuotaRule]) -> Self {
        let quota = |rule: &QuotaRule| (rule.names.clone(), Quota::new(rule.limits));
        Self(rules.iter().map(quota).collect())
    }

    /// Charges values of a sequence that a request discards, if all its quotas have room for them.
    pub(super) fn charge_discarded(&self, sequence: &SequenceName, values: u64) -> bool {
        let mut quotas = self.0.iter().filter(|(names, _)| names.leases(sequence));
        quotas.all(|(_, quota)| quota.charge_discarded(values))
    }

    /// Counts a request's leases where their sequences have quotas.
    ///
    /// # Errors
    /// [`QuotaError`] of the first that is exceeded.
    pub(super) fn charge<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart> + Clone,
    ) -> Result<(), QuotaError> {
        for (names, quota) in &self.0 {
            let mut counts = parts
                .clone()
                .filter(|part| names.leases(&part.sequence))
                .map(|part| part.count)
                .peekable();
            if counts.peek().is_some() {
                quota.charge_request()?;
                quota.charge_ids(counts)?;
            }
        }
        Ok(())
    }
}

/// A bucket that leaks at a steady rate, kept as one moment (the virtual scheduling algorithm of ITU-T I.371, GCRA).
#[derive(Debug, Default)]
struct RateLimiter {
    /// When all that was taken so far will have been made up for.
    until_ns: AtomicU64,
}

impl RateLimiter {
    /// Takes so much at `now`, where no more than `ahead` lies in the future afterwards; else says how long to wait.
    fn try_acquire(
        &self,
        amount: u64,
        per_second: NonZeroU64,
        burst: Duration,
        now: Duration,
    ) -> Result<(), Duration> {
        let (now, burst) = (nanos(now), nanos(burst));
        let cost = u128::from(amount) * 1_000_000_000 / u128::from(per_second.get());
        let cost = u64::try_from(cost).unwrap_or(u64::MAX);
        let latest = now.saturating_add(burst);
        let after = |until: u64| until.max(now).saturating_add(cost);
        let result = self
            .until_ns
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |until| {
                Some(after(until)).filter(|after| *after <= latest)
            });
        result
            .map(drop)
            .map_err(|until| Duration::from_nanos(after(until) - latest))
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(
        requests_per_second: Option<u32>,
        ids_per_second: Option<u64>,
        lease_max: Option<u32>,
    ) -> Quota {
        Quota::new(TokenLimits {
            requests_per_second: requests_per_second.and_then(NonZeroU32::new),
            ids_per_second: ids_per_second.and_then(NonZeroU64::new),
            lease_max: lease_max.and_then(NonZeroU32::new),
            connections: None,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn request_rate_is_limited_with_a_one_second_burst() {
        let quota = quota(Some(4), None, None);

        let mut served = 0;
        for _ in 0..100 {
            served += (0..3).filter(|_| quota.charge_request().is_ok()).count();
            tokio::time::advance(Duration::from_millis(100)).await;
        }

        // Ten seconds' worth, and the second's that was saved up.
        assert_eq!(served, 10 * 4 + 3);
        let refused = quota
            .charge_request()
            .and_then(|()| quota.charge_request())
            .unwrap_err();
        assert_eq!(refused.to_string(), "more than 4 requests a second");
        tokio::time::advance(refused.wait().unwrap()).await;
        assert_eq!(
            quota.charge_request(),
            Ok(()),
            "it was told how long to wait"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn id_rate_is_limited_with_a_one_minute_burst() {
        let quota = quota(None, Some(100), None);
        let lease =
            |counts: &[u32]| quota.charge_ids(counts.iter().copied().map(RangeCount::constant));

        assert_eq!(lease(&[5_000, 1_000]), Ok(()));
        let refused = lease(&[200]).unwrap_err();
        assert_eq!(refused.wait(), Some(Duration::from_secs(2)));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(lease(&[200]), Ok(()));

        let too_large = lease(&[6_000, 1]).unwrap_err();
        assert_eq!(
            too_large.to_string(),
            "a lease of 6001 values is too large here: lease at most 6000 at once"
        );
        assert_eq!(too_large.wait(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn discarded_values_count_against_the_rate_but_not_against_lease_max() {
        let quota = quota(None, Some(100), Some(10));

        assert!(!quota.charge_discarded(6_001));
        assert!(quota.charge_discarded(6_000));

        assert!(quota.charge_ids([RangeCount::ONE].into_iter()).is_err());
    }

    #[test]
    fn unset_limits_are_not_enforced() {
        let unlimited = quota(None, None, None);
        let only_leases = quota(None, None, Some(10));
        let lease =
            |quota: &Quota, count| quota.charge_ids([RangeCount::constant(count)].into_iter());
        for _ in 0..10_000 {
            assert_eq!(unlimited.charge_request(), Ok(()));
            assert_eq!(lease(&unlimited, u32::MAX), Ok(()));
            assert_eq!(lease(&only_leases, 10), Ok(()));
        }
        assert!(lease(&only_leases, 11).is_err());
    }

    #[test]
    fn closed_connection_frees_its_token_permit() {
        let quota = Arc::new(Quota::new(TokenLimits {
            connections: NonZeroU32::new(2),
            ..TokenLimits::default()
        }));
        let permits = [(); 2].map(|()| quota.connect().unwrap());

        let refused = quota.connect().unwrap_err();

        assert_eq!(refused.to_string(), "more than 2 connections at once");
        drop(permits);
        assert!(quota.connect().is_ok());
    }

    #[test]
    fn prefix_quota_applies_only_to_matching_sequences() {
        let rule: QuotaRule = "photos* requests_per_second=1 lease_max=5".parse().unwrap();
        let quotas = Quotas::new(&[rule]);
        let take = |leases: &[(&str, u32)]| {
            let part = |(name, count): &(&str, u32)| GrantPart {
                sequence: name.parse().unwrap(),
                count: RangeCount::constant(*count),
            };
            let parts: Vec<GrantPart> = leases.iter().map(part).collect();
            quotas.charge(parts.iter())
        };

        assert_eq!(take(&[("albums", 9)]), Ok(()));
        let too_large = take(&[("albums", 9), ("photos.1", 6)]);
        assert!(matches!(too_large, Err(QuotaError::Lease { limit: 5, .. })));
        let too_many = take(&[("photos.2", 1)]);
        assert!(matches!(too_many, Err(QuotaError::Requests { .. })));
        assert_eq!(take(&[("albums", 9)]), Ok(()));
    }
}
