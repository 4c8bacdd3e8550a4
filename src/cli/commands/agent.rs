//! `highwater agent`: serves ids from a local buffer to programs on this machine, over HTTP.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use highwater_harness::interrupted;
use highwater_server::cross_site::WebOrigin;
use serde_json::json;

use crate::agent::{Agent, Listen};
use crate::cli::args::{Connect, DurationError, block_on, parse_duration};
use crate::cli::error::{CliError, Exit};
use crate::cli::open_files;
use crate::cli::output::Output;
use crate::cli::settings::{Settings, Source};

const EXAMPLES: &str = "\
Examples:
  highwater agent                    listen on 127.0.0.1:7300
  highwater agent --reserve 15m      keep enough ids for a 15-minute outage
  highwater agent --socket /run/highwater/agent.sock
  curl -X POST 'http://127.0.0.1:7300/v1/sequences/photos/next?count=10'

The agent leases ranges in advance, each sized for 10 seconds of use, and serves
ids from memory. Callers notice a cluster outage only when that buffer is empty.
POST /v1/sequences/NAME/leases is forwarded to the cluster. On exit the agent
prints the number of unused ids. They are never issued again.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Loopback address to listen on
    #[arg(
        long,
        value_name = "ADDR",
        env = "HIGHWATER_AGENT_LISTEN",
        default_value = "127.0.0.1:7300"
    )]
    listen: SocketAddr,
    /// Listen on a Unix socket instead, accessible only to the current user
    #[arg(
        long,
        value_name = "PATH",
        env = "HIGHWATER_AGENT_SOCKET",
        conflicts_with = "listen"
    )]
    socket: Option<PathBuf>,
    /// Serve only ids that were leased at most this long before the request, such as 1s, or 0 for
    /// strict order [default: unlimited]
    #[arg(long, value_name = "TIME", env = "HIGHWATER_AGENT_MAX_AGE", value_parser = parse_duration_or_zero)]
    max_age: Option<Duration>,
    /// Keep enough ids for an outage of this length at the recent rate, such as 15m. --max-age
    /// overrides the variable [default: 2s]
    #[arg(long, value_name = "TIME", env = "HIGHWATER_RESERVE", value_parser = parse_duration_or_zero)]
    reserve: Option<Duration>,
    /// Accept browser requests from these origins and for their host names, such as
    /// http://localhost:3000
    #[arg(
        long,
        value_name = "ORIGIN,…",
        env = "HIGHWATER_AGENT_ALLOWED_ORIGIN",
        value_delimiter = ','
    )]
    allowed_origin: Vec<WebOrigin>,
    #[command(flatten)]
    connect: Connect,
}

/// Parses a duration. Zero needs no unit.
fn parse_duration_or_zero(text: &str) -> Result<Duration, DurationError> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    parse_duration(text)
}

pub(in crate::cli) fn run(
    args: Args,
    settings: &Settings,
    output: &Output,
) -> Result<Exit, CliError> {
    let reserve = args.reserve.unwrap_or_default();
    // The variable may be meant for other programs on this machine.
    let is_flag = settings.source("reserve") == Some(&Source::Flag);
    if args.max_age.is_some() && is_flag && !reserve.is_zero() {
        return Err(CliError::usage(
            "an agent cannot have both --reserve and --max-age; keep --reserve to cover outages, \
             or --max-age (HIGHWATER_AGENT_MAX_AGE) to order ids",
        ));
    }
    let client = args.connect.client_with_reserve(reserve)?;
    open_files::raise_limit();
    let listen = args.socket.map_or(Listen::Tcp(args.listen), Listen::Unix);
    block_on(async {
        let agent = Agent::bind(client, args.max_age, &listen).await?;
        let address = agent.address();
        output.data(&address, &json!({"listen": address}))?;
        for (sequence, unused) in agent.run(args.allowed_origin, interrupted()).await {
            output.note(format_args!("{unused} ids of {sequence} are unused"));
        }
        Ok(Exit::Ok)
    })?
}
