//! Generates the tables and the plot of the benchmark pages from a run's data alone.

mod availability;
mod clients;
pub(crate) mod data;
pub(crate) mod fairness;
pub(crate) mod figures;
mod headlines;
mod markdown;
mod plot;
mod ratios;
mod resources;
mod scale;
pub(crate) mod shards;
pub(crate) mod sizing;
mod tables;
#[cfg(test)]
mod tests;
mod throughput;

pub(crate) use headlines::headlines;
pub(crate) use plot::plot;
pub(crate) use scale::scale;
pub(crate) use tables::{previous_release, tables};
