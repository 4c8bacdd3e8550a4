//! Integration tests, which exercise the built binary through HTTP and its command line.

#[cfg(test)]
mod clients;
#[cfg(test)]
mod commands;
#[cfg(test)]
mod deployment;
#[cfg(test)]
mod docs;
#[cfg(test)]
mod http;
#[cfg(test)]
#[path = "../support/lone.rs"]
mod lone;
#[cfg(test)]
mod observability;
#[cfg(test)]
mod protocols;
#[cfg(test)]
mod replication;
#[cfg(test)]
mod security;
#[cfg(test)]
mod storage;

/// The shared helpers that this binary uses.
#[cfg(test)]
#[path = "../support"]
mod support {
    pub(crate) mod agent;
    pub(crate) mod backup;
    #[expect(dead_code, reason = "the system tests use the rest")]
    pub(crate) mod browser;
    pub(crate) mod cli;
    pub(crate) mod client;
    pub(crate) mod cluster;
    pub(crate) mod command;
    pub(crate) mod convergence;
    pub(crate) mod examples;
    pub(crate) mod expected_state;
    pub(crate) mod files;
    pub(crate) mod load;
    pub(crate) mod manual;
    #[expect(dead_code, reason = "the system tests use the rest")]
    pub(crate) mod mounts;
    #[expect(dead_code, reason = "the system tests use the rest")]
    pub(crate) mod namespaces;
    pub(crate) mod node;
    pub(crate) mod openapi;
    #[expect(dead_code, reason = "the system tests use the rest")]
    pub(crate) mod postgres;
    pub(crate) mod preload;
    pub(crate) mod process;
    pub(crate) mod protocols;
    pub(crate) mod python;
    pub(crate) mod raw;
    pub(crate) mod recorded_load;
    pub(crate) mod redis;
    pub(crate) mod rejections;
    pub(crate) mod settings;
    pub(crate) mod socket;
    pub(crate) mod stable_leader;
    pub(crate) mod terminal;
    pub(crate) mod terminal_output;
    pub(crate) mod timeouts;
    pub(crate) mod turns;
    pub(crate) mod wait;
}
