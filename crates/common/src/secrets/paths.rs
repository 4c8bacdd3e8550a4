//! Decides whether a message may repeat the path of a credential's file. A user may have passed a
//! secret in place of that path, and errors end up in logs.
//!
//! The other client libraries have the same rule.

use std::path::{Path, PathBuf, is_separator};

use super::redact;

/// The length of the shortest secret that a node accepts.
const SECRET_BYTES_MIN: usize = 32;
/// The length from which text may be base64. The start of a secret can pass for the root or for an
/// existing directory, so this is less than `SECRET_BYTES_MIN`.
const BASE64_BYTES_MIN: usize = 24;
const HIDDEN: &str = "<not shown: may be a secret instead of a path>";

/// The content that a file should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A token, a private key or the cluster secret.
    Secret,
    /// One or more certificates.
    Certificate,
}

/// Returns the path for a message, or a placeholder if the value may be a secret.
#[must_use]
pub fn printable_path(path: &Path, kind: FileKind) -> PathBuf {
    if is_printable(path, kind) {
        return redact(&path.to_string_lossy()).into();
    }
    HIDDEN.into()
}

fn is_printable(path: &Path, kind: FileKind) -> bool {
    if path.exists() {
        return true;
    }
    // The root does not count, because base64 can start with `/`.
    let mut ancestors = path.ancestors().skip(1);
    let directory = ancestors.find(|it| it.parent().is_some() && it.is_dir());
    if directory.is_some() && directory == path.parent() {
        return true;
    }
    // Nothing shows that the value is a path, and this setting is a likely place for a secret.
    if directory.is_none() && kind == FileKind::Secret {
        return false;
    }
    let existing = directory.or(path.ancestors().last()).unwrap_or(path);
    let text = path.to_string_lossy();
    let missing = text.strip_prefix(&*existing.to_string_lossy());
    !resembles_secret(missing.unwrap_or(&text))
}

/// Returns whether the missing part of a path has the form of a secret. A secret can contain `/`,
/// so it may look like missing directories.
fn resembles_secret(text: &str) -> bool {
    let is_in_paths =
        |it: char| !it.is_ascii() || it.is_ascii_alphanumeric() || " ./-_@~".contains(it);
    let text = text.replace(is_separator, "/");
    // PEM text, padded base64 and generated passwords have other characters.
    if !text.chars().all(is_in_paths) {
        return true;
    }
    // Hexadecimal digits and tokens are one long word.
    let mut words = text.split(['/', '.']);
    if words.any(|word| word.len() >= SECRET_BYTES_MIN) {
        return true;
    }
    // Other base64 has capital letters, and no dot.
    let has_capital = text.contains(|it: char| it.is_ascii_uppercase());
    text.len() >= BASE64_BYTES_MIN && has_capital && !text.contains('.')
}
