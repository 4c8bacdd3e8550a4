//! Runs the examples in the documentation.

pub(crate) mod pages;
mod reference;
mod scaling;
mod sequences;
