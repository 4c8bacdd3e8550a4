//! Tests of the whole store on real files.

mod damage;
pub(crate) mod error_samples;
mod fixture;
mod golden;
mod inspection;
mod journal;
mod levels;
mod restart;
mod restore;
mod snapshots;
mod suite;
mod torn_writes;
mod usage_rate;
mod writer;
