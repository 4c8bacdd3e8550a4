//! `highwater token`: manages API tokens. Secrets are generated or read locally, and only their
//! hashes are sent to the cluster.

mod dated_token;
mod declared_secret;
mod new_secret;
mod old_secret;
mod secret_role;

use std::io::ErrorKind;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use highwater_client::{BuildError, ChangeStatus, Client};
use highwater_common::clock::unix_ms;
use highwater_common::secrets::{SecretError, StagedSecret, TokenSecret};
use highwater_common::sequence::{Scope, Scopes, TokenLimits, TokenName};
use highwater_common::shell::quote;
use highwater_common::wire::{PutTokenBody, TokenBody, TokensBody};
use highwater_server::table::TokenHash;
use serde_json::json;
use tokio::time::Instant;

use self::dated_token::DatedToken;
use self::declared_secret::{DeclaredSecret, OtherSecret};
use self::new_secret::NewSecret;
use self::old_secret::OldSecret;
use crate::cli::args::{Connect, block_on, parse_duration};
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::{CliError, Exit};
use crate::cli::humanize::short_duration;
use crate::cli::output::{Output, Table, or_dash};

const UNKNOWN_OUTCOME_RUNBOOK: &str = "docs/operate/security.md#after-an-unknown-outcome";

/// The overlap of a rotation without `--overlap`, whose help repeats the value.
const DEFAULT_OVERLAP: Duration = Duration::from_secs(60 * 60);

const EXAMPLES: &str = "\
Examples:
  highwater token create worker-7 --scope 'lease:photos*' --out worker-7.token
  HIGHWATER_TOKEN_FILE=worker-7.token highwater lease photos
  highwater token rotate worker-7 --out worker-7.token
  highwater token revoke worker-7

Managing tokens requires an admin token. Start with the one in the nodes'
--admin-token-file: HIGHWATER_TOKEN_FILE=admin.token highwater token list";
const GENERATE_EXAMPLES: &str = "\
Examples:
  highwater token generate --out admin.token
  highwater init                   once, before a new cluster's first start
  highwater serve --admin-token-file admin.token

Use the same file on all nodes. A generated secret also works as the
--secret-file of highwater token create and highwater token rotate.";
const CREATE_EXAMPLES: &str = "\
Examples:
  highwater token create worker-7 --scope 'lease:photos*' --out worker-7.token
  highwater token create grafana --scope read --expires-in 90d
  highwater token create nightly --scope backup
  highwater token create operator --scope admin
  highwater token create web --scope lease:visits --ids-per-second 1000
  highwater token create api --scope read --secret-file api.token --replace

Scopes: read (everything except backups and tokens), lease:NAME, lease:PREFIX*,
backup and admin. The secret goes to standard output or --out. The cluster
stores only its hash, so the secret cannot be shown again.

With --secret-file, a repeat changes nothing and exits with 0. The exit code is
4, and nothing changes, if the token has other scopes or limits, the secret has
another lifetime, or the previous secret would outlast --overlap. Another secret
also gives 4, unless you add --replace. If the token has a lifetime, --replace
needs --expires-in.";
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
  highwater token rotate api --secret-file api.token

Both secrets are valid during the overlap. A client that uses a token file
reloads it when the old secret is rejected. A token keeps only one old secret,
so a second rotation during an overlap needs --force.

If the outcome is unknown (exit code 7), the new secret may be in force. The
command then prints it, or keeps it in a new file next to the --out file.
With --secret-file, repeat the command instead. A repeat changes nothing, and
exits with 4 if the secret's lifetime differs from --expires-in, or the previous
secret would outlast --overlap.";
const SEQUENCE_LIMIT_EXAMPLES: &str = "\
Examples:
  highwater token sequence-limit worker-7
  highwater token sequence-limit worker-7 500000

The limit applies to sequences that leases create under --auto-create, and not
to admin tokens. The default is 100000.";
const REVOKE_EXAMPLES: &str = "\
Examples:
  highwater token revoke worker-7

