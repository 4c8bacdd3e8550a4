//! The front ends that speak the protocols of other systems, driven by minimal clients.

mod closing;
mod fairness;
mod mysql;
mod positions;
mod postgres;
mod redis;
mod segment;
mod shared;
mod snowflake;
mod time_based;
