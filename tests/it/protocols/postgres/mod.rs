//! The PostgreSQL front end.

mod applications;
mod clients;
mod differential;
mod messages;
mod shards;
mod wire;