After the command returns, the token cannot lease ids or change anything. If
the token does not exist, as in a repeat, the exit code is 3.

The cluster forgets a revoked secret, so --secret-file can register it again. If
such a secret has leaked, rotate the token with --overlap 0s --force instead.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    verb: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Generate a secret, such as the first admin token, without contacting a node
    #[command(after_help = GENERATE_EXAMPLES)]
    Generate {
        /// File to create, readable only by its owner; it must not exist
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Create a token and print its secret once
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateArgs),
    /// List all tokens, without their secrets
    #[command(visible_alias = "ls", after_help = LIST_EXAMPLES)]
    List {
        #[command(flatten)]
        connect: Connect,
    },
    /// Show one token, without its secret
    #[command(visible_alias = "get", after_help = SHOW_EXAMPLES)]
    Show {
        /// Token name
        name: TokenName,
        #[command(flatten)]
        connect: Connect,
    },
    /// Replace a token's secret, keeping the old one valid for an overlap period
    #[command(after_help = ROTATE_EXAMPLES)]
    Rotate(RotateArgs),
    /// Show or set how many sequences a token may create
    #[command(after_help = SEQUENCE_LIMIT_EXAMPLES)]
    SequenceLimit {
        /// Token name
        name: TokenName,
        /// New limit; omit it to show the current one
        limit: Option<u64>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Revoke a token immediately on all nodes
    #[command(after_help = REVOKE_EXAMPLES)]
    Revoke {
        /// Token name
        name: TokenName,
        #[command(flatten)]
        connect: Connect,
    },
}

#[derive(Debug, clap::Args)]
// clap drops a requirement that conflicts with a given flag, so the conflict is repeated.
#[command(mut_group("RotationArgs", |group| group.requires("replace").conflicts_with("out")))]
struct CreateArgs {
    /// Token name
    name: TokenName,
    /// Scope to grant; repeat the flag for several scopes
    #[arg(long = "scope", value_name = "SCOPE", required = true)]
    scopes: Vec<Scope>,
    /// Maximum requests per second on each node
    #[arg(long, value_name = "N")]
    requests_per_second: Option<NonZeroU32>,
    /// Maximum ids per second on each node, with bursts of up to one minute's worth
    #[arg(long, value_name = "N")]
    ids_per_second: Option<NonZeroU64>,
    /// Maximum ids per lease
    #[arg(long, value_name = "N")]
    lease_max: Option<NonZeroU32>,
    /// Maximum concurrent connections to each node
    #[arg(long, value_name = "N")]
    connections: Option<NonZeroU32>,
    #[command(flatten)]
    secret: SecretArgs,
    /// Rotate the token to the secret in --secret-file if it exists with the same scopes and
    /// limits, but another secret
    #[arg(long, requires = "secret_file", conflicts_with = "out")]
    replace: bool,
    #[command(flatten)]
    rotation: RotationArgs,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, clap::Args)]
struct RotateArgs {
    /// Token name
    name: TokenName,
    #[command(flatten)]
    rotation: RotationArgs,
    #[command(flatten)]
    secret: SecretArgs,
    #[command(flatten)]
    connect: Connect,
}

/// The treatment of the secrets that a rotation replaces.
#[derive(Debug, clap::Args)]
struct RotationArgs {
    /// Time for which the old secret stays valid [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    overlap: Option<Duration>,
    /// Rotate even during an earlier overlap, which revokes the oldest secret immediately
    #[arg(long)]
    force: bool,
}

/// The lifetime of a new secret, and its source or destination.
#[derive(Debug, clap::Args)]
struct SecretArgs {
    /// Lifetime of the secret [default: unlimited for a new token, the previous lifetime for a
    /// rotation]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    expires_in: Option<Duration>,
    /// Write the secret to this file, readable only by its owner, instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Register the secret in this file instead of generating one; must be readable only by its
    /// owner
    #[arg(long, value_name = "FILE", conflicts_with = "out")]
    secret_file: Option<PathBuf>,
}

