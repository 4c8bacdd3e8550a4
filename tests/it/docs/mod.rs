//! Runs the examples in the documentation.

mod blocks;
pub(crate) mod pages;
mod recovery;
mod reference;
mod scaling;
mod sequences;
