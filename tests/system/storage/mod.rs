//! Full disks, and the data and interfaces of earlier releases.

mod compat;
mod disk_full;
