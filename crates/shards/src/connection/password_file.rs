//! Finds the password for a host, in the address or in the password file.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use highwater_common::trust;

use super::error::describe_io;
use super::options::Options;
use super::{Environment, Host, Session};

/// The source of an address's passwords.
#[derive(Clone)]
pub(super) enum Passwords {
    None,
    Explicit(String),
    File {
        path: PathBuf,
        content: Vec<u8>,
    },
    /// A file that must not or cannot be read. That matters only if a server requires a password.
    IgnoredFile {
        path: PathBuf,
        reason: String,
    },
}

impl Passwords {
    pub(super) fn load(options: &Options, environment: &Environment) -> Self {
        if let Some(password) = options.get("password") {
            return Self::Explicit(password.to_owned());
        }
        let named = options.get("passfile").map(PathBuf::from);
        let Some(path) = named.or_else(|| environment.home_file(".pgpass")) else {
            return Self::None;
        };
        match read_private(&path) {
            Ok(content) => Self::File { path, content },
            Err(error) => Self::IgnoredFile {
                path,
                reason: describe_io(&error),
            },
        }
    }

    /// Returns the password for a host. In a file, the first matching line takes precedence.
    pub(super) fn find(&self, host: &Host, session: &Session) -> Option<Vec<u8>> {
        match self {
            Self::None | Self::IgnoredFile { .. } => None,
            Self::Explicit(password) => Some(password.clone().into_bytes()),
            Self::File { content, .. } => {
                let port = host.port.to_string();
                let key = [
                    host.name_in_password_file(),
                    &port,
                    &session.database,
                    &session.user,
                ];
                content
                    .split(|byte| *byte == b'\n')
                    .find_map(|line| password_in(line, key))
                    .filter(|password| !password.is_empty())
            }
        }
    }

    /// Explains why a host has no password, or how to give it one.
    pub(super) fn explain_missing(&self, host: &Host, session: &Session) -> String {
        let file = match self {
            Self::IgnoredFile { path, reason } => {
                return format!("the password file {} was ignored: {reason}", path.display());
            }
            Self::File { path, .. } => path,
            Self::None | Self::Explicit(_) => Path::new("~/.pgpass"),
        };
        let port = host.port.to_string();
        let key = [
            host.name_in_password_file(),
            &port,
            &session.database,
            &session.user,
        ];
        let key = key
            .map(|field| field.replace('\\', r"\\").replace(':', r"\:"))
            .join(":");
        format!(
            "set PGPASSWORD, or add the line {key}:PASSWORD to {}",
            file.display()
        )
    }
}

fn read_private(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = path.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    // Unlike for a private key, libpq makes no exception for a file that root owns.
    if metadata.mode() & 0o077 != 0 {
        return Err(io::Error::other(
            "other users can access it, so run chmod 600 on it",
        ));
    }
    trust::read_bounded(File::open(path)?)
}

/// Returns the password of a line `host:port:database:user:password` that matches the key.
fn password_in(line: &[u8], key: [&str; 4]) -> Option<Vec<u8>> {
    let mut rest = line.strip_suffix(b"\r").unwrap_or(line);
    for expected in key {
        let (field, after) = read_field(rest);
        // An escaped asterisk is not a wildcard.
        if !rest.starts_with(b"*:") && field != expected.as_bytes() {
            // libpq also accepts unescaped colons in a match, as in an IPv6 address.
            rest = rest.strip_prefix(expected.as_bytes())?.strip_prefix(b":")?;
            continue;
        }
        rest = after?;
    }
    Some(read_field(rest).0)
}

/// Returns the first field without its escapes, and the text after its colon if it has one.
fn read_field(text: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut field = Vec::new();
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (field, Some(bytes.as_slice())),
            b'\\' => field.push(*bytes.next().unwrap_or(byte)),
            _ => field.push(*byte),
        }
    }
    (field, None)
}
