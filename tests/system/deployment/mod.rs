//! Runs the shipped packages, images, charts and scripts.

mod compose;
mod docker;
mod hosts;
mod kubernetes;
mod machine;
mod package;
mod proxies;
mod runbooks;
mod scripts;
mod three_hosts;
