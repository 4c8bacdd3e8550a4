//! Tests of the decisions for native keys, on a model of the shards and the cluster.

mod joins;
mod model;
mod owners;
mod prefixes;
mod properties;
mod sizes;
