//! The reasons why a lookup has given no address.

use std::io;

/// The messages of glibc, musl and macOS for a name that has no address. The standard library
/// reports the result of `getaddrinfo` only as text.
const NOT_FOUND_MESSAGES: [&str; 5] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
    "nodename nor servname provided, or not known",
];
/// The text that the standard library puts before the message of `getaddrinfo`.
const MESSAGE_PREFIX: &str = "failed to lookup address information: ";

/// A lookup that has failed, or has not ended in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the DNS lookup of {name} {fault}")]
pub struct LookupError {
    /// The host name.
    pub name: String,
    /// The cause.
    pub fault: LookupFault,
}

/// The cause of a [`LookupError`]. Its message continues that error's sentence.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupFault {
    /// A name server reports that the name has no address.
    #[error("finds no address")]
    NotFound,
    /// The lookup has failed for this reason, such as an error of the name server.
    #[error("fails ({0})")]
    Failed(String),
    /// The process could not start the lookup's thread.
    #[error("cannot start its thread")]
    NoThread,
    /// The lookup has not ended in time.
    #[error("is slow")]
    Slow,
}

impl LookupFault {
    pub(super) fn of(self, name: &str) -> LookupError {
        LookupError {
            name: name.to_owned(),
            fault: self,
        }
    }
}

impl From<io::Error> for LookupFault {
    fn from(error: io::Error) -> Self {
        let text = error.to_string();
        let message = text.strip_prefix(MESSAGE_PREFIX).unwrap_or(&text);
        if NOT_FOUND_MESSAGES.contains(&message) {
            return Self::NotFound;
        }
        Self::Failed(message.to_owned())
    }
}
