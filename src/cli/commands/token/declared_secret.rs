//! `--secret-file`: registers a secret that the operator already has.
//!
//! A deployment tool repeats its commands. A repeat changes nothing, and succeeds only if the token
//! is as the command declares it.

use std::path::Path;

use highwater_client::Client;
use highwater_common::secrets::{self, SecretError, TokenSecret};
use highwater_common::sequence::{Scopes, TokenLimits, TokenName};
use highwater_common::wire::{ProblemCode, PutTokenBody, TokenBody};
use serde::Serialize;
use tokio::time::Instant;

use super::secret_role::SecretRole;
use super::{
    RotateArgs, hash, overlap_left, reject_overlap, seconds_until, warn_unconfirmed, without_hashes,
};
use crate::cli::args::block_on;
use crate::cli::diagnostic::{Diagnostic, one_line};
use crate::cli::error::CliError;
use crate::cli::humanize::short_duration;
use crate::cli::output::Output;

const NEW_SECRET: &str = "generate a new secret with `highwater token generate --out FILE`";

/// The JSON output for a declared token.
#[derive(Debug, Serialize)]
struct DeclaredToken {
    changed: bool,
    #[serde(flatten)]
    body: TokenBody,
}

/// The secret from `--secret-file`, and the token that should have it.
pub(super) struct DeclaredSecret<'a> {
    secret: TokenSecret,
    name: &'a TokenName,
    client: &'a Client,
    /// The start of the command's timeout, which covers all its requests.
    began: Instant,
}

impl<'a> DeclaredSecret<'a> {
    /// Reads the secret. Only the generated format is accepted, because a backup reveals the hash,
    /// from which a weak secret can be guessed.
    pub(super) fn read(
        path: &Path,
        name: &'a TokenName,
        client: &'a Client,
    ) -> Result<Self, CliError> {
        Ok(Self {
            secret: secrets::read_token(path).map_err(|error| unusable_file(&error))?,
            name,
            client,
            began: Instant::now(),
        })
    }

    /// Creates the token as in `request`, unless it exists with this secret.
    pub(super) fn create(&self, request: PutTokenBody, output: &Output) -> Result<(), CliError> {
        let token = match block_on(self.client.tokens().get(self.name))? {
            Ok(token) => token,
            Err(error)
                if error.problem().and_then(ProblemCode::of) == Some(ProblemCode::UnknownToken) =>
            {
                return self.register(request, "created", output);
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(scopes) = &request.scopes {
            self.check_permissions(&token, scopes, request.limits.unwrap_or_default())?;
        }
        if !self.is_current(&token)? {
            return Err(self.conflict(
                "it exists with another secret",
                "use another name, or replace its secret with `highwater token rotate` and the \
                 same --secret-file",
            ));
        }
        self.check_lifetime(&token, request.expires_in_seconds)?;
        self.report_repeat(token, output)
    }

    /// Rotates the token as in `request`, unless it already has this secret.
    pub(super) fn rotate(
        &self,
        args: &RotateArgs,
        request: PutTokenBody,
        output: &Output,
    ) -> Result<(), CliError> {
        let token = block_on(self.client.tokens().get(self.name))??;
        if self.is_current(&token)? {
            // Without --expires-in, a rotation keeps any lifetime.
            if request.expires_in_seconds.is_some() {
                self.check_lifetime(&token, request.expires_in_seconds)?;
            }
            return self.report_repeat(token, output);
        }
        if !args.force {
            reject_overlap(&token)?;
        }
        self.register(request, "rotated", output)
    }

    /// Returns whether this is the token's current secret. Fails if it is the previous one, which
    /// cannot become current again.
    fn is_current(&self, token: &TokenBody) -> Result<bool, CliError> {
        match block_on(SecretRole::of(&self.secret, token, self.client, self.began))?? {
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
        const FIX: &str = "scopes and limits cannot be changed, so create a token with another \
                           name and secret; `highwater token list --json` shows the current ones";
        let includes =
            |all: &Scopes, some: &Scopes| some.iter().all(|scope| all.iter().any(|it| it == scope));
        if !includes(&token.scopes, scopes) || !includes(scopes, &token.scopes) {
            let why = format!("it exists with other scopes ({})", token.scopes);
            return Err(self.conflict(&why, FIX));
        }
        if token.limits != limits {
            return Err(self.conflict("it exists with other limits", FIX));
        }
        Ok(())
    }

    /// Fails if the current secret is known to have another lifetime than `seconds`.
    fn check_lifetime(&self, token: &TokenBody, seconds: Option<u64>) -> Result<(), CliError> {
        // The cluster does not report when the lifetime of a rotated secret began.
        if token.expires_at.is_some() && token.former_expires_at.is_some() {
            return Ok(());
        }
        let lifetime = token
            .expires_at
            .map(|at| at.saturating_sub(token.created_at));
        if lifetime == seconds {
            return Ok(());
        }
        let lifetime = lifetime.map_or_else(|| "unlimited".to_owned(), short_duration);
        Err(self.conflict(
            &format!("its secret has another lifetime ({lifetime})"),
            &format!("to change the lifetime, {NEW_SECRET}, and rotate the token to it"),
        ))
    }

    /// Reports a token that already has this secret. Fails if the secret has expired.
    fn report_repeat(&self, token: TokenBody, output: &Output) -> Result<(), CliError> {
        if token
            .expires_at
            .is_some_and(|at| seconds_until(at).is_none())
        {
            let fix = format!("{NEW_SECRET}, and rotate the token to it");
            return Err(self.conflict("the secret in --secret-file has expired", &fix));
        }
        let overlap = overlap_left(&token);
        let text = format!(
            "{} ({}) has this secret (unchanged)",
            token.name, token.scopes
        );
        let body = without_hashes(token);
        output.data(
            text,
            &DeclaredToken {
                changed: false,
                body,
            },
        )?;
        if let Some(left) = overlap {
            let left = short_duration(left);
            output.note(format_args!("the previous secret stays valid for {left}"));
        }
        Ok(())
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
            return Err(self.conflict(why, NEW_SECRET));
        }
        let request = PutTokenBody {
            hash: hash(&self.secret),
            ..request
        };
        let body = block_on(tokens.put_since(self.began, self.name, &request))??;
        warn_unconfirmed(&body.unconfirmed, output);
        let text = format!("{} ({}) {change}", body.name, body.scopes);
        output.data(
            text,
            &DeclaredToken {
                changed: true,
                body,
            },
        )
    }

    fn conflict(&self, why: &str, fix: &str) -> CliError {
        let what = Diagnostic::new(format_args!("cannot register the secret for {}", self.name));
        CliError::TokenConflict {
            diagnostic: what.because(why).hint(fix),
        }
    }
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
