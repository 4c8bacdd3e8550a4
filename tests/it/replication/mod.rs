//! Bootstrap, membership, restarts and feature levels.

mod auto_join;
mod bootstrap;
mod copies;
mod crash;
mod disks;
mod feature_levels;
mod first_start;
mod formation;
mod hung_leader;
mod join;
mod members;
mod quorum;
mod replaced_addresses;
mod restarts;
