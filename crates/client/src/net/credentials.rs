//! The client's bearer token. A token file is read again when a node rejects the token, so a token
//! can be rotated without restarting the worker. That read has its own thread, because a file on a
//! network volume can hang.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock};
use std::thread;

use highwater_common::platform;
use highwater_common::secrets::{self, SecretError, TokenSecret};
use highwater_common::sync::IgnorePoison as _;
use reqwest::header::HeaderValue;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The client's token, if it has one.
#[derive(Debug, Default)]
pub(crate) struct Credentials {
    file: Option<PathBuf>,
    /// The token that the client started with.
    initial: Option<HeaderValue>,
    authorization: Arc<RwLock<Option<HeaderValue>>>,
    /// The latest read of the file. Its channel closes when that read ends.
    read: Mutex<Option<watch::Receiver<()>>>,
}

impl Credentials {
    /// Creates credentials with a fixed token.
    pub(crate) fn from_token(token: &TokenSecret) -> Self {
        Self {
            file: None,
            initial: header(token),
            authorization: Arc::new(RwLock::new(header(token))),
            read: Mutex::default(),
        }
    }

    /// Reads the token from a file. Fails if the file contains no valid token or is accessible to
    /// other users. Logs a warning if the system does not support that check.
    pub(crate) fn from_file(file: &Path) -> Result<Self, SecretError> {
        let token = secrets::read_token(file)?;
        if !platform::CHECKS_PERMISSIONS {
            tracing::warn!(
                target: "highwater_client::credentials",
                file = %file.display(),
                "the token file's permissions are not checked on this system; make sure that other \
                 users cannot read it"
            );
        }
        Ok(Self {
            file: Some(file.to_path_buf()),
            ..Self::from_token(&token)
        })
    }

    /// Returns a copy for a forked child, which may no longer be able to read the file. Never
    /// blocks.
    pub(crate) fn after_fork(&self) -> Self {
        let authorization = self.authorization.try_read();
        let authorization = authorization.map_or_else(
            |_locked| self.initial.clone(),
            |authorization| authorization.clone(),
        );
        Self {
            file: self.file.clone(),
            initial: self.initial.clone(),
            authorization: Arc::new(RwLock::new(authorization)),
            read: Mutex::default(),
        }
    }

    /// Returns the value of the `Authorization` header.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        self.authorization.read().ignore_poison().clone()
    }

    /// Returns whether the client presents this token.
    pub(crate) fn presents(&self, token: &TokenSecret) -> bool {
        self.authorization() == header(token)
    }

    /// Reloads the token file after a node rejected a token. Returns whether the client has a
    /// different token by the deadline.
    pub(crate) async fn reload(&self, rejected: Option<&HeaderValue>, deadline: Instant) -> bool {
        // The first read may be one that began before the token was rotated.
        for _ in 0..2 {
            let Some(mut read) = self.start_read() else {
                return false;
            };
            if timeout_at(deadline, read.changed()).await.is_err() {
                let file = self.file.as_deref();
                tracing::warn!(target: crate::types::LOG_TARGET, ?file, "the token file cannot be read in time");
                break;
            }
            if self.authorization().as_ref() != rejected {
                break;
            }
        }
        self.authorization().as_ref() != rejected
    }

    /// Returns the read in flight, or else starts one.
    fn start_read(&self) -> Option<watch::Receiver<()>> {
        let file = self.file.clone()?;
        let mut latest = self.read.lock().ignore_poison();
        if let Some(read) = latest.as_ref().filter(|read| read.has_changed().is_ok()) {
            return Some(read.clone());
        }
        let (in_flight, read) = watch::channel(());
        let authorization = Arc::clone(&self.authorization);
        let thread = thread::Builder::new().name("highwater-token".to_owned());
        let spawned = thread.spawn(move || {
            if let Ok(token) = secrets::read_token(&file) {
                *authorization.write().ignore_poison() = header(&token);
            }
            drop(in_flight);
        });
        spawned.ok()?;
        Some(latest.insert(read).clone())
    }
}

fn header(token: &TokenSecret) -> Option<HeaderValue> {
    let value = HeaderValue::try_from(format!("Bearer {}", token.reveal()));
    // A token is always a valid header value. Marking it sensitive hides it from debug output.
    value.ok().map(|mut value| {
        value.set_sensitive(true);
        value
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn token_that_is_rotated_during_a_read_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        secrets::read_or_create_token(&file).unwrap();
        let credentials = Credentials::from_file(&file).unwrap();
        let rejected = credentials.authorization();
        let (earlier_read, read) = watch::channel(());
        *credentials.read.lock().unwrap() = Some(read);
        std::fs::remove_file(&file).unwrap();
        secrets::read_or_create_token(&file).unwrap();

        let reload = credentials.reload(rejected.as_ref(), Instant::now() + crate::DEADLINE_MAX);
        let (has_new_token, ()) = tokio::join!(biased; reload, async { drop(earlier_read) });

        assert!(has_new_token);
    }
}
