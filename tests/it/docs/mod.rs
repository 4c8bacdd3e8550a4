//! Runs the examples in the documentation.

mod clients;
mod migrating;
pub(crate) mod pages;
mod range_size;
mod reference;
mod scaling;
mod sequences;
mod tutorial;
