//! Leadership transfer, on request or after a disk fault.

pub(super) mod disk_failover;
pub(super) mod transfer;
