//! The settings of a sequence handle.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::reserve::RESERVE_DEFAULT;
use super::{OpenError, ReserveError, Sequence};
use crate::client::Client;

/// The default limits on a handle's range size. The upper limit equals a sequence's default
/// `max_lease`.
pub(super) const RANGE_SIZES: RangeInclusive<u32> = 10..=1_000_000;

/// The settings with which each process opens its handle.
#[derive(Debug, Clone)]
pub(super) struct Options {
    pub(super) sizes: RangeInclusive<u32>,
    pub(super) retention: Retention,
}

/// How long a handle keeps ids: long enough for an outage, or briefly enough for their order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Retention {
    Reserve(Duration),
    MaxAge(Duration),
}

impl Retention {
    pub(super) fn max_age(self) -> Option<Duration> {
        match self {
            Self::Reserve(_) => None,
            Self::MaxAge(max_age) => Some(max_age),
        }
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::Reserve(RESERVE_DEFAULT)
    }
}

/// A builder for a [`Sequence`], created by [`Client::sequence_builder`].
#[derive(Debug, Clone)]
#[must_use]
pub struct SequenceBuilder<'a> {
    client: &'a Client,
    name: &'a str,
    options: Options,
}

impl<'a> SequenceBuilder<'a> {
    pub(crate) fn new(client: &'a Client, name: &'a str) -> Self {
        let options = Options {
            sizes: RANGE_SIZES,
            retention: client
                .reserve
                .map_or_else(Retention::default, Retention::Reserve),
        };
        Self {
            client,
            name,
            options,
        }
    }

    /// Sets the limits on the number of ids per range. The default is 10 to 1,000,000. With
    /// [`SequenceBuilder::max_age`], the minimum applies until use shows that its ids would expire.
    pub fn sizes(mut self, sizes: RangeInclusive<u32>) -> Self {
        self.options.sizes = sizes;
        self
    }

    /// Limits the age of ids, which is unlimited by default. A call then returns ids only from
    /// leases that were first sent at most `max_age` before the call began. If a call starts more
    /// than `max_age` after another one returned, on any worker, its ids are higher.
    ///
    /// Expired ids become a gap, and an outage longer than `max_age` reaches the caller. With
    /// [`Duration::ZERO`], every call waits for a lease, which concurrent calls share, and
    /// [`Sequence::try_next_id`] always returns `None`. It overrides the client's
    /// [reserve](crate::ClientBuilder::reserve).
    pub fn max_age(mut self, max_age: Duration) -> Self {
        self.options.retention = Retention::MaxAge(max_age);
        self
    }

    /// Opens the handle.
    ///
    /// # Errors
    /// As for [`Client::sequence_sized`].
    pub fn open(self) -> Result<Sequence, OpenError> {
        Sequence::open(self.client, self.name.parse()?, self.options)
    }

    /// Opens the handle with this [reserve](crate::ClientBuilder::reserve) instead of the client's.
    ///
    /// # Errors
    /// [`ReserveError::MaxAge`] if the reserve exceeds the default of 2 seconds and the handle has a
    /// [`SequenceBuilder::max_age`], or an error of [`SequenceBuilder::open`].
    pub fn open_with_reserve(mut self, reserve: Duration) -> Result<Sequence, ReserveError> {
        match self.options.retention {
            Retention::Reserve(_) => self.options.retention = Retention::Reserve(reserve),
            Retention::MaxAge(_) if reserve > RESERVE_DEFAULT => return Err(ReserveError::MaxAge),
            // Such a reserve only turns off the client's.
            Retention::MaxAge(_) => {}
        }
        Ok(self.open()?)
    }
}
