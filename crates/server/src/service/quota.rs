//! Quotas per token and per sequence name prefix (bounded resources, I9). They keep a faulty client
//! or a stolen token from exhausting a sequence or overloading the node.
//!
//! Each node enforces its quotas independently, so a cluster of three nodes may serve up to three
//! times the limit.
//!
//! That still stops a runaway client, whereas coordination would add a round trip to every lease.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_common::sequence::{RangeCount, Scope, SequenceName, TokenLimits};
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::Urgency;
use tokio::time::Instant;

use super::key_shares::KeyUsage;
use crate::config::QuotaRule;
use crate::table::GrantPart;

/// Burst allowance for requests: one second's worth, so concurrent clients need not space their
/// requests evenly.
const REQUESTS_BURST: Duration = Duration::from_secs(1);
/// Burst allowance for values: one minute's worth. Clients lease about 10 s of ids at a time and
/// prefetch the next range.
const IDS_BURST: Duration = Duration::from_secs(60);
/// The part of that burst that optional leases may use. Reserves would otherwise take all of it, and
/// the clients that need ids now would have to compete for each second's worth.
const OPTIONAL_IDS_BURST: Duration = Duration::from_secs(30);

/// A set of limits and the usage charged against them.
#[derive(Debug)]
pub(super) struct Quota {
    limits: TokenLimits,
    created: Instant,
    requests: RateLimiter,
    ids: RateLimiter,
    connections: AtomicU32,
    keys: KeyUsage,
}

/// The quota that a request exceeded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QuotaError {
    /// The request rate is exceeded.
    #[error("rate limit exceeded: more than {limit} requests per second")]
    Requests {
        /// Requests per second.
        limit: NonZeroU32,
        /// Time until another request is allowed.
        wait: Duration,
    },
    /// The rate of leased values is exceeded.
    #[error("rate limit exceeded: more than {limit} ids per second")]
    Ids {
        /// Values per second.
        limit: NonZeroU64,
        /// Time until this many values are allowed.
        wait: Duration,
    },
    /// The lease is too large ever to be served.
    #[error("a lease of {requested} ids exceeds the quota: lease at most {limit} per request")]
    Lease {
        /// The number of values requested.
        requested: u64,
        /// The maximum number of values.
        limit: u64,
    },
    /// The request could skip a window of cached ids, which exceeds the rate of leased values.
    /// Waiting does not help if the window is larger than the burst, so the message names a fix.
    #[error(
        "rate limit exceeded: the request could skip a window of {window} cached ids: \
         use a token with the admin scope"
    )]
    Window {
        /// The number of values in a window.
        window: u64,
    },
    /// The token has exhausted its share of the idempotency keys.
    #[error("the token has exhausted its share of the stored idempotency keys")]
    Keys,
    /// The connection limit is reached.
    #[error("connection limit exceeded: more than {limit} concurrent connections")]
    Connections {
        /// Maximum concurrent connections.
        limit: NonZeroU32,
    },
}

impl QuotaError {
    /// Returns the time after which a retry may succeed, or `None` if it never will.
    pub(super) fn wait(&self) -> Option<Duration> {
        match self {
            Self::Requests { wait, .. } | Self::Ids { wait, .. } => Some(*wait),
            // A connection may close, or a key may age, at any moment.
            Self::Connections { .. } | Self::Keys => Some(Duration::ZERO),
            Self::Window { .. } => Some(IDS_BURST),
            Self::Lease { .. } => None,
        }
    }
}

impl Quota {
    /// Creates a quota with no usage.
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

    pub(super) fn limits(&self) -> &TokenLimits {
        &self.limits
    }

    /// Returns the token's recent idempotency key usage.
    pub(super) fn key_usage(&self) -> &KeyUsage {
        &self.keys
    }

    /// Charges one request. Fails without charging if it exceeds the rate.
    pub(super) fn charge_request(&self, urgency: Urgency) -> Result<(), QuotaError> {
        let Some(limit) = self.limits.requests_per_second else {
            return Ok(());
        };
        let burst = match urgency {
            Urgency::Needed => REQUESTS_BURST,
            // With a limit of 1, half of the burst would allow no request.
            Urgency::Optional => (REQUESTS_BURST / 2).max(REQUESTS_BURST / limit.get()),
        };
        let result = self
            .requests
            .try_acquire(1, limit.into(), burst, self.created.elapsed());
        result.map_err(|wait| QuotaError::Requests { limit, wait })
    }

    /// Charges the values of a request's leases, whether or not they are later granted. Fails
    /// without charging if they exceed a limit.
    pub(super) fn charge_ids(
        &self,
        counts: impl Iterator<Item = RangeCount>,
        urgency: Urgency,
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
        let burst = match urgency {
            Urgency::Needed => IDS_BURST,
            Urgency::Optional => OPTIONAL_IDS_BURST,
        };
        let limit = rate.get().saturating_mul(burst.as_secs());
        if limit < all {
            return Err(QuotaError::Lease {
                requested: all,
                limit,
            });
        }
        let result = self
            .ids
            .try_acquire(all, rate, burst, self.created.elapsed());
        result.map_err(|wait| QuotaError::Ids { limit: rate, wait })
    }

