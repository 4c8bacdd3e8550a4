//! Helpers for the integration tests.

pub(crate) mod browser;
pub(crate) mod cluster;
pub(crate) mod databases;
pub(crate) mod load;
pub(crate) mod mounts;
pub(crate) mod namespaces;
pub(crate) mod node;
pub(crate) mod preload;
pub(crate) mod prometheus;
pub(crate) mod raw;
pub(crate) mod rejections;
pub(crate) mod terminal_output;

// Shared with the other test binaries.
#[path = "../../support/convergence.rs"]
pub(crate) mod convergence;
#[path = "../../support/expected_state.rs"]
pub(crate) mod expected_state;
#[path = "../../support/files.rs"]
pub(crate) mod files;
#[path = "../../support/manual.rs"]
pub(crate) mod manual;
#[path = "../../support/process.rs"]
pub(crate) mod process;
#[path = "../../support/recorded_load.rs"]
pub(crate) mod recorded_load;
#[path = "../../support/settings.rs"]
pub(crate) mod settings;
#[path = "../../support/stable_leader.rs"]
pub(crate) mod stable_leader;
#[path = "../../support/terminal.rs"]
pub(crate) mod terminal;
#[path = "../../support/timeouts.rs"]
pub(crate) mod timeouts;
