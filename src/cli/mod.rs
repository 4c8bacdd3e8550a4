//! The `highwater` command line. `commands` has the subcommands, and the other modules support
//! them.
//!
//! A subcommand turns its arguments into calls and passes the results to `Output`. Only the
//! `output` module prints, and only [`main`] produces the exit code.

mod args;
mod atomic_file;
mod command_line;
mod commands;
mod confirmation;
mod diagnostic;
mod error;
mod health;
mod help;
mod humanize;
mod input;
#[cfg(feature = "cli")]
mod logging;
mod mark_files;
mod members;
mod open_files;
mod output;
mod pin;
mod screen;
mod settings;
mod suggest;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Args as _, Command, CommandFactory as _, Parser, Subcommand};
use highwater_server::panic_guard;
use highwater_server::telemetry::stderr;
use serde_json::json;

use command_line::{CommandLine, Invocation, ParseError};
use commands::{
    agent, backup, bench, cert, chaos, cluster, completions, demo, errors, init, inspect, lease,
    man, member, next, openapi, postgres, reset, restore, sequence, serve, token, top, verify,
    wait,
};
use error::{CliError, Exit};
use logging::{Filter, LogFormat, LogLevelArg};
use output::{ErrorStyle, Format, Output};

const ABOUT: &str = "A replicated service that hands out unique, ordered integer ids";
const EXAMPLES: &str = "\
Examples:
  highwater demo                     watch a local cluster survive leader kills
  highwater init                     prepare a new cluster, only once
  highwater serve                    run a single node on 127.0.0.1:7101
  highwater sequence create photos
  highwater lease photos 1000        print the first and last id of the range
  highwater --url http://127.0.0.1:7102 status

Messages refer to pages of the manual by paths that start with docs/. The Debian
package installs them in /usr/share/doc/highwater, and the tarball and the image
in /usr/local/share/doc/highwater. They are also in the source repository.

Exit codes: 0 success, 1 internal error, 2 usage or invalid input, 3 not found,
4 conflict, 5 exhausted, 6 denied, 7 timeout (the request may have been
applied), 8 unavailable (nothing was changed), 10 verification failed";
const STATUS_EXAMPLES: &str = "\
Examples:
  highwater status
  highwater status --url http://127.0.0.1:7102 --json
  highwater status --check
  highwater status --can-stop 10.0.0.2:7101 && systemctl stop highwater";
const VERSION_EXAMPLES: &str = "\
Examples:
  highwater version
  highwater version --json";

