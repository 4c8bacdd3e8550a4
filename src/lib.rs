//! Highwater is a replicated service that hands out unique, ordered integer ids.
//!
//! Each named sequence has a high-water mark, which the nodes of a cluster replicate through Raft.
//! A client leases a range of ids above the mark, and no id is ever granted twice.
//!
//! - [`client`] is the client library, and the place to start in an application.
//! - [`wire`] defines the request and response bodies of the HTTP API.
//! - [`history`] defines the format of recorded operations and checks them against the guarantees.

// The public modules list their items one by one. A glob would also export items that are `pub`
// only because another crate of the workspace uses them.

#[cfg(feature = "cli")]
mod agent;
#[cfg(feature = "cli")]
mod bench;
#[cfg(feature = "testing")]
pub mod chaos;
#[cfg(feature = "cli")]
pub mod cli;
pub mod client;
#[cfg(all(feature = "cli", any(fuzzing, test)))]
pub mod fuzzing;
pub mod history;
pub mod wire;

pub use highwater_common::secrets::{SecretError, TokenSecret, TokenSecretError};
pub use highwater_common::sequence::{
    IMPORT_PARTS_MAX, IdForm, NAME_LENGTH_MAX, NUMBER_SAFE_MAX, NameError, Range, RangeCount,
    RangeError, Scope, ScopeError, Scopes, ScopesError, SequenceName, Settings, SettingsError,
    TimeLayout, TimeLayoutError, TokenLimits, TokenName, TokenNameError,
};
