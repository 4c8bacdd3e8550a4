//! `highwater token`: manages API tokens. Secrets are generated locally, and only their hashes are
//! sent to the cluster.

use std::io::ErrorKind;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Subcommand;
use highwater_client::{BuildError, Client};
use highwater_common::secrets::{SecretError, StagedSecret, TokenSecret};
use highwater_common::sequence::{Scope, Scopes, TokenLimits, TokenName};
use highwater_common::wire::{PutTokenBody, TokenBody, TokensBody};
use highwater_server::table::TokenHash;
use serde::Serialize;
use serde_json::json;

use super::args::{Connect, block_on, parse_duration};
use super::error::{CliError, Exit};
use super::output::{Output, Table, format_duration, or_dash};

const EXAMPLES: &str = "\
Examples:
  highwater token create worker-7 --scope 'lease:photos*' --out worker-7.token
  HIGHWATER_TOKEN_FILE=worker-7.token highwater lease photos
  highwater token rotate worker-7 --out worker-7.token
  highwater token revoke worker-7

Each needs an admin's token itself. The first is in the file that the nodes were
started with: HIGHWATER_TOKEN_FILE=admin.token highwater token list";
const GENERATE_EXAMPLES: &str = "\
Examples:
  highwater token generate --out admin.token
  highwater serve --admin-token-file admin.token

Give the same file to all nodes.";
const CREATE_EXAMPLES: &str = "\
Examples:
  highwater token create worker-7 --scope 'lease:photos*' --out worker-7.token
  highwater token create grafana --scope read --expires-in 90d
  highwater token create alice --scope admin
  highwater token create web --scope lease:visits --ids-per-second 1000

Scopes: read (everything but backups and tokens), lease:NAME, lease:PREFIX* and
admin. The secret is shown once, on standard output, and kept nowhere else.";
const LIST_EXAMPLES: &str = "\
Examples:
  highwater token list
  highwater token list --json";
const SHOW_EXAMPLES: &str = "\
Examples:
  highwater token show worker-7";
const ROTATE_EXAMPLES: &str = "\
Examples:
  highwater token rotate worker-7 --out worker-7.token
  highwater token rotate worker-7 --overlap 7d

Both secrets are good until the overlap ends. Who reads a token's file reads it
again when the old one is refused.";
const SEQUENCE_LIMIT_EXAMPLES: &str = "\
Examples:
  highwater token sequence-limit worker-7
  highwater token sequence-limit worker-7 500000

The limit applies to sequences that leases create under --auto-create, and not
to admin tokens. The default is 100000. Setting it requires feature level 3.";
const REVOKE_EXAMPLES: &str = "\
Examples:
  highwater token revoke worker-7

Once this ends, nothing is leased or changed with it any more.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Make the token that nodes are started with, which may do everything; no node is asked
    #[command(after_help = GENERATE_EXAMPLES)]
    Generate {
        /// Where to write it, for you alone; nothing may be there yet
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Make a token, and show its secret once
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateArgs),
    /// Show all tokens, less their secrets
    #[command(after_help = LIST_EXAMPLES)]
    List {
        #[command(flatten)]
        connect: Connect,
    },
    /// Show one token, less its secret
    #[command(after_help = SHOW_EXAMPLES)]
    Show {
        /// Which
        name: TokenName,
        #[command(flatten)]
        connect: Connect,
    },
    /// Give a token another secret; the old one is good for a while
    #[command(after_help = ROTATE_EXAMPLES)]
    Rotate {
        /// Which
        name: TokenName,
        /// For how long the old secret is good as well
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
        overlap: Duration,
        #[command(flatten)]
        secret: SecretArgs,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show or set how many sequences a token may create
    #[command(after_help = SEQUENCE_LIMIT_EXAMPLES)]
    SequenceLimit {
        /// The token
        name: TokenName,
        /// The new limit
        limit: Option<u64>,
        #[command(flatten)]
        connect: Connect,
    },
    /// End a token, everywhere and at once
    #[command(after_help = REVOKE_EXAMPLES)]
    Revoke {
        /// Which
        name: TokenName,
        #[command(flatten)]
        connect: Connect,
    },
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    /// How it is called, for whoever looks after tokens
    #[arg(required_unless_present = "named")]
    name: Option<TokenName>,
    /// The same
    #[arg(
        long = "name",
        value_name = "NAME",
        hide = true,
        conflicts_with = "name"
    )]
    named: Option<TokenName>,
    /// What it is good for; may be given several times
    #[arg(long = "scope", value_name = "SCOPE", required = true)]
    scopes: Vec<Scope>,
    /// Requests that each node serves in a second
    #[arg(long, value_name = "N")]
    requests_per_second: Option<NonZeroU32>,
    /// Values that each node leases in a second, a minute's worth at once
    #[arg(long, value_name = "N")]
    ids_per_second: Option<NonZeroU64>,
    /// Values of one lease
    #[arg(long, value_name = "N")]
    lease_max: Option<NonZeroU32>,
    /// Connections to each node at once
    #[arg(long, value_name = "N")]
    connections: Option<NonZeroU32>,
    #[command(flatten)]
    secret: SecretArgs,
    #[command(flatten)]
    connect: Connect,
}

/// What becomes of a new secret.
#[derive(Debug, clap::Args)]
struct SecretArgs {
    /// When the secret ends, from now; unless given, a new token's never does, and another one's after as long as the one before
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    expires_in: Option<Duration>,
    /// Write the secret into this file, for you alone, and not to standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The JSON output for a created or rotated token.
#[derive(Debug, Serialize)]
struct IssuedToken<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(flatten)]
    body: TokenBody,
}

