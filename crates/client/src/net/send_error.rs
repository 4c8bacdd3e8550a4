//! The failure of a request that got no response.

use std::error::Error;

use highwater_common::connection::ConnectionFailure;
use highwater_common::trust;
use hyper_util::client::legacy::Error as PoolError;

use crate::types::error::SetbackReason;

/// The reason that a request got no response.
#[derive(Debug)]
pub enum SendError {
    /// The connection failed, so nothing was sent.
    NotConnected {
        /// The error text.
        cause: String,
    },
    /// The request may have been sent.
    Lost {
        /// The error text.
        cause: String,
    },
}

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> Self {
        // reqwest only builds requests, so nothing was sent.
        let cause = root_cause(&error);
        Self::NotConnected { cause }
    }
}

impl From<SendError> for SetbackReason {
    fn from(error: SendError) -> Self {
        match error {
            SendError::NotConnected { cause } => Self::NotConnected { cause },
            SendError::Lost { cause } => Self::Lost { cause },
        }
    }
}

impl From<PoolError> for SendError {
    fn from(error: PoolError) -> Self {
        let cause = root_cause(&error);
        if error.is_connect() {
            Self::NotConnected { cause }
        } else {
            Self::Lost { cause }
        }
    }
}

/// Describes a known connection or TLS failure, or else returns the innermost cause. The outer
/// errors only repeat the address.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    if let Some(failure) = ConnectionFailure::of(error) {
        return failure.message().to_owned();
    }
    if let Some(tls_error) = trust::describe_tls_failure(error) {
        return tls_error;
    }
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
