//! The front ends that speak the protocols of other systems, driven by those systems' own clients.

mod closing;
mod failover;
mod fairness;
mod frameworks;
mod mysql;
mod postgres;
mod redis;
mod segment;
mod shared;
mod snowflake;
mod socket;
pub(crate) mod support;
mod time_based;
