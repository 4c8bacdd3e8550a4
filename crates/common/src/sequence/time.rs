//! The layout of a time-based sequence: how its ids correspond to the clock.

use std::fmt;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{NUMBER_SAFE_MAX, RangeCount};

/// With fewer bits, a layout would limit the rate of ids. With more, it would end within decades.
const SHIFTS: RangeInclusive<u8> = 12..=22;
/// The most time that the ids of one lease may span. It limits `max_lease`.
/// Test: `load_alone_never_puts_a_sequence_ahead`.
const LEASE_SPAN_MAX_MS: u64 = 500;

/// The layout of time-based ids: `(id >> shift) + since_ms` is the Unix time of an id's lease, in
/// milliseconds.
///
/// Its text form is `js`, `snowflake`, `tso` or `SINCE_MS:SHIFT`.
// The fields are stored with a positional codec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct TimeLayout {
    since_ms: u64,
    shift: u8,
}

/// The error for an invalid [`TimeLayout`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid time layout: use js, snowflake, tso, or SINCE_MS:SHIFT with a shift from 12 to 22"
)]
#[non_exhaustive]
pub struct TimeLayoutError;

impl TimeLayout {
    /// 4,096 ids per millisecond from 2025. They stay below 2^53 until 2094.
    pub const JS: Self = Self::constant(1_735_689_600_000, 12);
    /// The layout of Twitter's Snowflake and of Leaf, which lasts until 2080.
    pub const SNOWFLAKE: Self = Self::constant(1_288_834_974_657, 22);
    /// The layout of TiDB's timestamp oracle.
    pub const TSO: Self = Self::constant(0, 18);

    /// The lead over the clock from which a sequence is *ahead*. Its ids then no longer follow the
    /// clock, and the passing of time does not protect them.
    #[doc(hidden)]
    pub const AHEAD_MS: u64 = 2_000;

    const NAMED: [(&str, Self); 3] = [
        ("js", Self::JS),
        ("snowflake", Self::SNOWFLAKE),
        ("tso", Self::TSO),
    ];

    const fn constant(since_ms: u64, shift: u8) -> Self {
        Self { since_ms, shift }
    }

    /// Creates a layout that starts at the Unix time `since_ms`, with 2^`shift` ids per millisecond.
    ///
    /// # Errors
    /// [`TimeLayoutError`] unless `shift` is from 12 to 22.
    pub fn new(since_ms: u64, shift: u8) -> Result<Self, TimeLayoutError> {
        let layout = Self { since_ms, shift };
        SHIFTS
            .contains(&shift)
            .then_some(layout)
            .ok_or(TimeLayoutError)
    }

    /// Returns the Unix time of id 0, in milliseconds.
    #[must_use]
    pub fn since_ms(self) -> u64 {
        self.since_ms
    }

    /// Returns the number of bits below the time.
    #[must_use]
    pub fn shift(self) -> u8 {
        self.shift
    }

    /// Returns the Unix time of an id, in milliseconds. That is when the id was leased, which may
    /// be long before a client used it.
    #[must_use]
    pub fn unix_ms(self, id: u64) -> u64 {
        self.since_ms.saturating_add(id >> self.shift)
    }

    /// Returns the value that a grant at this time must exceed.
    ///
    /// The low bits are a hash of the time. Zeros would put every id of a quiet sequence into the
    /// same `id % shards`. All replicas compute this, so the function must never change (I8).
    #[doc(hidden)]
    pub fn floor(self, unix_ms: u64) -> u64 {
        let elapsed = unix_ms.saturating_sub(self.since_ms);
        // The finalizer of SplitMix64.
        let hash = (elapsed ^ (elapsed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let per_ms = 1 << self.shift;
        let low_bits = (hash ^ (hash >> 31)) % per_ms;
        elapsed.saturating_mul(per_ms).saturating_add(low_bits)
    }

    /// Returns by how many milliseconds the mark `high` leads the time `unix_ms`.
    #[doc(hidden)]
    pub fn lead_ms(self, high: Option<u64>, unix_ms: u64) -> u64 {
        high.map_or(0, |high| self.unix_ms(high).saturating_sub(unix_ms))
    }

    /// Returns the default `max_value`: 2^53 − 1 for [`Self::JS`], and otherwise 2^63 − 1.
    #[doc(hidden)]
    pub fn default_max_value(self) -> u64 {
        if self == Self::JS {
            NUMBER_SAFE_MAX
        } else {
            i64::MAX.unsigned_abs()
        }
    }

    /// Returns the highest `max_lease` that this layout allows. It is 0 if the increment is too large.
    #[doc(hidden)]
    pub fn max_lease_limit(self, increment: NonZeroU64) -> u64 {
        (LEASE_SPAN_MAX_MS << self.shift) / increment
    }

    /// Lowers `max_lease` to [`Self::max_lease_limit`], unless that is 0.
    #[doc(hidden)]
    pub fn fit(self, max_lease: RangeCount, increment: NonZeroU64) -> RangeCount {
        let limit = RangeCount::try_from(self.max_lease_limit(increment));
        limit.map_or(max_lease, |limit| limit.min(max_lease))
    }
}

impl fmt::Display for TimeLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Self::NAMED.iter().find(|(_, layout)| layout == self) {
            Some((name, _)) => f.write_str(name),
            None => write!(f, "{}:{}", self.since_ms, self.shift),
        }
    }
}

