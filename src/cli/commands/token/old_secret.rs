//! Decides whether `token rotate --out` may replace a file, which may hold the only copy of a key,
//! or of a secret of another token or cluster.

use std::fs::File;
use std::io;
use std::path::Path;

use highwater_client::Client;
use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::TokenName;
use highwater_common::trust::{read_bounded, without_bom};
use highwater_common::wire::{ProblemOutcome, TokenBody};
use tokio::time::Instant;

use super::secret_role::SecretRole;
use crate::cli::args::block_on;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;

/// The secret in the file that a rotation would replace.
pub(super) struct OldSecret<'a> {
    secret: TokenSecret,
    path: &'a Path,
}

impl<'a> OldSecret<'a> {
    /// Returns the secret in `out`, or `None` if the file is missing or empty. Fails if the file
    /// has other content. Any mode is accepted, because a leak is a reason to rotate.
    pub(super) fn read(name: &TokenName, out: Option<&'a Path>) -> Result<Option<Self>, CliError> {
        let Some(path) = out.filter(|path| path.exists()) else {
            return Ok(None);
        };
        let no_token = || rejection(name, path, "which does not contain a token");
        if !path.is_file() {
            return Err(no_token());
        }
        let unreadable =
            |error: io::Error| rejection(name, path, &format!("which cannot be read: {error}"));
        let bytes = File::open(path)
            .and_then(read_bounded)
            .map_err(unreadable)?;
        let text = String::from_utf8_lossy(without_bom(&bytes));
        if text.trim().is_empty() {
            return Ok(None);
        }
        let secret = text.trim().parse().map_err(|_invalid| no_token())?;
        Ok(Some(Self { secret, path }))
    }

    /// Fails unless the secret belongs to `token`. `began` is the start of the command's timeout.
    pub(super) fn check(
        &self,
        client: &Client,
        token: &TokenBody,
        began: Instant,
    ) -> Result<(), CliError> {
        let name = &token.name;
        let why = match block_on(SecretRole::of(&self.secret, token, client, began))? {
            Ok(SecretRole::Current | SecretRole::Previous) => return Ok(()),
            Ok(SecretRole::Unrelated) => "whose secret may belong to another token or cluster",
            // The exit code of an unknown outcome would mean that the new secret may be in force.
            Err(error) if error.outcome() == ProblemOutcome::Unknown => {
                "and the cluster has not confirmed that its secret belongs to this token"
            }
            Err(error) => return Err(error.into()),
        };
        Err(rejection(name, self.path, why))
    }
}

fn rejection(name: &TokenName, path: &Path, why: &str) -> CliError {
    let diagnostic = Diagnostic::new(format_args!("{name} was not rotated"))
        .because(format_args!(
            "--out would replace {}, {why}",
            path.display()
        ))
        .hint("check the token's name and --url, or choose another file for --out");
    CliError::Input {
        code: "usage",
        diagnostic,
    }
}
