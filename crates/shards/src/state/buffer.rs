//! The setting of a key, and the state of its buffer.

use serde::{Deserialize, Serialize};

/// The setting of a key. `highwater.settings()` stores that of each buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    ReserveMs(u64),
    MaxAgeMs(u64),
    /// Each shard's own sequence has a range, and no buffer is needed.
    Native,
}

impl Mode {
    pub(crate) const DEFAULT: Self = Self::ReserveMs(15 * 60 * 1_000);
    /// A reserve's ids would carry an old time.
    pub(crate) const TIME_BASED: Self = Self::MaxAgeMs(1_000);

    pub fn is_reserve(self) -> bool {
        matches!(self, Self::ReserveMs(_))
    }
}

/// The state of a buffer.
#[derive(Debug, Clone, Serialize)]
pub struct Buffer {
    pub sequence: String,
    pub mode: Mode,
    pub ids_left: u64,
    /// `None` if no id was used recently.
    pub seconds_left: Option<u64>,
    #[serde(skip_serializing)]
    pub(crate) increment: u64,
    /// Whether this database, and not only its original, has leased ids since its server started.
    #[serde(skip_serializing)]
    pub(crate) has_leased: bool,
    /// Whether it accepts no range, because it has seen the cluster grant ids again.
    #[serde(skip_serializing)]
    pub(crate) is_stopped: bool,
    /// Whether its setting and all its registers exist unaltered.
    #[serde(skip_serializing)]
    pub(crate) is_intact: bool,
}
