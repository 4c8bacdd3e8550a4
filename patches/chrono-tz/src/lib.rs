//! An empty replacement for the `chrono-tz` crate.
//!
//! openraft depends on `display-more`, which lists `chrono-tz` as a dependency but never uses it.
//! The real crate compiles the time zone database, with a build script that needs 10 more crates.
//! Remove this one once `display-more` drops the dependency.
