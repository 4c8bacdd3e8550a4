//! The `highwater` command line, with one module per subcommand.
//!
//! A subcommand turns its arguments into calls and passes the results to `Output`. Only the
//! `output` module prints, and only [`main`] produces the exit code.

mod agent;
mod args;
mod backup;
mod bench;
mod can_stop;
mod cert;
mod chaos;
mod cluster;
mod completions;
mod demo;
mod diagnostic;
mod error;
mod errors;
mod init;
mod input;
mod inspect;
mod lease;
#[cfg(feature = "cli")]
mod logging;
mod member;
mod next;
mod openapi;
mod output;
mod restore;
mod screen;
mod sequence;
mod serve;
mod token;
mod top;
mod verify;
mod wait;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};
use highwater_server::panic_guard;

use error::{CliError, Exit};
use output::{ErrorStyle, Format, Output};

const ABOUT: &str = "A clustered sequencer: unique, strictly ordered ranges of integers";
const EXAMPLES: &str = "\
Examples:
  highwater demo                     nodes, workers, leader kills, a checker
  highwater serve                    a durable one-node cluster on loopback
  highwater sequence create photos
  highwater lease photos 1000        prints the first and the last value

Exit codes: 0 ok, 1 internal, 2 usage or invalid input, 3 not found, 4 conflict,
5 exhausted, 6 denied, 7 timed out (it may have happened), 8 unavailable
(nothing was changed), 10 verification failed";

#[derive(Debug, Parser)]
#[command(name = "highwater", version, about = ABOUT, after_help = EXAMPLES, max_term_width = 80, color = output::colours())]
struct Cli {
    /// Write data, and errors, as JSON
    #[arg(long, global = true, display_order = 1000)]
    json: bool,
    #[command(subcommand)]
    verb: CliCommand,
}

impl Cli {
    fn format(&self) -> Format {
        if self.json {
            Format::Json
        } else {
            Format::Text
        }
    }
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run a node of a cluster, or a cluster of one
    Serve(Box<serve::Args>),
    /// Prepare a data directory for the first start of a new cluster
    Init(init::Args),
    /// Show that the guarantees hold: real nodes, workers, leader kills and a checker
    Demo(demo::Args),
    /// Let everything go wrong at once on a cluster of its own, and check every promise
    Chaos(chaos::Args),
    /// Lease the next values of a sequence
    Lease(lease::Args),
    /// Lease the next ids of a sequence, one a line
    Next(next::Args),
    /// Give a sequence's values out of memory to the programs of this machine
    Agent(agent::Args),
    /// Create, show, list, alter, advance, retire, import and check sequences
    Sequence(sequence::Args),
    /// Look at the cluster
    Cluster(cluster::Args),
    /// List, add, promote, demote, remove and replace the cluster's nodes while it serves
    Member(member::Args),
    /// Make, show, rotate and revoke the tokens by which a cluster knows who may ask for what
    Token(token::Args),
    /// Watch who leads, whether a node may be lost, and which sequence ends first
    Top(top::Args),
    /// Wait until the cluster serves
    Wait(wait::Args),
    /// Measure a cluster that runs: grants a second, and how long each takes
    Bench(bench::Args),
    /// Look into a stopped node's data directory, and tell whether the node would start from it
    Inspect(inspect::Args),
    /// Write a cluster's sequences into a file, from a node that serves or from a stopped one's directory
    Backup(backup::Args),
    /// Make a data directory of a backup: the first node of a new cluster
    Restore(restore::Args),
    /// Check recorded histories for values granted twice, out of order or lost
    Verify(verify::Args),
    /// Make certificates: an authority for a cluster, and its nodes'
    Cert(cert::Args),
    /// Tell what an error's code means, and what to do
    Errors(errors::Args),
    /// Write the description of the HTTP API: OpenAPI 3.1
    Openapi(openapi::Args),
    /// Write what a shell needs to complete verbs and flags
    Completions(completions::Args),
}

