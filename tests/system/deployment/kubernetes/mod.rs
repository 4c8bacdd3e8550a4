//! Tests of the Helm chart. `chart` only renders it, and `lifecycle` runs it on a real one-node
//! Kubernetes cluster.

mod chart;
mod cluster;
mod lifecycle;
mod machine_state;
mod release;