impl SecretArgs {
    fn expires_in_seconds(&self) -> Option<u64> {
        self.expires_in.map(|time| time.as_secs())
    }
}

impl RotationArgs {
    fn overlap_seconds(&self) -> u64 {
        self.overlap.unwrap_or(DEFAULT_OVERLAP).as_secs()
    }

    /// Returns the request for a rotation, without the new secret's hash.
    fn request(&self, secret: &SecretArgs) -> PutTokenBody {
        PutTokenBody {
            hash: String::new(),
            scopes: None,
            limits: None,
            expires_in_seconds: secret.expires_in_seconds(),
            overlap_seconds: Some(self.overlap_seconds()),
        }
    }
}

pub(in crate::cli) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    match args.verb {
        TokenCommand::Generate { out } => {
            let draft = StagedSecret::write(&out, TokenSecret::generate().reveal());
            let placed = draft.and_then(StagedSecret::install);
            placed.map_err(BuildError::Token)?;
            let text = format_args!("secret written to {}", out.display());
            output.data(text, &json!({"file": out}))?;
        }
        TokenCommand::Create(args) => create(args, output)?,
        TokenCommand::List { connect } => {
            let tokens = connect.read(output, |client| {
                Ok(block_on(async { client.tokens().list().await })??)
            })?;
            output.data(table(&tokens), &TokensBody { tokens })?;
        }
        TokenCommand::Show { name, connect } => {
            let token = connect.read(output, |client| {
                Ok(block_on(async { client.tokens().get(&name).await })??)
            })?;
            let token = without_hashes(token);
            output.data(table(std::slice::from_ref(&token)), &token)?;
        }
        TokenCommand::Rotate(args) => rotate(&args, output)?,
        TokenCommand::SequenceLimit {
            name,
            limit,
            connect,
        } => {
            let send = |client: &Client| Ok(block_on(client.sequence_limit(&name, limit))??);
            let share = match limit {
                None => connect.read(output, send)?,
                Some(_) => send(&connect.client()?)?,
            };
            let created = share.created;
            let limit = share.limit;
            output.data(
                format_args!("{name} has created {created} of at most {limit} sequences"),
                &share,
            )?;
        }
        TokenCommand::Revoke { name, connect } => {
            let client = connect.client()?;
            let revoked = block_on(async { client.tokens().revoke(&name).await })??;
            // The cluster rejects the revocation of a token that does not exist.
            let status = ChangeStatus::Made;
            output.with_changed(format_args!("{name} is revoked"), &revoked, status)?;
            warn_unconfirmed(&revoked.unconfirmed, output);
        }
    }
    Ok(Exit::Ok)
}

fn create(args: CreateArgs, output: &Output) -> Result<(), CliError> {
    let name = args.name;
    let scopes = Scopes::new(args.scopes);
    let scopes = scopes.map_err(|error| CliError::usage(&error.to_string()))?;
    if let Some(path) = args.secret.out.as_ref().filter(|path| path.exists()) {
        let reason = "the file already exists; choose another name for --out";
        let source = std::io::Error::new(ErrorKind::AlreadyExists, reason);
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
        expires_in_seconds: args.secret.expires_in_seconds(),
        overlap_seconds: None,
    };
    if let Some(path) = &args.secret.secret_file {
        let other_secret = if args.replace {
            OtherSecret::Replace
        } else {
            OtherSecret::Reject
        };
        let declared =
            DeclaredSecret::read(path, &name, &args.secret, &args.rotation, &args.connect)?;
        return declared.create(request, other_secret, output);
    }
    let client = args.connect.client()?;
    let new_secret = NewSecret::generate(&args.secret, &args.connect)?;
    new_secret.issue(&client, Instant::now(), &name, request, output)
}

