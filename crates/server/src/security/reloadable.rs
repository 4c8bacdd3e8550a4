//! TLS configurations that are built from files and rebuilt when those files change.

use std::sync::Arc;

use tokio::sync::watch;

use super::SecurityError;

/// A set of files, and the way to build a configuration from them.
pub(super) trait Source: Send + 'static {
    /// The bytes of the files.
    type Contents: PartialEq + Send;
    type Material: Send + Sync;
    /// The name of the listener that uses the files, for logs and metrics.
    const PORT: &'static str;

    /// Reads the files. Fails if one is unreadable, or if a secret is readable by other users.
    fn read(&self) -> Result<Self::Contents, SecurityError>;

    /// Builds the configuration from the files' contents. Fails if they are invalid.
    fn build(&self, contents: &Self::Contents) -> Result<Material<Self::Material>, SecurityError>;
}

/// A configuration and the expiry times of its own certificate and of its CA, in Unix seconds.
#[derive(Debug)]
pub(super) struct Material<T> {
    pub(super) value: T,
    pub(super) expires: Option<i64>,
    pub(super) ca_expires: Option<i64>,
}

/// The latest valid configuration built from a [`Source`].
#[derive(Debug)]
pub(super) struct Reloadable<S: Source> {
    source: S,
    contents: S::Contents,
    latest: watch::Sender<Arc<S::Material>>,
    expires: Option<i64>,
    ca_expires: Option<i64>,
}

/// The result of checking the files for changes.
#[derive(Debug)]
pub(super) enum ReloadOutcome {
    /// The files are unchanged.
    Unchanged,
    /// New connections use the new configuration.
    Reloaded,
    /// The files are unusable. The previous configuration stays in use.
    Failed(SecurityError),
}

impl<S: Source> Reloadable<S> {
    /// Reads the files and builds the first configuration.
    pub(super) fn load(source: S) -> Result<Self, SecurityError> {
        let contents = source.read()?;
        let Material {
            value,
            expires,
            ca_expires,
        } = source.build(&contents)?;
        Ok(Self {
            source,
            contents,
            latest: watch::Sender::new(Arc::new(value)),
            expires,
            ca_expires,
        })
    }

    pub(super) fn latest(&self) -> watch::Receiver<Arc<S::Material>> {
        self.latest.subscribe()
    }
}

/// A [`Reloadable`] with its source type erased.
pub(super) trait Reload: Send {
    fn port(&self) -> &'static str;
    /// Returns the expiry time of the node's own certificate, in Unix seconds.
    fn expires(&self) -> Option<i64>;
    /// Returns the expiry time of that certificate's CA, if the node has the CA's certificate.
    fn ca_expires(&self) -> Option<i64>;
    /// Reads the files again, and rebuilds the configuration if they have changed.
    fn reload(&mut self) -> ReloadOutcome;
}

impl<S: Source> Reload for Reloadable<S> {
    fn port(&self) -> &'static str {
        S::PORT
    }

    fn expires(&self) -> Option<i64> {
        self.expires
    }

    fn ca_expires(&self) -> Option<i64> {
        self.ca_expires
    }

    fn reload(&mut self) -> ReloadOutcome {
        let contents = match self.source.read() {
            Ok(contents) if contents == self.contents => return ReloadOutcome::Unchanged,
            Ok(contents) => contents,
            Err(error) => return ReloadOutcome::Failed(error),
        };
        match self.source.build(&contents) {
            Ok(Material {
                value,
                expires,
                ca_expires,
            }) => {
                self.contents = contents;
                self.expires = expires;
                self.ca_expires = ca_expires;
                self.latest.send_replace(Arc::new(value));
                ReloadOutcome::Reloaded
            }
            Err(error) => ReloadOutcome::Failed(error),
        }
    }
}
