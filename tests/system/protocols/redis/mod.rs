//! The Redis front end.

mod differential;
mod real_clients;