#[derive(Debug, Parser)]
#[command(name = "highwater", version, about = ABOUT, after_help = EXAMPLES)]
#[command(max_term_width = help::COLUMNS_MAX, color = output::colours())]
#[command(subcommands = status_command())]
struct Cli {
    // Only for the help and completions: `command_line` passes these options to the subcommand.
    #[command(flatten)]
    _connection: args::NodeUrls,
    // `command_line` reads this flag before parsing, so that it also applies to usage errors.
    /// Print output and errors as JSON
    #[arg(id = "json", long = "json", global = true, display_order = 1000)]
    _json: bool,
    #[command(subcommand)]
    verb: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run a node, alone or as a member of a cluster
    Serve(Box<serve::Args>),
    /// Validate a node's settings and print each value with its source
    Config(Box<serve::show::Args>),
    /// Prepare a data directory for the first start of a new cluster
    Init(init::Args),
    /// Run a local cluster, kill its leaders and check the guarantees
    Demo(demo::Args),
    /// Inject random faults into a test cluster and check the guarantees
    Chaos(chaos::Args),
    /// Lease a range of ids and print its first and last id
    Lease(lease::Args),
    /// Lease ids and print one per line
    Next(next::Args),
    /// Serve ids from a local buffer to programs on this machine
    Agent {
        #[command(flatten)]
        args: agent::Args,
        #[command(flatten)]
        log: LogLevelArg,
    },
    /// Create, inspect, change, import, export and retire sequences
    Sequence(sequence::Args),
    /// Convert and check PostgreSQL shards, and detach their copies
    Postgres(postgres::Args),
    /// Prepare a cluster, show its status, transfer leadership or finish a restore
    Cluster(cluster::Args),
    /// List, add, remove and replace the nodes of a running cluster
    Member(member::Args),
    /// Create, list, rotate and revoke access tokens
    Token(token::Args),
    /// Show a live view of the nodes and sequences
    Top(top::Args),
    /// Wait until the cluster is ready
    Wait(wait::Args),
    /// Measure the throughput and latency of a running cluster
    Bench(bench::Args),
    /// Check whether a stopped node can start from its data directory
    Inspect(inspect::Args),
    /// Back up a running cluster or a stopped node's data directory
    Backup(backup::Args),
    /// Set a stopped node's data aside, to replace the node or restore in place
    Reset(reset::Args),
    /// Restore a backup as the first node of a new cluster
    Restore(restore::Args),
    /// Check recorded histories for duplicate, out-of-order or lost ids
    Verify(verify::Args),
    /// Create a certificate authority (CA) and node certificates
    Cert(cert::Args),
    /// Explain an error code, or list all codes
    Errors(errors::Args),
    /// Print the OpenAPI 3.1 description of the HTTP API
    Openapi(openapi::Args),
    /// Print a shell completion script
    Completions(completions::Args),
    /// Write the man pages to a directory
    Man(man::Args),
    /// Print the version
    #[command(after_help = VERSION_EXAMPLES)]
    Version,
}

/// Returns `highwater status`, a copy of `cluster status` for the help and completions.
/// `command_line` runs the original.
fn status_command() -> Option<Command> {
    let cluster = cluster::Args::augment_args(Command::new("cluster"));
    let status = cluster.find_subcommand("status")?.clone();
    let status = status.about("Show the leader and the members (same as cluster status)");
    Some(status.after_help(STATUS_EXAMPLES).display_order(2))
}

/// Parses the process's arguments, runs the subcommand and returns the exit code.
#[must_use]
pub fn main() -> ExitCode {
    panic_guard::install();
    let root = Cli::command();
    let line = CommandLine::new(&root, std::env::args_os().skip(1).collect());
    // Choose the output before parsing, so that it also applies to invalid arguments.
    let format = if line.requests_json() {
        Format::Json
    } else {
        Format::Text
    };
    let error_style = match line.name() {
        "serve" | "config" | "init" | "inspect" | "reset" | "restore" => ErrorStyle::SingleLine,
        _ => ErrorStyle::MultiLine,
    };
    let output = Output::new(format, error_style);
    let result = match line.parse(root) {
        Ok(invocation) => run(invocation, &output),
        Err(ParseError::Arguments(error)) => print_help(error),
        Err(ParseError::Setting(error)) => Err(error),
    };
    let exit = result.unwrap_or_else(|error| {
        stderr::stop_logging();
        output.error(&error);
        error.exit()
    });
    stderr::flush();
    exit.into()
}

/// Prints the help or version if requested, or the help if the subcommand is missing. Returns any
/// other parse error as a usage error.
fn print_help(error: clap::Error) -> Result<Exit, CliError> {
    let exit = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Exit::Ok,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Exit::Usage,
        _ => return Err(CliError::from_clap(error)),
    };
    // If the stream is closed, the error cannot be reported anywhere.
    drop(error.print());
    Ok(exit)
}

fn print_version(output: &Output) -> Result<Exit, CliError> {
    let version = env!("CARGO_PKG_VERSION");
    output.data(format!("highwater {version}"), &json!({"version": version}))?;
    Ok(Exit::Ok)
}

