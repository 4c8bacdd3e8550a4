//! Integration tests that need root or other programs, which `scripts/test-system` installs. The
//! ignored ones run before a release, in `scripts/test-release`.

#[cfg(test)]
mod clients;
#[cfg(test)]
mod deployment;
#[cfg(test)]
mod docs;
#[cfg(test)]
mod histories;
#[cfg(test)]
mod mysql;
#[cfg(test)]
mod network;
#[cfg(test)]
mod observability;
#[cfg(test)]
mod postgres;
#[cfg(test)]
mod protocols;
#[cfg(test)]
mod replication;
#[cfg(test)]
mod runbooks;
#[cfg(test)]
mod storage;

/// The shared helpers that this binary uses.
#[cfg(test)]
#[path = "../support"]
#[expect(dead_code, unused_imports, reason = "the everyday tests use the rest")]
mod support {
    pub(crate) mod agent;
    pub(crate) mod backup;
    pub(crate) mod browser;
    pub(crate) mod cli;
    pub(crate) mod client;
    pub(crate) mod cluster;
    pub(crate) mod command;
    pub(crate) mod convergence;
    pub(crate) mod databases;
    pub(crate) mod examples;
    pub(crate) mod load;
    pub(crate) mod manual;
    pub(crate) mod mounts;
    pub(crate) mod namespaces;
    pub(crate) mod node;
    pub(crate) mod openapi;
    pub(crate) mod postgres;
    pub(crate) mod preload;
    pub(crate) mod process;
    pub(crate) mod prometheus;
    pub(crate) mod protocols;
    pub(crate) mod python;
    pub(crate) mod recorded_load;
    pub(crate) mod redis;
    pub(crate) mod settings;
    pub(crate) mod socket;
    pub(crate) mod stable_leader;
    pub(crate) mod timeouts;
    pub(crate) mod turns;
    pub(crate) mod wait;
}
