//! `highwater openapi`: prints the OpenAPI document that every node serves at `/openapi.json`.

use highwater_server::offline::OPENAPI;
use serde_json::value::RawValue;

use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater openapi > openapi.json   save it for a client or test generator";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {}

pub(in crate::cli) fn run(output: &Output) -> Result<Exit, CliError> {
    // The output is JSON with or without `--json`.
    let json: Result<&RawValue, _> = serde_json::from_str(OPENAPI);
    let json = json.map_err(|error| CliError::Output {
        source: error.into(),
    })?;
    output.data(OPENAPI, &json)?;
    Ok(Exit::Ok)
}
