//! Generates the tables and the plot of the benchmark pages from a run's data alone.
//!
//! A test in the main package also compiles this module, to check that the committed pages and plot
//! match the committed data. The module may therefore depend only on serde.

mod availability;
mod clients;
pub(crate) mod data;
pub(crate) mod fairness;
mod figures;
mod headlines;
mod markdown;
mod plot;
mod ratios;
mod resources;
mod scale;
pub(crate) mod sizing;
mod tables;
mod throughput;

pub(crate) use headlines::headlines;
pub(crate) use plot::plot;
pub(crate) use scale::scale;
pub(crate) use tables::tables;
