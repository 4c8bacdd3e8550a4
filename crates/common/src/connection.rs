//! The common reasons why a connection to a node fails.
//!
//! The client's public errors carry their cause as text. [`ConnectionFailure::from_message`]
//! recovers the reason from that text, so that the library and the CLI can each suggest a fix.

use std::error::Error;
use std::{io, iter};

use rustls::{AlertDescription, CertificateError, Error as TlsError};

use crate::dns::{LookupError, LookupFault};

/// Defines `ConnectionFailure` from a list of variants and their messages.
macro_rules! failures {
    ($($variant:ident = $message:literal,)+) => {
        /// A connection failure with a known cause. In the messages, "it" is the remote side.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ConnectionFailure {
            $(#[doc = $message] $variant,)+
        }

        impl ConnectionFailure {
            /// Returns the message for users.
            pub fn message(self) -> &'static str {
                match self {
                    $(Self::$variant => $message,)+
                }
            }

            /// Returns the failure that has this message, if any. A detail may follow after a colon.
            pub fn from_message(message: &str) -> Option<Self> {
                match message.split_once(": ").map_or(message, |(start, _)| start) {
                    $($message => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

failures! {
    Refused = "connection refused",
    UnknownHost = "the host name does not resolve in DNS",
    LookupTimedOut = "the DNS lookup timed out",
    NotAtLastAddress = "its DNS lookup fails or is slow, and its last known address fails too",
    OtherCluster = "its address leads to another cluster",
    TimedOut = "the connection timed out",
    NoRoute = "no route to the host",
    NoResponse = "it sent no HTTP response",
    NotHttp = "its response is not HTTP",
    NotTls = "it does not use TLS",
    HandshakeClosed = "it closed the connection during the TLS handshake",
    UnknownCa = "its certificate is signed by an unknown CA",
    WrongCaKey = "its certificate is signed by a different CA with the same name",
    WrongHost = "its certificate is not valid for this host name or address",
    Expired = "its certificate has expired",
    NotYetValid = "its certificate is not valid yet",
    CaAsNode = "it presents a CA certificate instead of a node certificate",
    NoCertificate = "it presents no certificate",
    CertificateRejected = "it rejected our certificate",
}

impl ConnectionFailure {
    /// Returns the known failure in an error chain, if there is one.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        // hyper reports every error of a resolver with the same text.
        if let Some(lookup) = causes(error).find_map(<dyn Error>::downcast_ref::<LookupError>) {
            return Some(match lookup.fault {
                LookupFault::Slow => Self::LookupTimedOut,
                _ => Self::UnknownHost,
            });
        }
        causes(error).find_map(|cause| {
            if let Some(error) = cause.downcast_ref::<TlsError>() {
                return Self::of_tls(error);
            }
            match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
                Some(io::ErrorKind::ConnectionRefused) => Some(Self::Refused),
                Some(io::ErrorKind::TimedOut) => Some(Self::TimedOut),
                Some(io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable) => {
                    Some(Self::NoRoute)
                }
                // hyper, reqwest and tokio-rustls expose these failures only as text.
                _ => match cause.to_string().as_str() {
                    "dns error" => Some(Self::UnknownHost),
                    "operation timed out" => Some(Self::TimedOut),
                    "connection closed before message completed" => Some(Self::NoResponse),
                    "invalid HTTP version parsed" => Some(Self::NotHttp),
                    "tls handshake eof" => Some(Self::HandshakeClosed),
                    _ => None,
                },
            }
        })
    }

    pub(crate) fn of_tls(error: &TlsError) -> Option<Self> {
        match error {
            TlsError::InvalidCertificate(error) => Self::of_certificate(error),
            TlsError::InvalidMessage(_) => Some(Self::NotTls),
            TlsError::NoCertificatesPresented => Some(Self::NoCertificate),
            TlsError::AlertReceived(
                AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate,
            ) => Some(Self::CertificateRejected),
            _ => None,
        }
    }

    fn of_certificate(error: &CertificateError) -> Option<Self> {
        use CertificateError as E;
        match error {
            E::UnknownIssuer => Some(Self::UnknownCa),
            E::BadSignature => Some(Self::WrongCaKey),
            E::Expired | E::ExpiredContext { .. } => Some(Self::Expired),
            E::NotValidYet | E::NotValidYetContext { .. } => Some(Self::NotYetValid),
            E::NotValidForName | E::NotValidForNameContext { .. } => Some(Self::WrongHost),
            // rustls has no variant for this webpki error, and does not export its type.
            E::Other(other) if other.to_string() == "CaUsedAsEndEntity" => Some(Self::CaAsNode),
            _ => None,
        }
    }
}

/// Returns an error and all of its causes, outermost first.
pub(crate) fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| {
        // `io::Error::source` skips the wrapped error and returns that error's source, so use
        // `get_ref`.
        match error.downcast_ref().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        }
    })
}
