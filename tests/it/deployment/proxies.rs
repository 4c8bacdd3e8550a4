//! Tests nodes behind nginx and haproxy.