    /// Undoes a successful [`Self::charge_ids`].
    pub(super) fn refund_ids(&self, counts: impl Iterator<Item = RangeCount>) {
        self.refund(counts.map(|count| u64::from(count.get())).sum());
    }

    /// Returns values that were charged.
    pub(super) fn refund(&self, values: u64) {
        if let Some(rate) = self.limits.ids_per_second {
            self.ids.release(values, rate);
        }
    }

    /// Charges values that a request discards. Returns false without charging if they exceed the
    /// rate.
    pub(super) fn charge_discarded(&self, values: u64) -> bool {
        let take = |rate| {
            self.ids
                .try_acquire(values, rate, IDS_BURST, self.created.elapsed())
        };
        self.limits
            .ids_per_second
            .is_none_or(|rate| take(rate).is_ok())
    }

    /// Takes a connection permit. Fails if the connection limit is reached.
    fn connect(self: &Arc<Self>) -> Result<TokenConnectionPermit, QuotaError> {
        let max = self.limits.connections;
        let increment = |open: u32| {
            let open = open.checked_add(1)?;
            max.is_none_or(|max| open <= max.get()).then_some(open)
        };
        let counted =
            self.connections
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment);
        if counted.is_err()
            && let Some(limit) = max
        {
            return Err(QuotaError::Connections { limit });
        }
        Ok(TokenConnectionPermit {
            quota: Arc::clone(self),
        })
    }
}

/// One connection's place in the limit of the last token that it presented and that has a
/// connection limit. A front end keeps one per connection and passes it to
/// `ServiceHandle::authenticate`.
#[derive(Debug, Default)]
pub(crate) struct ConnectionSlot(Mutex<Option<TokenConnectionPermit>>);

impl ConnectionSlot {
    /// Counts the connection against the token's connection limit, if it has one.
    pub(super) fn charge(&self, quota: &Arc<Quota>) -> Result<(), QuotaError> {
        if quota.limits.connections.is_none() {
            return Ok(());
        }
        // Nothing panics while the lock is held, and only this connection takes it.
        let mut permit = self.0.lock().ignore_poison();
        if !permit
            .as_ref()
            .is_some_and(|permit| Arc::ptr_eq(&permit.quota, quota))
        {
            *permit = Some(quota.connect()?);
        }
        Ok(())
    }
}

/// One of a token's allowed connections. Dropping it frees the slot.
#[derive(Debug)]
struct TokenConnectionPermit {
    quota: Arc<Quota>,
}

