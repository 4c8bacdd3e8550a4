//! `highwater completions`: prints a shell completion script.

use clap::{Command, CommandFactory as _};
use clap_complete::{Shell, generate};
use serde_json::json;

use crate::cli::Cli;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  source <(highwater completions bash)     add this line to ~/.bashrc
  highwater completions zsh > ~/.zfunc/_highwater
  highwater completions fish > ~/.config/fish/completions/highwater.fish

For zsh, add ~/.zfunc to $fpath before compinit runs.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Shell to generate the script for
    #[arg(value_name = "SHELL")]
    shell: Shell,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let mut command = Cli::command();
    let name = Command::get_name(&command).to_owned();
    let mut script = Vec::new();
    generate(args.shell, &mut command, name, &mut script);
    let script = String::from_utf8_lossy(&script);
    let shell = args.shell.to_string();
    output.data(&script, &json!({"shell": shell, "script": script}))?;
    Ok(Exit::Ok)
}
