//! Integration tests, which exercise the built binary through HTTP and its command line.

#[cfg(test)]
mod admin_address;
#[cfg(test)]
mod agent;
#[cfg(test)]
mod alerts;
#[cfg(test)]
mod api;
#[cfg(test)]
mod audit;
#[cfg(test)]
mod backup;
#[cfg(test)]
mod bad_input;
#[cfg(test)]
mod bad_requests;
#[cfg(test)]
mod bench;
#[cfg(test)]
mod bootstrap;
#[cfg(test)]
mod browser;
#[cfg(test)]
mod cached;
#[cfg(test)]
mod cli;
#[cfg(test)]
mod cli_sequences;
#[cfg(test)]
mod clients;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod column_types;
#[cfg(test)]
mod compat;
#[cfg(test)]
mod compose;
#[cfg(test)]
mod crash;
#[cfg(test)]
mod cross_site;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod databases;
#[cfg(test)]
mod deploy;
#[cfg(test)]
mod directory_lost;
#[cfg(test)]
mod disk_full;
#[cfg(test)]
mod edges;
#[cfg(test)]
mod events;
#[cfg(test)]
mod examples;
#[cfg(test)]
mod fork;
#[cfg(test)]
mod formation;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod handles;
#[cfg(test)]
mod import;
#[cfg(test)]
mod inspect;
#[cfg(test)]
mod isolation;
#[cfg(test)]
mod joining;
#[cfg(test)]
mod keys;
#[cfg(test)]
mod large_history;
#[cfg(test)]
mod load;
#[cfg(test)]
#[path = "../lone/mod.rs"]
mod lone;
#[cfg(test)]
mod members;
#[cfg(test)]
mod metrics;
#[cfg(test)]
mod migrating;
#[cfg(test)]
mod monitoring;
#[cfg(test)]
mod mounts;
#[cfg(test)]
mod namespaces;
#[cfg(test)]
mod node;
#[cfg(test)]
mod openapi;
#[cfg(test)]
mod overload;
#[cfg(test)]
mod pages;
#[cfg(test)]
mod preload;
#[cfg(test)]
mod prometheus;
#[cfg(test)]
mod protected;
#[cfg(test)]
mod python;
#[cfg(test)]
mod quotas;
#[cfg(test)]
mod range_size;
#[cfg(test)]
mod raw;
#[cfg(test)]
mod refusals;
#[cfg(test)]
mod restarts;
#[cfg(test)]
mod restore;
#[cfg(test)]
mod restore_advance;
#[cfg(test)]
mod scaling;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod secrecy;
#[cfg(test)]
mod sequence_limits;
#[cfg(test)]
mod settings;
#[cfg(test)]
mod shell;
#[cfg(test)]
mod status_page;
#[cfg(test)]
mod surroundings;
#[cfg(test)]
mod sync_errors;
#[cfg(test)]
mod syncs;
#[cfg(test)]
mod terminal;
#[cfg(test)]
mod tokens;
#[cfg(test)]
mod top;
#[cfg(test)]
mod traces;
#[cfg(test)]
mod upgrading;
#[cfg(test)]
mod verbs;
#[cfg(test)]
mod world;
