//! What is made of files, and made anew when one of them changes.

use std::sync::Arc;

use tokio::sync::watch;

use super::SecurityError;

/// Files, and what is made of them.
pub(super) trait Source: Send + 'static {
    /// Their bytes.
    type Contents: PartialEq + Send;
    type Material: Send + Sync;
    /// Which listener they are for.
    const PORT: &'static str;

    /// # Errors
    /// [`ProtectionError`] where one cannot be read, or by too many.
    fn read(&self) -> Result<Self::Contents, SecurityError>;

    /// # Errors
    /// [`ProtectionError`] where one protects nobody.
    fn build(&self, contents: &Self::Contents) -> Result<Material<Self::Material>, SecurityError>;
}

/// What was made, and when its own certificate ends, in seconds since 1970.
#[derive(Debug)]
pub(super) struct Material<T> {
    pub(super) value: T,
    pub(super) expires: Option<i64>,
}

/// What was made last.
#[derive(Debug)]
pub(super) struct Reloadable<S: Source> {
    source: S,
    contents: S::Contents,
    latest: watch::Sender<Arc<S::Material>>,
    expires: Option<i64>,
}

/// What a look at the files brought.
#[derive(Debug)]
pub(super) enum ReloadOutcome {
    /// They are as they were.
    Unchanged,
    /// New connections are made with what is new.
    Reloaded,
    /// What was made before stays in use.
    Failed(SecurityError),
}

impl<S: Source> Reloadable<S> {
    /// Reads them for the first time.
    pub(super) fn load(source: S) -> Result<Self, SecurityError> {
        let contents = source.read()?;
        let Material { value, expires } = source.build(&contents)?;
        Ok(Self {
            source,
            contents,
            latest: watch::Sender::new(Arc::new(value)),
            expires,
        })
    }

    pub(super) fn latest(&self) -> watch::Receiver<Arc<S::Material>> {
        self.latest.subscribe()
    }
}

/// The same, whatever it is made of.
pub(super) trait Reload: Send {
    fn port(&self) -> &'static str;
    /// When the own certificate ends, in seconds since 1970.
    fn expires(&self) -> Option<i64>;
    /// Reads the files again.
    fn reload(&mut self) -> ReloadOutcome;
}

impl<S: Source> Reload for Reloadable<S> {
    fn port(&self) -> &'static str {
        S::PORT
    }

    fn expires(&self) -> Option<i64> {
        self.expires
    }

    fn reload(&mut self) -> ReloadOutcome {
        let contents = match self.source.read() {
            Ok(contents) if contents == self.contents => return ReloadOutcome::Unchanged,
            Ok(contents) => contents,
            Err(error) => return ReloadOutcome::Failed(error),
        };
        match self.source.build(&contents) {
            Ok(Material { value, expires }) => {
                self.contents = contents;
                self.expires = expires;
                self.latest.send_replace(Arc::new(value));
                ReloadOutcome::Reloaded
            }
            Err(error) => ReloadOutcome::Failed(error),
        }
    }
}
