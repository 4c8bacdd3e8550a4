//! Authentication, TLS, quotas and the audit log.

mod admin_address;
mod audit;
mod cross_site;
mod misplaced_secrets;
mod other_cluster;
mod quotas;
mod secrets;
mod sequence_limits;
mod tls;
mod tokens;
mod unverified_token;
