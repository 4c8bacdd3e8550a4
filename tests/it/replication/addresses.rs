//! Tests advertised addresses, and host names that resolve late.
