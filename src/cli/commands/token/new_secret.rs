//! Registers a new secret with the cluster and delivers it. The cluster stores only the hash, so
//! every failure after the registration reports the change and the place of the secret.

use std::path::Path;

use highwater_client::{BuildError, Client};
use highwater_common::secrets::{StagedSecret, TokenSecret};
use highwater_common::sequence::TokenName;
use highwater_common::wire::{ProblemOutcome, PutTokenBody, TokenBody};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use super::{SecretArgs, UNKNOWN_OUTCOME_RUNBOOK, hash, rotation_command, warn_unconfirmed};
use crate::cli::args::{Connect, block_on};
use crate::cli::diagnostic::{Diagnostic, one_line};
use crate::cli::error::CliError;
use crate::cli::output::Output;

const LOST_SECRET_RUNBOOK: &str = "docs/operate/security.md#after-a-lost-secret";

/// The JSON output for a created or rotated token.
#[derive(Debug, Serialize)]
struct IssuedToken<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(flatten)]
    body: &'a TokenBody,
}

/// A secret that the cluster has not registered yet.
pub(super) struct NewSecret<'a> {
    secret: TokenSecret,
    /// The temporary file and its destination, unless the secret goes to standard output.
    file: Option<(StagedSecret, &'a Path)>,
    connect: &'a Connect,
}

impl<'a> NewSecret<'a> {
    pub(super) fn generate(args: &'a SecretArgs, connect: &'a Connect) -> Result<Self, CliError> {
        let secret = TokenSecret::generate();
        // Write the file first. A secret that is registered but cannot be saved would be lost.
        let stage = |path| StagedSecret::write(path, secret.reveal()).map(|staged| (staged, path));
        let file = args.out.as_deref().map(stage).transpose();
        Ok(Self {
            file: file.map_err(BuildError::Token)?,
            secret,
            connect,
        })
    }

    /// Registers the secret's hash with the cluster, and prints the secret or installs its file.
    /// `began` is the start of the command's timeout.
    pub(super) fn issue(
        self,
        client: &Client,
        began: Instant,
        name: &TokenName,
        request: PutTokenBody,
        output: &Output,
    ) -> Result<(), CliError> {
        let request = PutTokenBody {
            hash: hash(&self.secret),
            ..request
        };
        let body = match block_on(client.tokens().put_since(began, name, &request))? {
            Ok(body) => body,
            Err(error) if error.outcome() == ProblemOutcome::Unknown => {
                let kept = self.keep(name, output);
                return Err(CliError::UnconfirmedSecret { error, kept });
            }
            Err(error) => return Err(error.into()),
        };
        let change = match request.overlap_seconds {
            Some(_) => format!("{name} was rotated"),
            None => format!("{name} was created"),
        };
        self.deliver(&change, &body, output)?;
        warn_unconfirmed(&body.unconfirmed, output);
        Ok(())
    }

    /// Prints a secret that is in force, or installs its file. An error starts with `change`.
    fn deliver(self, change: &str, body: &TokenBody, output: &Output) -> Result<(), CliError> {
        let TokenBody { name, scopes, .. } = body;
        let Some((staged, path)) = self.file else {
            let secret = self.secret.reveal();
            let token = Some(secret);
            if let Err(cause) = output.secret(secret, &IssuedToken { token, body }) {
                let what = Diagnostic::new(format_args!("{change}, but its new secret is lost"));
                return Err(after_change(what.hint(self.replacement(name)), cause));
            }
            output.note(format_args!(
                "{name} ({scopes}): store this secret securely; it will not be shown again"
            ));
            return Ok(());
        };
        let not_updated = Diagnostic::new(format_args!("{change}, but its file was not updated"));
        let replaced = staged.replace().map_err(BuildError::Token);
        replaced.map_err(|error| after_change(not_updated, error.into()))?;
        let path = path.display();
        let text = format_args!("{name} ({scopes}) written to {path}");
        let printed = output.data(text, &IssuedToken { token: None, body });
        printed.map_err(|cause| {
            let what = Diagnostic::new(format_args!("{change}, and its new secret is in {path}"));
            after_change(what, cause)
        })
    }

    /// Outputs a secret that may or may not be in force, and returns the advice for the operator.
    /// The destination file is unchanged, because its secret may be the only valid one.
    fn keep(self, name: &TokenName, output: &Output) -> String {
        let place = if let Some((staged, _)) = self.file {
            format!("is in {}", staged.keep().display())
        } else {
            let secret = self.secret.reveal();
            if let Err(error) = output.secret(secret, &json!({"name": name, "token": secret})) {
                return format!(
                    "the new secret may be in force, but it is lost ({}); see {UNKNOWN_OUTCOME_RUNBOOK}",
                    one_line(&error)
                );
            }
            "was printed to standard output".to_owned()
        };
        format!(
            "the new secret {place} and may be in force; test it before you deploy it or retry: \
             see {UNKNOWN_OUTCOME_RUNBOOK}"
        )
    }

    /// Returns the advice for replacing a lost secret.
    fn replacement(&self, name: &TokenName) -> String {
        let command = rotation_command(name, "--force", self.connect);
        format!(
            "`{command}` issues another secret, and immediately revokes any secret that clients \
             still use; see {LOST_SECRET_RUNBOOK}"
        )
    }
}

/// Returns the error for a failure that follows a change of the token.
fn after_change(change: Diagnostic, cause: CliError) -> CliError {
    CliError::AfterChange {
        diagnostic: change.because(one_line(&cause)),
        cause: Box::new(cause),
    }
}
