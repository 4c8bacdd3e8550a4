//! The PostgreSQL front end.

mod applications;
mod messages;
mod names;