fn run(invocation: Invocation, output: &Output) -> Result<Exit, CliError> {
    let Invocation {
        cli,
        settings,
        matches,
    } = invocation;
    // A node writes the warnings to its log, which may be JSON.
    if !matches!(cli.verb, CliCommand::Serve(_)) {
        for warning in &settings.warnings {
            output.note(format_args!("highwater: warning: {warning}"));
        }
    }
    match cli.verb {
        CliCommand::Serve(args) => serve::run(*args, &settings),
        CliCommand::Config(args) => serve::show::run(*args, &settings, &matches, output),
        CliCommand::Version => print_version(output),
        CliCommand::Init(args) => init::run(&args, output),
        CliCommand::Demo(args) => demo::run(args, output),
        CliCommand::Chaos(args) => chaos::run(args, output),
        CliCommand::Lease(args) => lease::run(&args, output),
        CliCommand::Next(args) => next::run(&args, output),
        CliCommand::Agent { args, log } => {
            logging::start_queued(LogFormat::Text, &Filter::new(log.log_level, &settings))?;
            agent::run(args, &settings, output)
        }
        CliCommand::Sequence(args) => sequence::run(args, output),
        CliCommand::Postgres(args) => {
            if std::env::var_os("HIGHWATER_LOG").is_some() {
                logging::start(LogFormat::Text, &Filter::new(None, &settings));
            }
            postgres::run(&args, output)
        }
        CliCommand::Cluster(args) => cluster::run(&args, output),
        CliCommand::Member(args) => member::run(&args, output),
        CliCommand::Token(args) => token::run(args, output),
        CliCommand::Top(args) => top::run(&args, output),
        CliCommand::Wait(args) => wait::run(&args, output),
        CliCommand::Bench(args) => bench::run(&args, output),
        CliCommand::Inspect(args) => inspect::run(&args, output),
        CliCommand::Backup(args) => backup::run(&args, output),
        CliCommand::Reset(args) => reset::run(&args, output),
        CliCommand::Restore(args) => restore::run(args, output),
        CliCommand::Verify(args) => verify::run(&args, output),
        CliCommand::Cert(args) => cert::run(&args, output),
        CliCommand::Errors(args) => errors::run(&args, output),
        CliCommand::Openapi(_) => openapi::run(output),
        CliCommand::Completions(args) => completions::run(&args, output),
        CliCommand::Man(args) => man::run(&args, output),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The variable that marks a test's child process.
    const CHILD: &str = "HIGHWATER_TEST_MAIN";

    /// Runs a test of this module in a child process, and returns its exit code and standard error.
    /// There, `main` sees the test runner's arguments and fails with a usage error.
    fn run_child(test: &str) -> (Option<i32>, String) {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &format!("cli::tests::{test}"), "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert!(
            stdout.contains("running 1 test\n"),
            "no test is named {test}"
        );
        let stderr = String::from_utf8(output.stderr).unwrap();
        (output.status.code(), stderr)
    }

    // I10 (liveness or exit): this holds for every subcommand and every thread.
    #[test]
    fn main_installs_hook_that_exits_on_panic() {
        if std::env::var_os(CHILD).is_some() {
            let _usage = main();
            drop(std::thread::spawn(|| panic!("the queue is gone")).join());
            return;
        }

        let (code, stderr) = run_child("main_installs_hook_that_exits_on_panic");

        assert_eq!(code, Some(1), "{stderr}");
        let line = "highwater: internal error, exiting: the queue is gone";
        assert!(stderr.contains(line), "{stderr}");
    }

    #[test]
    fn nothing_is_logged_after_the_exit_message() {
        if std::env::var_os(CHILD).is_some() {
            let filter = Filter {
                directives: "info".to_owned(),
                warning: None,
            };
            logging::start(LogFormat::Text, &filter);
            tracing::error!("first failure");
            let _usage = main();
            tracing::error!("second failure");
            return;
        }

        let (code, stderr) = run_child("nothing_is_logged_after_the_exit_message");

        assert_eq!(code, Some(0), "{stderr}");
        let (log, exit_message) = stderr.split_once("\nhighwater: ").unwrap();
        assert!(log.ends_with("first failure"), "{stderr}");
        assert!(!exit_message.contains("second failure"), "{stderr}");
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
