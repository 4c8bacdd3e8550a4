//! Tests what the status commands report about an unhealthy cluster.
