//! The shipped deployment files and scripts.

mod compose;
mod deploy;
mod package;
mod proxies;
mod scripts;
mod signals;
