//! The PostgreSQL front end.

mod applications;
mod clients;
mod differential;
mod shards;