impl Drop for TokenConnectionPermit {
    fn drop(&mut self) {
        self.quota.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The per-prefix quotas from this node's configuration. They apply to all clients together.
#[derive(Debug, Default)]
pub(crate) struct Quotas(Vec<(Scope, Quota)>);

impl Quotas {
    /// Creates one quota per rule, with no usage.
    pub(crate) fn new(rules: &[QuotaRule]) -> Self {
        let quota = |rule: &QuotaRule| (rule.names.clone(), Quota::new(rule.limits));
        Self(rules.iter().map(quota).collect())
    }

    /// Charges discarded values to each quota that matches `sequence`. Returns false, and charges
    /// none, if they exceed a rate.
    pub(super) fn charge_discarded(&self, sequence: &SequenceName, values: u64) -> bool {
        let matching = || self.0.iter().filter(|(names, _)| names.leases(sequence));
        let Some(charged) = matching().position(|(_, quota)| !quota.charge_discarded(values))
        else {
            return true;
        };
        for (_, quota) in matching().take(charged) {
            quota.refund(values);
        }
        false
    }

    /// Charges a request and its leases to each quota that matches their sequences. If a quota is
    /// exceeded, none is charged for the values.
    pub(super) fn charge<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart> + Clone,
        urgency: Urgency,
    ) -> Result<(), QuotaError> {
        self.charge_request(parts.clone(), urgency)?;
        for (charged, (quota, counts)) in self.matching(parts.clone()).enumerate() {
            if let Err(error) = quota.charge_ids(counts, urgency) {
                for (quota, counts) in self.matching(parts).take(charged) {
                    quota.refund_ids(counts);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Charges a request without its values. Fails at the first quota that is exceeded.
    pub(super) fn charge_request<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart> + Clone,
        urgency: Urgency,
    ) -> Result<(), QuotaError> {
        self.matching(parts)
            .try_for_each(|(quota, _)| quota.charge_request(urgency))
    }

    /// Refunds the values of a successful [`Self::charge`].
    pub(super) fn refund_ids<'a>(&self, parts: impl Iterator<Item = &'a GrantPart> + Clone) {
        for (quota, counts) in self.matching(parts) {
            quota.refund_ids(counts);
        }
    }

    /// Iterates over the quotas that match any of the leases, each with the counts of those leases.
    fn matching<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart> + Clone,
    ) -> impl Iterator<Item = (&Quota, impl Iterator<Item = RangeCount>)> {
        self.0.iter().filter_map(move |(names, quota)| {
            let mut counts = parts
                .clone()
                .filter(|part| names.leases(&part.sequence))
                .map(|part| part.count)
                .peekable();
            counts.peek().is_some().then_some((quota, counts))
        })
    }
}

/// A leaky bucket stored as a single timestamp (GCRA, the virtual scheduling algorithm of ITU-T
/// I.371).
#[derive(Debug, Default)]
struct RateLimiter {
    /// The time at which the bucket will be empty.
    until_ns: AtomicU64,
}

impl RateLimiter {
    /// Adds `amount` at time `now` if the bucket would then drain within `burst`. Otherwise returns
    /// how long to wait.
    fn try_acquire(
        &self,
        amount: u64,
        per_second: NonZeroU64,
        burst: Duration,
        now: Duration,
    ) -> Result<(), Duration> {
        let now = nanos(now);
        let burst = nanos(burst);
        let cost = drain_ns(amount, per_second);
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

    /// Removes an amount that [`Self::try_acquire`] has added.
    fn release(&self, amount: u64, per_second: NonZeroU64) {
        // The timestamp includes the amount, so it cannot underflow.
        let cost = drain_ns(amount, per_second);
        self.until_ns.fetch_sub(cost, Ordering::Relaxed);
    }
}

/// Returns the time in which an amount drains from a bucket.
fn drain_ns(amount: u64, per_second: NonZeroU64) -> u64 {
    let time = u128::from(amount) * 1_000_000_000 / u128::from(per_second.get());
    u64::try_from(time).unwrap_or(u64::MAX)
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
            served += (0..3)
                .filter(|_| quota.charge_request(Urgency::Needed).is_ok())
                .count();
            tokio::time::advance(Duration::from_millis(100)).await;
        }

        // 10 s at the steady rate, plus the initial burst.
        assert_eq!(served, 10 * 4 + 3);
        let refused = quota
            .charge_request(Urgency::Needed)
            .and_then(|()| quota.charge_request(Urgency::Needed))
            .unwrap_err();
        assert_eq!(
            refused.to_string(),
            "rate limit exceeded: more than 4 requests per second"
        );
        tokio::time::advance(refused.wait().unwrap()).await;
        assert_eq!(
            quota.charge_request(Urgency::Needed),
            Ok(()),
            "a rate limit error must include a delay"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn optional_requests_leave_half_of_the_burst_but_get_at_least_one() {
        let served = |quota: &Quota, urgency| {
            (0..20)
                .filter(|_| quota.charge_request(urgency).is_ok())
                .count()
        };
        let ten = quota(Some(10), None, None);

        assert_eq!(served(&ten, Urgency::Optional), 5);
        assert_eq!(served(&ten, Urgency::Needed), 5);
        assert_eq!(served(&quota(Some(1), None, None), Urgency::Optional), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn id_rate_is_limited_with_a_one_minute_burst() {
        let quota = quota(None, Some(100), None);
        let lease = |counts: &[u32]| {
            quota.charge_ids(
                counts.iter().copied().map(RangeCount::constant),
                Urgency::Needed,
            )
        };

        assert_eq!(lease(&[5_000, 1_000]), Ok(()));
        let refused = lease(&[200]).unwrap_err();
        assert_eq!(refused.wait(), Some(Duration::from_secs(2)));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(lease(&[200]), Ok(()));

        let too_large = lease(&[6_000, 1]).unwrap_err();
        assert_eq!(
            too_large.to_string(),
            "a lease of 6001 ids exceeds the quota: lease at most 6000 per request"
        );
        assert_eq!(too_large.wait(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn discarded_values_count_against_the_rate_but_not_against_lease_max() {
        let quota = quota(None, Some(100), Some(10));

        assert!(!quota.charge_discarded(6_001));
        assert!(quota.charge_discarded(6_000));

        assert!(
            quota
                .charge_ids([RangeCount::ONE].into_iter(), Urgency::Needed)
                .is_err()
        );
    }

    #[test]
    fn unset_limits_are_not_enforced() {
        let unlimited = quota(None, None, None);
        let only_leases = quota(None, None, Some(10));
        let lease = |quota: &Quota, count| {
            quota.charge_ids([RangeCount::constant(count)].into_iter(), Urgency::Needed)
        };
        for _ in 0..10_000 {
            assert_eq!(unlimited.charge_request(Urgency::Needed), Ok(()));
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

        assert_eq!(
            refused.to_string(),
            "connection limit exceeded: more than 2 concurrent connections"
        );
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
            quotas.charge(parts.iter(), Urgency::Needed)
        };

        assert_eq!(take(&[("albums", 9)]), Ok(()));
        let too_large = take(&[("albums", 9), ("photos.1", 6)]);
        assert!(matches!(too_large, Err(QuotaError::Lease { limit: 5, .. })));
        let too_many = take(&[("photos.2", 1)]);
        assert!(matches!(too_many, Err(QuotaError::Requests { .. })));
        assert_eq!(take(&[("albums", 9)]), Ok(()));
    }
}
