//! `--secret-file`: registers a secret that the operator already has.
//!
//! A deployment tool repeats its commands. A repeat changes nothing, and succeeds only if the token
//! is as the command declares it. Every comparison precedes the only request that changes the
//! token, so a rejected command changes nothing.

use std::path::Path;
use std::thread;
use std::time::Duration;

use highwater_client::{ChangeStatus, Client};
use highwater_common::secrets::{self, SecretError, TokenSecret};
use highwater_common::sequence::{Scopes, TokenLimits, TokenName};
use highwater_common::wire::{ProblemCode, PutTokenBody, TokenBody};
use tokio::time::Instant;

use super::dated_token::DatedToken;
use super::secret_role::SecretRole;
use super::{
    RotationArgs, SecretArgs, hash, reject_overlap, rotation_command, warn_unconfirmed,
    without_hashes,
};
use crate::cli::args::{Connect, block_on};
use crate::cli::diagnostic::{Diagnostic, one_line};
use crate::cli::error::CliError;
use crate::cli::humanize::{exact_duration, short_duration};
use crate::cli::output::Output;

/// The seconds by which a secret may outlast `--overlap` or `--expires-in` in a repeat, because the
/// repeat can reach a node whose clock is behind. The command waits for that long, and fails if the
/// excess is larger. Test: `repeat_waits_out_a_small_excess_and_rejects_a_larger_one`.
const EXCESS_SECONDS_MAX: u64 = 10;

/// What `token create` does if the token differs only in its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherSecret {
    Reject,
    Replace,
}

/// The secret from `--secret-file`, and the token that should have it.
pub(super) struct DeclaredSecret<'a> {
    secret: TokenSecret,
    name: &'a TokenName,
    args: &'a SecretArgs,
    rotation: &'a RotationArgs,
    connect: &'a Connect,
    client: Client,
    /// The start of the command's timeout, which covers all its requests.
    began: Instant,
}

impl<'a> DeclaredSecret<'a> {
    /// Reads the secret. Only the generated format is accepted, because a backup reveals the hash,
    /// from which a weak secret can be guessed.
    pub(super) fn read(
        path: &Path,
        name: &'a TokenName,
        args: &'a SecretArgs,
        rotation: &'a RotationArgs,
        connect: &'a Connect,
    ) -> Result<Self, CliError> {
        Ok(Self {
            client: connect.client()?,
            secret: secrets::read_token(path).map_err(|error| unusable_file(&error))?,
            name,
            args,
            rotation,
            connect,
            began: Instant::now(),
        })
    }

