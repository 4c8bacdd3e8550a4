//! Arguments and value parsers shared by several subcommands.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use highwater_client::{Client, ClientBuilder};
use highwater_common::sequence::{RangeCount, RangeError};

use super::error::CliError;

/// Which nodes to call.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct NodeUrls {
    /// Nodes to call, separated by commas: the next one is asked where one does not serve
    #[arg(
        long = "url",
        value_name = "URL,…",
        env = "HIGHWATER_URL",
        default_value = "http://127.0.0.1:7101",
        value_delimiter = ','
    )]
    urls: Vec<String>,
    #[command(flatten)]
    trust: ClientSecurityArgs,
}

/// What nodes are shown, and what they have to show.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ClientSecurityArgs {
    /// The file of the token to show, where the cluster asks for one; only you may be able to read it
    #[arg(long, value_name = "FILE", env = "HIGHWATER_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// The authorities whose certificates nodes at https:// may have; those that the system believes by default
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CA_CERT")]
    ca_cert: Option<PathBuf>,
}

impl ClientSecurityArgs {
    /// Returns a client builder with the token and CA certificates, but no nodes.
    pub(super) fn client(&self) -> ClientBuilder {
        let mut client = Client::builder();
        if let Some(file) = &self.token_file {
            client = client.token_file(file);
        }
        if let Some(file) = &self.ca_cert {
            client = client.ca_certificate(file);
        }
        client
    }

    /// Formats these options as command-line arguments.
    pub(super) fn arguments(&self) -> String {
        let files = [
            ("--token-file", &self.token_file),
            ("--ca-cert", &self.ca_cert),
        ];
        let files = files
            .into_iter()
            .filter_map(|(name, file)| Some((name, file.as_ref()?.display())));
        files
            .map(|(name, file)| format!(" {name} {file}"))
            .collect()
    }
}

/// Which nodes to call, and for how long.
#[derive(Debug, clap::Args)]
pub(super) struct Connect {
    #[command(flatten)]
    nodes: NodeUrls,
    /// How long to try in all, 50ms to 60s
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
}

impl Connect {
    pub(super) fn client(&self) -> Result<Client, CliError> {
        self.nodes.client(self.timeout)
    }

    /// Returns the builder of [`Connect::client`], for further settings.
    pub(super) fn builder(&self) -> ClientBuilder {
        self.nodes.builder(self.timeout)
    }

    /// Builds `count` clients. Each starts at a different node, in rotation.
    pub(super) fn clients(&self, count: usize) -> Result<Vec<Client>, CliError> {
        let mut nodes = self.nodes.clone();
        let clients = (0..count).map(|_| {
            let client = nodes.client(self.timeout);
            nodes.urls.rotate_left(1);
            client
        });
        clients.collect()
    }

    /// Returns the deadline of one call, including retries.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }
}

impl NodeUrls {
    pub(super) fn client(&self, deadline: Duration) -> Result<Client, CliError> {
        Ok(self.builder(deadline).build()?)
    }

    fn builder(&self, deadline: Duration) -> ClientBuilder {
        let urls = self.urls.iter().map(|url| url.trim());
        // Ignore the empty entry after a trailing comma.
        let urls = urls.filter(|url| !url.is_empty());
        self.trust.client().nodes(urls).deadline(deadline)
    }
}

/// Runs a future to completion on a single-threaded runtime.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| CliError::Runtime { source })?;
    Ok(runtime.block_on(work))
}

/// Parses a duration with a unit: `500ms`, `20s`, `5m`, `1h`, `90d`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let units = [
        ("ms", 1),
        ("s", 1_000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", 86_400_000),
    ];
    let parsed = units.iter().find_map(|(unit, factor)| {
        let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
        number.checked_mul(*factor)
    });
    parsed
        .map(Duration::from_millis)
        .ok_or_else(|| DurationError {
            text: text.to_owned(),
        })
}

/// An invalid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a time: write a number and ms, s, m, h or d, for example 500ms or 20s")]
pub(super) struct DurationError {
    text: String,
}

/// Parses the number of values to lease.
pub(super) fn parse_count(text: &str) -> Result<RangeCount, CountError> {
    let count: u64 = text.parse().map_err(|_not_digits| CountError::Text {
        text: text.to_owned(),
    })?;
    Ok(RangeCount::try_from(count)?)
}

/// An invalid lease count.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum CountError {
    /// The text is not a number.
    #[error("{text:?} is not a count: lease 1 to {max} values at once", max = u32::MAX)]
    Text { text: String },
    /// The number is out of range.
    #[error(transparent)]
    Range(#[from] RangeError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_requires_integer_and_unit() {
        for (text, millis) in [
            ("500ms", 500),
            ("20s", 20_000),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("90d", 7_776_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)));
        }
        for text in [
            "",
            "s",
            "20",
            "-1s",
            "1.5s",
            "1 s",
            "99999999999999999999s",
            "18446744073709551615h",
        ] {
            assert_eq!(
                parse_duration(text).unwrap_err().to_string(),
                format!(
                    "{text:?} is not a time: write a number and ms, s, m, h or d, for example 500ms or 20s"
                )
            );
        }
    }

    #[test]
    fn count_must_be_within_lease_limits() {
        assert_eq!(parse_count("3"), Ok(RangeCount::constant(3)));
        for text in ["0", "4294967296", "three", "-1"] {
            assert!(
                parse_count(text)
                    .unwrap_err()
                    .to_string()
                    .ends_with("is not a count: lease 1 to 4294967295 values at once")
            );
        }
    }
}