fn rotate(args: &RotateArgs, output: &Output) -> Result<(), CliError> {
    let RotateArgs {
        name,
        rotation,
        secret,
        connect,
    } = args;
    if let Some(path) = &secret.secret_file {
        return DeclaredSecret::read(path, name, secret, rotation, connect)?.rotate(output);
    }
    let client = connect.client()?;
    let new_secret = NewSecret::generate(secret, connect)?;
    let old_secret = OldSecret::read(name, secret.out.as_deref())?;
    let began = Instant::now();
    if !rotation.force || old_secret.is_some() {
        let token = block_on(DatedToken::read(&client, name))??;
        // Check the file first, so that a command for the wrong cluster gets no advice to force it.
        if let Some(old_secret) = old_secret {
            old_secret.check(&client, &token.body, began)?;
        }
        if !rotation.force {
            reject_overlap(&token)?;
        }
    }
    new_secret.issue(&client, began, name, rotation.request(secret), output)
}

/// Fails if the token's previous secret is still valid. Clients may still use that secret, and a
/// rotation would revoke it.
fn reject_overlap(token: &DatedToken) -> Result<(), CliError> {
    let name = &token.body.name;
    let Some(left) = token.overlap_left() else {
        return Ok(());
    };
    let diagnostic = Diagnostic::new(format_args!("{name} was not rotated"))
        .because(format_args!(
            "the overlap of an earlier rotation has {} left, and this rotation would revoke the \
             oldest secret immediately",
            short_duration(left)
        ))
        .hint(format_args!(
            "wait for the overlap to end, or add --force if no client needs the oldest secret; if \
             the outcome of the earlier rotation was unknown, see {UNKNOWN_OUTCOME_RUNBOOK}"
        ));
    Err(CliError::Input {
        code: "undecided",
        diagnostic,
    })
}

/// Returns a command that rotates the token with `options`, and writes its secret to a new file.
fn rotation_command(name: &TokenName, options: &str, connect: &Connect) -> String {
    let file = quote(&format!("{name}.new.token"));
    let connection = connect.arguments();
    format!("highwater token rotate {name} {options} --out {file}{connection}")
}

/// Warns about nodes that have not confirmed the change.
fn warn_unconfirmed(unconfirmed: &[u64], output: &Output) {
    for node in unconfirmed {
        output.note(format_args!(
            "node {node} has not confirmed the change: until it reconnects, it may accept the old secret for reads of its local state"
        ));
    }
}

fn hash(secret: &TokenSecret) -> String {
    blake3::Hash::from_bytes(TokenHash::of(secret.reveal()).0).to_string()
}

/// Removes the hashes from a token that is printed. Output ends up in logs, and a weak secret from
/// the HTTP API can be guessed from its hash.
fn without_hashes(token: TokenBody) -> TokenBody {
    TokenBody {
        hash: None,
        former_hash: None,
        ..token
    }
}

/// Returns this machine's time in Unix seconds.
fn local_time() -> u64 {
    unix_ms() / 1_000
}

/// Returns the seconds from `now` until a Unix time, or `None` if that time has come.
fn seconds_until(at: u64, now: u64) -> Option<u64> {
    at.checked_sub(now).filter(|left| *left > 0)
}

fn table(tokens: &[TokenBody]) -> Table {
    let now = local_time();
    let head = Table::new().row(["NAME", "SCOPES", "EXPIRES", "LAST USED", "OVERLAP"]);
    tokens.iter().fold(head, |table, token| {
        let expires = token.expires_at.map(|at| match seconds_until(at, now) {
            Some(left) => format!("in {}", short_duration(left)),
            None => "expired".to_owned(),
        });
        let used = token
            .last_used_at
            .map(|at| format!("{} ago", short_duration(now.saturating_sub(at))));
        let overlap = token
            .former_expires_at
            .and_then(|at| seconds_until(at, now));
        let overlap = overlap.map(|left| format!("ends in {}", short_duration(left)));
        table.row([
            token.name.to_string(),
            token.scopes.to_string(),
            or_dash(expires),
            or_dash(used),
            or_dash(overlap),
        ])
    })
}