    /// Creates the token as in `request`, unless it exists.
    pub(super) fn create(
        &self,
        request: PutTokenBody,
        other_secret: OtherSecret,
        output: &Output,
    ) -> Result<(), CliError> {
        let token = match block_on(DatedToken::read(&self.client, self.name))? {
            Ok(token) => token,
            Err(error)
                if error.problem().and_then(ProblemCode::of) == Some(ProblemCode::UnknownToken) =>
            {
                return self.register(request, "created", output);
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(scopes) = &request.scopes {
            self.check_permissions(&token.body, scopes, request.limits.unwrap_or_default())?;
        }
        if self.is_current(&token.body)? {
            self.check_lifetime(&token)?;
            return self.repeat(token, output);
        }
        match other_secret {
            // The new secret would keep the lifetime, and a repeat would reject it for that.
            OtherSecret::Replace
                if self.args.expires_in.is_none() && token.body.expires_at.is_some() =>
            {
                Err(self.conflict("it has a lifetime", &omitted_lifetime_advice(&token)))
            }
            OtherSecret::Replace => self.replace(&token, output),
            OtherSecret::Reject => Err(self.conflict(
                "it exists with another secret",
                "use another name, or add --replace to rotate the token to this secret",
            )),
        }
    }

    /// Rotates the token, unless it already has this secret.
    pub(super) fn rotate(&self, output: &Output) -> Result<(), CliError> {
        let token = block_on(DatedToken::read(&self.client, self.name))??;
        if !self.is_current(&token.body)? {
            return self.replace(&token, output);
        }
        // Without --expires-in, a rotation keeps any lifetime.
        if self.args.expires_in.is_some() {
            self.check_lifetime(&token)?;
        }
        self.repeat(token, output)
    }

    /// Rotates a token that has another secret.
    fn replace(&self, token: &DatedToken, output: &Output) -> Result<(), CliError> {
        if !self.rotation.force {
            reject_overlap(token)?;
        }
        self.register(self.rotation.request(self.args), "rotated", output)
    }

    /// Returns whether this is the token's current secret. Fails if it is the previous one, which
    /// cannot become current again.
    fn is_current(&self, token: &TokenBody) -> Result<bool, CliError> {
        match block_on(SecretRole::of(
            &self.secret,
            token,
            &self.client,
            self.began,
        ))?? {
            SecretRole::Current => Ok(true),
            SecretRole::Unrelated => Ok(false),
            SecretRole::Previous => Err(self.conflict(
                "a rotation has replaced the secret in --secret-file",
                "set --secret-file to the token's current secret",
            )),
        }
    }

    /// Fails if the token has other scopes or limits. The order of the scopes does not matter.
    fn check_permissions(
        &self,
        token: &TokenBody,
        scopes: &Scopes,
        limits: TokenLimits,
    ) -> Result<(), CliError> {
        let name = self.name;
        let connection = self.connect.arguments();
        let fix = format!(
            "scopes and limits cannot be changed, and `highwater token show {name} \
             --json{connection}` shows the current ones; create a token with another name and \
             secret, and deploy it; the old token stays valid until you then run `highwater token \
             revoke {name}{connection}`"
        );
        let includes =
            |all: &Scopes, some: &Scopes| some.iter().all(|scope| all.iter().any(|it| it == scope));
        if !includes(&token.scopes, scopes) || !includes(scopes, &token.scopes) {
            let why = format!("it exists with other scopes ({})", token.scopes);
            return Err(self.conflict(&why, &fix));
        }
        if token.limits != limits {
            return Err(self.conflict("it exists with other limits", &fix));
        }
        Ok(())
    }

    /// Fails if the current secret is known to have another lifetime than `--expires-in`.
    fn check_lifetime(&self, token: &DatedToken) -> Result<(), CliError> {
        let lifetime = token.known_lifetime();
        if lifetime.is_none() && token.body.expires_at.is_some() {
            return Ok(());
        }
        if lifetime == self.args.expires_in_seconds() {
            return Ok(());
        }
        let lifetime = lifetime.map_or_else(|| "unlimited".to_owned(), exact_duration);
        let fix = match self.args.expires_in {
            Some(_) => self.rotation_advice(token),
            None => omitted_lifetime_advice(token),
        };
        Err(self.conflict(
            &format!("its secret has another lifetime ({lifetime})"),
            &fix,
        ))
    }

    /// Reports a token that already has this secret, once no secret outlasts the command's times.
    /// Fails if the secret has expired.
    fn repeat(&self, mut token: DatedToken, output: &Output) -> Result<(), CliError> {
        if token.lifetime_left() == Some(0) {
            let why = "the secret in --secret-file has expired";
            return Err(self.conflict(why, &self.rotation_advice(&token)));
        }
        let excess = self
            .overlap_excess(&token)?
            .max(self.lifetime_excess(&token)?);
        if excess > 0 {
            // The cluster rounds its times down to seconds.
            thread::sleep(Duration::from_secs(excess + 1));
            token.now += excess + 1;
        }
        let overlap = token.overlap_left();
        let body = without_hashes(token.body);
        let text = format!(
            "{} ({}) has this secret (unchanged)",
            body.name, body.scopes
        );
        output.with_changed(text, &body, ChangeStatus::NotNeeded)?;
        if let Some(left) = overlap {
            let left = short_duration(left);
            output.note(format_args!("the previous secret stays valid for {left}"));
        }
        Ok(())
    }

    /// Returns the seconds by which the previous secret outlasts an explicit `--overlap`. Fails if
    /// they exceed the limit.
    fn overlap_excess(&self, token: &DatedToken) -> Result<u64, CliError> {
        let left = token.overlap_left().unwrap_or(0);
        excess(left, self.rotation.overlap).ok_or_else(|| {
            let left = short_duration(left);
            let why =
                format!("the previous secret stays valid for {left}, which exceeds --overlap");
            let advice = self.rotation_advice(token);
            self.conflict(
                &why,
                &format!("omit --overlap to accept that; otherwise {advice}"),
            )
        })
    }

    /// Returns the seconds by which the current secret outlasts an explicit `--expires-in`. Fails
    /// if they exceed the limit.
    fn lifetime_excess(&self, token: &DatedToken) -> Result<u64, CliError> {
        let left = token.lifetime_left().unwrap_or(u64::MAX);
        excess(left, self.args.expires_in).ok_or_else(|| {
            let left = short_duration(left);
            let why = format!("its secret stays valid for {left}, which exceeds --expires-in");
            self.conflict(&why, &self.rotation_advice(token))
        })
    }

    /// Returns the advice for giving the token the command's times, which only a rotation can set.
    fn rotation_advice(&self, token: &DatedToken) -> String {
        let overlap = exact_duration(self.rotation.overlap_seconds());
        let mut options = format!("--overlap {overlap}");
        if let Some(seconds) = self.args.expires_in_seconds() {
            options.push_str(&format!(" --expires-in {}", exact_duration(seconds)));
        }
        let mut effect = format!("revokes the current secret after {overlap}");
        if token.overlap_left().is_some() {
            options.push_str(" --force");
            effect.push_str(" and the previous one immediately");
        }
        let command = rotation_command(self.name, &options, self.connect);
        format!(
            "run `{command}`, which {effect}; then deploy the new file, and use it as --secret-file"
        )
    }

    /// Sends the secret's hash to the cluster, and reports `change`.
    fn register(
        &self,
        request: PutTokenBody,
        change: &str,
        output: &Output,
    ) -> Result<(), CliError> {
        let tokens = self.client.tokens();
        // A node before release 0.14 would register the secret of its own admin token file, and
        // that secret would keep all permissions.
        if tokens.is_own_secret(&self.secret) {
            let why = "--secret-file holds the same secret as --token-file";
            let fix = "generate a new secret with `highwater token generate --out FILE`";
            return Err(self.conflict(why, fix));
        }
        let request = PutTokenBody {
            hash: hash(&self.secret),
            ..request
        };
        let body = block_on(tokens.put_since(self.began, self.name, &request))??;
        warn_unconfirmed(&body.unconfirmed, output);
        let text = format!("{} ({}) {change}", body.name, body.scopes);
        output.with_changed(text, &body, ChangeStatus::Made)
    }

    fn conflict(&self, why: &str, fix: &str) -> CliError {
        let what = Diagnostic::new(format_args!("cannot register the secret for {}", self.name));
        CliError::TokenConflict {
            diagnostic: what.because(why).hint(fix),
        }
    }
}

/// Returns the fix for a command without `--expires-in` if the token has a lifetime.
fn omitted_lifetime_advice(token: &DatedToken) -> String {
    let lifetime = token.known_lifetime();
    let lifetime = lifetime.map_or_else(|| "TIME".to_owned(), exact_duration);
    format!("add --expires-in {lifetime}, because no rotation removes a lifetime")
}

/// Returns the seconds by which `left` exceeds a declared time, or `None` if they are too many to
/// wait for.
fn excess(left: u64, declared: Option<Duration>) -> Option<u64> {
    let excess = declared.map_or(0, |time| left.saturating_sub(time.as_secs()));
    (excess <= EXCESS_SECONDS_MAX).then_some(excess)
}

fn unusable_file(error: &SecretError) -> CliError {
    let what = Diagnostic::new("cannot use --secret-file");
    let diagnostic = match error {
        // The cause would suggest `token create`.
        SecretError::NoToken { .. } => what.because(error).hint(
            "the file must hold one complete secret from `highwater token generate --out FILE`",
        ),
        SecretError::Unreadable { .. } => what
            .because(one_line(error))
            .hint("set --secret-file to the path of the secret's file"),
        _ => what.because(one_line(error)),
    };
    CliError::Input {
        code: "invalid_token_file",
        diagnostic,
    }
}
