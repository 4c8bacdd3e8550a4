//! The inputs that an address takes from the process. Tests supply their own.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use super::AddressError;

/// The socket directory of the Linux distributions' packages. Other builds use `/tmp`.
const PACKAGE_SOCKET_DIRECTORY: &str = "/var/run/postgresql";

pub(super) struct Environment {
    pub(super) variables: BTreeMap<OsString, OsString>,
    pub(super) home: Option<PathBuf>,
    /// A lookup of the operating system's user, which most addresses do not need.
    pub(super) user: fn() -> Option<String>,
    /// The directories that may hold the local server's socket, in order of preference.
    pub(super) socket_directories: [PathBuf; 2],
}

impl Environment {
    pub(super) fn of_process() -> Self {
        Self {
            variables: env::vars_os().collect(),
            home: env::home_dir(),
            user: effective_user,
            socket_directories: [PACKAGE_SOCKET_DIRECTORY.into(), "/tmp".into()],
        }
    }

    /// Returns a variable's value, unless it is unset or empty.
    pub(super) fn variable(&self, name: &'static str) -> Result<Option<&str>, AddressError> {
        let Some(value) = self.variables.get(OsStr::new(name)) else {
            return Ok(None);
        };
        let value = value
            .to_str()
            .ok_or_else(|| AddressError::invalid(name, "UTF-8 text"))?;
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    /// Returns the path of a file in the home directory, if that file exists.
    pub(super) fn home_file(&self, name: &str) -> Option<PathBuf> {
        Some(self.home.as_ref()?.join(name)).filter(|path| path.exists())
    }

    /// Returns the directory of the local server's socket.
    ///
    /// The choice does not depend on where a socket exists. Any user can create one in `/tmp`,
    /// and would then receive the password while the packaged server is stopped.
    pub(super) fn socket_directory(&self) -> &Path {
        let [preferred, fallback] = &self.socket_directories;
        if preferred.is_dir() {
            preferred
        } else {
            fallback
        }
    }
}

/// Returns the name of the effective user. `getpwuid` would need unsafe code, and `/etc/passwd`
/// lacks the users of LDAP and macOS. `USER` can be stale, so it serves only if `id` is missing.
fn effective_user() -> Option<String> {
    static USER: LazyLock<Option<String>> = LazyLock::new(|| {
        let Ok(output) = Command::new("/usr/bin/id").arg("-un").output() else {
            return env::var("USER").ok();
        };
        let name = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| name.trim_end().to_owned())
    });
    USER.clone()
}