pub(super) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    match args.verb {
        TokenCommand::Generate { out } => {
            let draft = StagedSecret::write(&out, TokenSecret::generate().reveal());
            let placed = draft.and_then(StagedSecret::install);
            placed.map_err(BuildError::Token)?;
            let text = format_args!("an admin's token is in {}", display_path(&out));
            output.data(text, &json!({"file": out}))?;
        }
        TokenCommand::Create(args) => create(args, output)?,
        TokenCommand::List { connect } => {
            let client = connect.client()?;
            let tokens = block_on(async { client.tokens().list().await })??;
            output.data(table(&tokens), &TokensBody { tokens })?;
        }
        TokenCommand::Show { name, connect } => {
            let client = connect.client()?;
            let token = block_on(async { client.tokens().get(&name).await })??;
            output.data(table(std::slice::from_ref(&token)), &token)?;
        }
        TokenCommand::Rotate {
            name,
            overlap,
            secret,
            connect,
        } => {
            let request = PutTokenBody {
                hash: String::new(),
                scopes: None,
                limits: None,
                expires_in_seconds: None,
                overlap_seconds: Some(overlap.as_secs()),
            };
            issue_secret(&connect.client()?, (&name, request), &secret, output)?;
        }
        TokenCommand::SequenceLimit {
            name,
            limit,
            connect,
        } => {
            let share = block_on(connect.client()?.sequence_limit(&name, limit))??;
            let (created, limit) = (share.created, share.limit);
            output.data(
                format_args!("{name} has created {created} of at most {limit} sequences"),
                &share,
            )?;
        }
        TokenCommand::Revoke { name, connect } => {
            let client = connect.client()?;
            let revoked = block_on(async { client.tokens().revoke(&name).await })??;
            output.data(format_args!("{name} is revoked"), &revoked)?;
            warn_unconfirmed(&revoked.unconfirmed, output);
        }
    }
    Ok(Exit::Ok)
}

fn create(args: CreateArgs, output: &Output) -> Result<(), CliError> {
    let Some(name) = args.name.or(args.named) else {
        return Err(CliError::usage("the token has no name: give one"));
    };
    let scopes = Scopes::try_from(args.scopes);
    let scopes = scopes.map_err(|error| CliError::usage(&error.to_string()))?;
    if let Some(path) = args.secret.out.as_ref().filter(|path| path.exists()) {
        let source = ErrorKind::AlreadyExists.into();
        let path = path.clone();
        return Err(BuildError::Token(SecretError::Unwritable { path, source }).into());
    }
    let request = PutTokenBody {
        hash: String::new(),
        scopes: Some(scopes),
        limits: Some(TokenLimits {
            requests_per_second: args.requests_per_second,
            ids_per_second: args.ids_per_second,
            lease_max: args.lease_max,
            connections: args.connections,
        }),
        expires_in_seconds: None,
        overlap_seconds: None,
    };
    issue_secret(
        &args.connect.client()?,
        (&name, request),
        &args.secret,
        output,
    )
}

/// Generates a secret, registers its hash with the cluster, and prints the secret or writes it to a
/// file.
fn issue_secret(
    client: &Client,
    (name, request): (&TokenName, PutTokenBody),
    args: &SecretArgs,
    output: &Output,
) -> Result<(), CliError> {
    let secret = TokenSecret::generate();
    // Write the file first. A secret that is registered but cannot be saved would be lost.
    let draft = args
        .out
        .as_deref()
        .map(|path| StagedSecret::write(path, secret.reveal()));
    let draft = draft.transpose().map_err(BuildError::Token)?;
    let request = PutTokenBody {
        hash: blake3::Hash::from_bytes(TokenHash::of(secret.reveal()).0).to_string(),
        expires_in_seconds: args.expires_in.map(|time| time.as_secs()),
        ..request
    };
    let body = block_on(async { client.tokens().put(name, &request).await })??;
    let (scopes, unconfirmed) = (body.scopes.clone(), body.unconfirmed.clone());
    match (draft, &args.out) {
        (Some(draft), Some(path)) => {
            draft.replace().map_err(BuildError::Token)?;
            let text = format_args!("{name} ({scopes}) is in {}", display_path(path));
            output.data(text, &IssuedToken { token: None, body })?;
        }
        _ => {
            let token = Some(secret.reveal());
            output.data(secret.reveal(), &IssuedToken { token, body })?;
            output.note(format_args!(
                "{name} ({scopes}): this secret is not shown again, so keep it where nobody else can read it"
            ));
        }
    }
    warn_unconfirmed(&unconfirmed, output);
    Ok(())
}

fn display_path(path: &Path) -> String {
    path.display().to_string()
}

/// Warns about nodes that have not confirmed the change.
fn warn_unconfirmed(unconfirmed: &[u64], output: &Output) {
    for node in unconfirmed {
        output.note(format_args!(
            "node {node} does not answer: until it is back in touch it may show its own state to who could read it before"
        ));
    }
}

fn table(tokens: &[TokenBody]) -> Table {
    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |now| now.as_secs());
    let head = Table::new().row(["NAME", "SCOPES", "EXPIRES", "LAST USED"]);
    tokens.iter().fold(head, |table, token| {
        let expires = token.expires_at.map(|at| match at.checked_sub(now) {
            Some(left) if 0 < left => format!("in {}", format_duration(left)),
            _ => "expired".to_owned(),
        });
        let used = token
            .last_used_at
            .map(|at| format!("{} ago", format_duration(now.saturating_sub(at))));
        table.row([
            token.name.to_string(),
            token.scopes.to_string(),
            or_dash(expires),
            or_dash(used),
        ])
    })
}
