//! Runs the command line and captures its output.

use std::io::Write as _;
use std::process::{Output, Stdio};

use highwater_common::isolation::isolated_command;

use super::command::wait_for_output;
use super::process::with_deadline;

/// The exit code and output of one CLI run.
pub(crate) struct CliOutput {
    pub(crate) exit: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

pub(crate) fn highwater(arguments: &[&str]) -> CliOutput {
    highwater_with_stdin(arguments, "")
}

pub(crate) fn highwater_with_stdin(arguments: &[&str], input: &str) -> CliOutput {
    let mut child = isolated_command(env!("CARGO_BIN_EXE_highwater"))
        .args(with_deadline(arguments))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let Output {
        status,
        stdout,
        stderr,
    } = wait_for_output(child);
    CliOutput {
        exit: status.code().unwrap(),
        out: String::from_utf8(stdout).unwrap(),
        err: String::from_utf8(stderr).unwrap(),
    }
}