impl FromStr for TimeLayout {
    type Err = TimeLayoutError;

    fn from_str(text: &str) -> Result<Self, TimeLayoutError> {
        if let Some((_, layout)) = Self::NAMED.iter().find(|(name, _)| *name == text) {
            return Ok(*layout);
        }
        let (since_ms, shift) = text.split_once(':').ok_or(TimeLayoutError)?;
        match (since_ms.parse(), shift.parse()) {
            (Ok(since_ms), Ok(shift)) => Self::new(since_ms, shift),
            _ => Err(TimeLayoutError),
        }
    }
}

/// The fields of a [`TimeLayout`] before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawLayout {
    since_ms: u64,
    shift: u8,
}

/// JSON has the text form or an object. A binary format has only the fields.
impl<'de> Deserialize<'de> for TimeLayout {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextOrObject;

        fn from_fields<'de, D: Deserializer<'de>>(fields: D) -> Result<TimeLayout, D::Error> {
            let RawLayout { since_ms, shift } = RawLayout::deserialize(fields)?;
            TimeLayout::new(since_ms, shift).map_err(Error::custom)
        }

        impl<'de> Visitor<'de> for TextOrObject {
            type Value = TimeLayout;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the name of a time layout, or an object with since_ms and shift")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<TimeLayout, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<TimeLayout, A::Error> {
                from_fields(MapAccessDeserializer::new(map))
            }
        }

        if deserializer.is_human_readable() {
            deserializer.deserialize_any(TextOrObject)
        } else {
            from_fields(deserializer)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn text_and_json_forms_give_the_same_layout() {
        let discord = TimeLayout::new(1_420_070_400_000, 22).unwrap();
        for (text, layout) in TimeLayout::NAMED
            .into_iter()
            .chain([("1420070400000:22", discord)])
        {
            assert_eq!(text.parse(), Ok(layout));
            assert_eq!(layout.to_string(), text);
            for json in [format!("{text:?}"), serde_json::to_string(&layout).unwrap()] {
                assert_eq!(serde_json::from_str::<TimeLayout>(&json).unwrap(), layout);
            }
        }
    }

    #[test]
    fn invalid_layouts_are_rejected() {
        for text in ["", "JS", "0", "0:11", "0:23", "-1:12", "0:12:1", ":12"] {
            assert_eq!(text.parse::<TimeLayout>(), Err(TimeLayoutError), "{text}");
        }
        for json in [
            "null",
            "[0,12]",
            r#"{"shift":12}"#,
            r#"{"since_ms":0,"shift":64}"#,
        ] {
            assert!(serde_json::from_str::<TimeLayout>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn floor_has_fixed_values_and_saturates() {
        assert_eq!(TimeLayout::JS.floor(0), 0);
        assert_eq!(TimeLayout::TSO.floor(1), (1 << 18) + 0x3_05e5);
        assert_eq!(TimeLayout::SNOWFLAKE.floor(u64::MAX), u64::MAX);
    }

    #[test]
    fn floors_of_whole_seconds_keep_their_time_and_cover_all_shards() {
        for (_, layout) in TimeLayout::NAMED {
            let times = (0..200).map(|second| 1_800_000_000_000 + 1_000 * second);
            let floors = times.map(|time| (time, layout.floor(time)));
            let shards: BTreeSet<u64> = floors
                .inspect(|(time, floor)| assert_eq!(layout.unix_ms(*floor), *time))
                .map(|(_, floor)| floor % 16)
                .collect();
            assert_eq!(shards.len(), 16);
        }
    }
}
