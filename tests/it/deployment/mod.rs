//! The shipped deployment files and scripts.

mod compose;
mod deploy;
mod docker;
mod hosts;
mod kubernetes;
mod machine;
mod package;
mod proxies;
mod runbooks;
mod scripts;
mod signals;
mod three_hosts;
