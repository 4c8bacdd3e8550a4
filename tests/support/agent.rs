//! Starts `highwater agent`.

use std::ffi::OsStr;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::process::highwater_command;
use super::timeouts::WAIT_TIMEOUT;

/// A running agent process.
pub(crate) struct Agent {
    pub(crate) child: Child,
    pub(crate) address: String,
}

impl Agent {
    pub(crate) async fn start(urls: &[String], arguments: &[&str]) -> Self {
        let urls = urls.join(",");
        let common = ["agent", "--url", &urls];
        Self::spawn(common.iter().chain(arguments)).await
    }

    pub(crate) async fn spawn(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        Self::run(highwater_command(arguments)).await
    }

    pub(crate) async fn run(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let mut address = String::new();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let read = timeout(WAIT_TIMEOUT, out.read_line(&mut address)).await;
        read.expect("the agent must print its address").unwrap();
        let address = address.trim().to_owned();
        Self { child, address }
    }
}
