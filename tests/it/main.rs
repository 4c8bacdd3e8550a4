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
#[path = "../lone/mod.rs"]
mod lone;
#[cfg(test)]
mod observability;
#[cfg(test)]
mod replication;
#[cfg(test)]
mod security;
#[cfg(test)]
mod storage;
#[cfg(test)]
mod support;

#[cfg(test)]
use support::cluster as test_cluster;
