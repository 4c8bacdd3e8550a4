//! Highwater: a clustered sequencer.

#[cfg(feature = "cli")]
mod agent;
#[cfg(feature = "cli")]
mod bench;
#[cfg(feature = "server")]
mod browsers;
#[cfg(feature = "testing")]
pub mod chaos;
#[cfg(feature = "cli")]
pub mod cli;
pub mod client;
#[cfg(all(feature = "cli", any(fuzzing, test)))]
pub mod fuzzing;
pub mod history;
#[cfg(feature = "server")]
mod panic_guard;
#[cfg(test)]
mod planted;
mod secrets;
mod sequence;
#[cfg(feature = "server")]
mod server;
mod trust;
pub mod wire;

pub use secrets::{SecretError, TokenSecret, TokenSecretError};
pub use sequence::{
    IMPORT_PARTS_MAX, IdForm, NAME_LENGTH_MAX, NUMBER_SAFE_MAX, NameError, Range, RangeCount,
    RangeError, Scope, ScopeError, Scopes, ScopesError, SequenceName, Settings, SettingsError,
    TokenLimits, TokenName, TokenNameError,
};
