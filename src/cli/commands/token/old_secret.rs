//! Decides whether `token rotate --out` may replace a file, which may hold the only copy of a key
//! or of another token's secret.
//!
//! No response has a token's hash or names its caller, so the command tests the secret in the file.

use std::fs::File;
use std::io;
use std::path::Path;

use highwater_client::Client;
use highwater_common::secrets::TokenSecret;
use highwater_common::trust::{read_bounded, without_bom};
use highwater_common::wire::{ProblemCode, ProblemOutcome, PutTokenBody, TokenBody};
use tokio::time::Instant;

use super::{RotateArgs, hash, seconds_until};
use crate::cli::args::block_on;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;

/// The secret in the file that a rotation would replace.
pub(super) struct OldSecret<'a> {
    secret: TokenSecret,
    path: &'a Path,
    args: &'a RotateArgs,
}

/// The time from which the file may be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replaceable {
    Now,
    /// The secret is the token's previous one if the rotation revokes it, and otherwise another
    /// token's.
    OnceRevoked,
}

/// The access that the cluster grants to a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Rejected,
    Limited,
    Admin,
}

impl<'a> OldSecret<'a> {
    /// Returns the secret in `--out`, or `None` if the file is missing or empty. Fails if the file
    /// has other content. Any mode is accepted, because a leak is a reason to rotate.
    pub(super) fn read(args: &'a RotateArgs) -> Result<Option<Self>, CliError> {
        let Some(path) = args.secret.out.as_deref().filter(|path| path.exists()) else {
            return Ok(None);
        };
        let no_token = || rejection(args, path, "which does not contain a token");
        if !path.is_file() {
            return Err(no_token());
        }
        let unreadable =
            |error: io::Error| rejection(args, path, &format!("which cannot be read: {error}"));
        let bytes = File::open(path)
            .and_then(read_bounded)
            .map_err(unreadable)?;
        let text = String::from_utf8_lossy(without_bom(&bytes));
        if text.trim().is_empty() {
            return Ok(None);
        }
        let secret = text.trim().parse().map_err(|_invalid| no_token())?;
        Ok(Some(Self { secret, path, args }))
    }

    /// Fails if the secret is valid and cannot belong to `token`. `began` is the start of the
    /// command's timeout.
    pub(super) fn check(
        &self,
        client: &Client,
        token: &TokenBody,
        began: Instant,
    ) -> Result<Replaceable, CliError> {
        if self.is_current(client, token, began)? {
            return Ok(Replaceable::Now);
        }
        let access = self.access()?;
        if access == Access::Rejected {
            return Ok(Replaceable::Now);
        }
        let other = || rejection(self.args, self.path, "which holds another token's secret");
        // Only the previous secret remains, which is valid during the overlap.
        if token.former_expires_at.and_then(seconds_until).is_none() {
            return Err(other());
        }
        // All secrets of a token have its scopes.
        if (access == Access::Admin) != token.scopes.administer() {
            return Err(other());
        }
        Ok(Replaceable::OnceRevoked)
    }

    /// Fails if the cluster still accepts the secret.
    pub(super) fn check_revoked(&self) -> Result<(), CliError> {
        if self.access()? == Access::Rejected {
            return Ok(());
        }
        let why = format!("{} holds another token's secret", self.path.display());
        Err(CliError::Input {
            code: "usage",
            diagnostic: Diagnostic::new(why),
        })
    }

    /// Repeats the token's creation, which changes nothing, and succeeds only with the hash of the
    /// current secret.
    fn is_current(
        &self,
        client: &Client,
        token: &TokenBody,
        began: Instant,
    ) -> Result<bool, CliError> {
        let name = &token.name;
        let creation = PutTokenBody {
            hash: hash(&self.secret),
            scopes: Some(token.scopes.clone()),
            limits: Some(token.limits),
            // If the token has just been revoked, the request must not make the secret valid again.
            expires_in_seconds: Some(0),
            overlap_seconds: None,
        };
        let Err(error) = block_on(client.tokens().put_since(began, name, &creation))? else {
            return Ok(true);
        };
        if error.problem().and_then(ProblemCode::of) == Some(ProblemCode::TokenExists) {
            return Ok(false);
        }
        // The exit code of an unknown outcome would mean that the new secret may be in force.
        if error.outcome() == ProblemOutcome::Unknown {
            let why = format!("and the cluster has not confirmed that it belongs to {name}");
            return Err(rejection(self.args, self.path, &why));
        }
        Err(error.into())
    }

    /// Presents the secret in a read that requires the `admin` scope.
    fn access(&self) -> Result<Access, CliError> {
        let client = self.args.connect.client_with_token(self.secret.clone())?;
        let Err(error) = block_on(client.tokens().get(&self.args.name))? else {
            return Ok(Access::Admin);
        };
        match error.problem().and_then(ProblemCode::of) {
            Some(ProblemCode::Unauthenticated) => Ok(Access::Rejected),
            Some(ProblemCode::Denied) => Ok(Access::Limited),
            _ => Err(error.into()),
        }
    }
}

fn rejection(args: &RotateArgs, path: &Path, why: &str) -> CliError {
    let diagnostic = Diagnostic::new(format_args!("{} was not rotated", args.name))
        .because(format_args!(
            "--out would replace {}, {why}",
            path.display()
        ))
        .hint("choose another file for --out");
    CliError::Input {
        code: "usage",
        diagnostic,
    }
}
