//! The shipped deployment files and scripts.

mod compose;
mod deploy;
mod package;
mod signals;
