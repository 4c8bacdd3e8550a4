//! The settings of a sequence handle.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{OpenError, Sequence};
use crate::Client;

/// The default limits on a handle's range size. The upper limit equals a sequence's default
/// `max_lease`.
pub(super) const RANGE_SIZES: RangeInclusive<u32> = 10..=1_000_000;

/// The settings with which each process opens its handle.
#[derive(Debug, Clone)]
pub(super) struct Options {
    pub(super) sizes: RangeInclusive<u32>,
    pub(super) max_age: Option<Duration>,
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
            max_age: None,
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
    /// [`Sequence::try_next_id`] always returns `None`.
    pub fn max_age(mut self, max_age: Duration) -> Self {
        self.options.max_age = Some(max_age);
        self
    }

    /// Opens the handle.
    ///
    /// # Errors
    /// As for [`Client::sequence_sized`].
    pub fn open(self) -> Result<Sequence, OpenError> {
        Sequence::open(self.client, self.name.parse()?, self.options)
    }
}
