//! The PostgreSQL front end.

mod applications;
mod messages;