/// Parses the process's arguments, runs the subcommand and returns the exit code.
#[must_use]
pub fn main() -> ExitCode {
    panic_guard::install();
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return handle_parse_error(error).into(),
    };
    let output = Output::new(cli.format(), error_style());
    let exit = run(cli.verb, &output).unwrap_or_else(|error| {
        output.error(&error);
        error.exit()
    });
    exit.into()
}

/// Prints the help or version if requested, or the help if the subcommand is missing. Prints any
/// other parse error in the subcommand's usual error format.
fn handle_parse_error(error: clap::Error) -> Exit {
    let is_help = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Some(Exit::Ok),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Some(Exit::Usage),
        _ => None,
    };
    if let Some(exit) = is_help {
        // If the stream is closed, the error cannot be reported anywhere.
        drop(error.print());
        return exit;
    }
    let json_requested = std::env::args_os().any(|argument| argument == "--json");
    let format = if json_requested {
        Format::Json
    } else {
        Format::Text
    };
    let error = CliError::from_clap(error);
    Output::new(format, error_style()).error(&error);
    error.exit()
}

/// Chooses the error style from the raw subcommand name, so that it also applies if the other
/// arguments do not parse.
fn error_style() -> ErrorStyle {
    let mut words = std::env::args_os().skip(1);
    match words.find(|word| !word.as_encoded_bytes().starts_with(b"-")) {
        Some(verb)
            if ["serve", "init", "inspect", "restore"]
                .iter()
                .any(|name| verb == *name) =>
        {
            ErrorStyle::SingleLine
        }
        _ => ErrorStyle::MultiLine,
    }
}

fn run(verb: CliCommand, output: &Output) -> Result<Exit, CliError> {
    match verb {
        CliCommand::Serve(args) => serve::run(*args),
        CliCommand::Init(args) => init::run(&args, output),
        CliCommand::Demo(args) => demo::run(args, output),
        CliCommand::Chaos(args) => chaos::run(args, output),
        CliCommand::Lease(args) => lease::run(&args, output),
        CliCommand::Next(args) => next::run(&args, output),
        CliCommand::Agent(args) => agent::run(args, output),
        CliCommand::Sequence(args) => sequence::run(args, output),
        CliCommand::Cluster(args) => cluster::run(&args, output),
        CliCommand::Member(args) => member::run(&args, output),
        CliCommand::Token(args) => token::run(args, output),
        CliCommand::Top(args) => top::run(&args, output),
        CliCommand::Wait(args) => wait::run(&args, output),
        CliCommand::Bench(args) => bench::run(&args, output),
        CliCommand::Inspect(args) => inspect::run(&args, output),
        CliCommand::Backup(args) => backup::run(&args, output),
        CliCommand::Restore(args) => restore::run(args, output),
        CliCommand::Verify(args) => verify::run(&args, output),
        CliCommand::Cert(args) => cert::run(&args, output),
        CliCommand::Errors(args) => errors::run(&args, output),
        CliCommand::Openapi(_) => openapi::run(output),
        CliCommand::Completions(args) => completions::run(&args, output),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    // I10 (liveness or exit): this holds for every subcommand and every thread.
    #[test]
    fn main_installs_hook_that_exits_on_panic() {
        const CHILD: &str = "HIGHWATER_TEST_MAIN";
        if std::env::var_os(CHILD).is_some() {
            // `main` sees the test runner's arguments and returns a usage error.
            let _usage = main();
            drop(std::thread::spawn(|| panic!("the queue is gone")).join());
            return;
        }

        let test = "cli::tests::main_installs_hook_that_exits_on_panic";
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();

        let stdout = String::from_utf8(output.stdout).unwrap();
        assert!(
            stdout.contains("running 1 test\n"),
            "no test is named {test}"
        );
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        let line = "highwater: internal error, the process ends: the queue is gone";
        assert!(stderr.contains(line), "{stderr}");
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
