//! The token that a client shows. One from a file is read again when a node does not take it any more, so that it can be replaced under a
//! running worker.

use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use reqwest::header::HeaderValue;

use crate::secrets::{self, SecretError, TokenSecret};

/// What a client shows, if anything.
#[derive(Debug, Default)]
pub(super) struct Credentials {
    file: Option<PathBuf>,
    /// The token that the client started with.
    initial: Option<HeaderValue>,
    authorization: RwLock<Option<HeaderValue>>,
}

impl Credentials {
    /// Shows this token for ever.
    pub(super) fn from_token(token: &TokenSecret) -> Self {
        Self {
            file: None,
            initial: header(token),
            authorization: RwLock::new(header(token)),
        }
    }

    /// Shows what the file holds.
    ///
    /// # Errors
    /// [`SecretError`] where that is no token, or not only this user's.
    pub(super) fn from_file(file: &Path) -> Result<Self, SecretError> {
        let token = secrets::read_token(file)?;
        Ok(Self {
            file: Some(file.to_path_buf()),
            ..Self::from_token(&token)
        })
    }

    /// Returns a copy for a forked child, which may no longer be able to read the file. Never blocks.
    pub(super) fn after_fork(&self) -> Self {
        let authorization = self.authorization.try_read();
        let authorization = authorization.map_or_else(
            |_locked| self.initial.clone(),
            |authorization| authorization.clone(),
        );
        Self {
            file: self.file.clone(),
            initial: self.initial.clone(),
            authorization: RwLock::new(authorization),
        }
    }

    /// The value of the header `Authorization`.
    pub(super) fn authorization(&self) -> Option<HeaderValue> {
        self.authorization
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// A node did not take what was shown. True where there is something else to show by now.
    pub(super) fn reload(&self, rejected: Option<&HeaderValue>) -> bool {
        // Some bytes of a local file, and only after a refusal.
        let token = self.file.as_deref().map(secrets::read_token);
        let Some(Ok(token)) = token else { return false };
        let reloaded = header(&token);
        let has_changed = reloaded.as_ref() != rejected;
        *self
            .authorization
            .write()
            .unwrap_or_else(PoisonError::into_inner) = reloaded;
        has_changed
    }
}

fn header(token: &TokenSecret) -> Option<HeaderValue> {
    let value = HeaderValue::try_from(format!("Bearer {}", token.reveal()));
    // Letters and digits make a header. It is kept out of what shows headers.
    value.ok().map(|mut value| {
        value.set_sensitive(true);
        value
    })
}
