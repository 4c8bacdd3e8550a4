//! Validated value types: sequence names, ranges, settings and token scopes.

mod name;
mod range;
mod settings;
pub mod source;
mod time;
mod token;

#[cfg(feature = "test-util")]
pub use name::comparisons;
pub use name::{NAME_LENGTH_MAX, NameError, SequenceName};
pub use range::{Range, RangeCount, RangeError};
pub use settings::{IdForm, NUMBER_SAFE_MAX, Settings, SettingsError};
pub use time::{TimeLayout, TimeLayoutError};
pub use token::{Scope, ScopeError, Scopes, ScopesError, TokenLimits, TokenName, TokenNameError};

/// The maximum number of sequences in one import. With the longest names they fill half a batch and
/// fit in one request body.
/// Tests: `import_holds_1_to_128_sequences`, `request_size_limits_are_enforced`.
pub const IMPORT_PARTS_MAX: usize = 128;
