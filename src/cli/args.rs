//! Arguments and value parsers shared by several subcommands.

use std::future::Future;
use std::num::{NonZeroU32, ParseIntError};
use std::path::PathBuf;
use std::time::Duration;

use highwater_client::{Client, ClientBuilder, ClientError, Consistency, ListQuery};
use highwater_common::sequence::{RangeCount, RangeError, SequenceName};
use highwater_common::shell::quote;
use highwater_common::wire::ProblemCode;

use super::error::{CliError, Exit};
use super::output::{Output, note_retry};
use super::pin::ClusterPin;
use super::settings::closest;

/// The time limit of a request that only adds a suggestion or a warning to a result.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);

// The nodes to call. A doc comment here would become the description of the command.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct NodeUrls {
    /// Node URLs, separated by commas; if one node is unavailable, the next is tried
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
    #[command(flatten)]
    pub(super) pin: ClusterPin,
}

// The token and CA certificates for calling nodes.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ClientSecurityArgs {
    /// File with the token, if the cluster requires one; must be readable only by its owner
    #[arg(long, value_name = "FILE", env = "HIGHWATER_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    #[arg(
        long,
        value_name = "FILE",
        env = "HIGHWATER_CA_CERT",
        help = "CA certificates for verifying https:// nodes [default: system trust store]"
    )]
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
            .map(|(name, file)| format!(" {name} {}", quote(&file.to_string())))
            .collect()
    }
}

// The nodes to call, and the timeout.
#[derive(Debug, clap::Args)]
pub(super) struct Connect {
    #[command(flatten)]
    nodes: NodeUrls,
    /// Timeout for a request, including retries, 50ms to 60s
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
}

impl Connect {
    /// Returns a client for leases, changes, checks and exports. It uses only the pinned cluster.
    pub(super) fn client(&self) -> Result<Client, CliError> {
        Ok(self.pin().apply(self.builder())?.build()?)
    }

    /// Runs `read` with a client of any cluster, and warns if that is not the pinned one.
    pub(super) fn read<T>(
        &self,
        output: &Output,
        read: impl FnOnce(&Client) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let client = self.unpinned_client()?;
        let result = read(&client);
        // A wrong cluster may explain why an object is missing, but not why a request failed.
        if let Ok(_) | Err(Exit::NotFound) = result.as_ref().map_err(CliError::exit) {
            self.nodes.compare_with_pin(&client, output);
        }
        result
    }

    /// Works like [`Connect::client`], but the client's handles cover an outage of this length.
    pub(super) fn client_with_reserve(&self, reserve: Duration) -> Result<Client, CliError> {
        Ok(self.pin().apply(self.builder().reserve(reserve))?.build()?)
    }

    /// Returns a client for reading the cluster's status, which the caller compares with the pin.
    pub(super) fn unpinned_client(&self) -> Result<Client, CliError> {
        Ok(self.builder().build()?)
    }

    /// Works like [`Connect::unpinned_client`], but the client does not report its retries.
    pub(super) fn quiet_unpinned_client(&self) -> Result<Client, CliError> {
        self.nodes.unpinned_client(self.timeout)
    }

    /// Formats the options that select the cluster as command-line arguments, so that a suggested
    /// command cannot change another cluster.
    pub(super) fn arguments(&self) -> String {
        let urls = quote(&self.nodes.urls.join(","));
        let trust = self.nodes.trust.arguments();
        let pin = self.pin().cluster_id.as_deref();
        let pin = pin.map(|id| format!(" --cluster-id {}", quote(id)));
        format!(" --url {urls}{trust}{}", pin.unwrap_or_default())
    }

    /// Returns whether the nodes' URLs use TLS.
    pub(super) fn has_tls(&self) -> bool {
        self.builder().has_tls()
    }

    pub(super) fn pin(&self) -> &ClusterPin {
        &self.nodes.pin
    }

    fn builder(&self) -> ClientBuilder {
        self.nodes.builder(self.timeout).on_retry(note_retry)
    }

    /// Returns a function that attaches the sequence name to a client error, and suggests a similar
    /// name if the sequence does not exist. The function blocks, so async code must not call it.
    pub(super) fn for_sequence(
        &self,
        sequence: &SequenceName,
    ) -> impl FnOnce(ClientError) -> CliError {
        |mut error| {
            if let ClientError::Refused { problem } = &mut error
                && ProblemCode::of(problem) == Some(ProblemCode::UnknownSequence)
                && let Some(similar) = self.similar_name(sequence)
            {
                problem.hint =
                    format!("did you mean `{similar}`? Otherwise see `highwater sequence list`");
            }
            CliError::for_sequence(sequence)(error)
        }
    }

    /// Returns the most similar active name on the first page of sequences, if it can be listed.
    fn similar_name(&self, missing: &SequenceName) -> Option<String> {
        let timeout = ADVICE_TIMEOUT.min(self.timeout);
        let client = self.nodes.unpinned_client(timeout).ok()?;
        let query = ListQuery {
            limit: NonZeroU32::new(1_000),
            ..ListQuery::default()
        };
        let listing = client.reads(Consistency::Local).list_sequences(&query);
        let page = block_on(listing).ok()?.ok()?;
        let active = page.sequences.iter().filter(|found| !found.retired);
        let names = active.map(|found| found.sequence.as_str());
        let missing = missing.as_str();
        closest(missing, names.filter(|name| *name != missing)).map(str::to_owned)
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
    /// Returns a client for taking ids or making changes. It uses only the pinned cluster.
    pub(super) fn client(&self, deadline: Duration) -> Result<Client, CliError> {
        Ok(self.pin.apply(self.builder(deadline))?.build()?)
    }

    /// Returns a client for reading from any cluster.
    pub(super) fn unpinned_client(&self, deadline: Duration) -> Result<Client, CliError> {
        Ok(self.builder(deadline).build()?)
    }

    /// Queries the cluster's id if there is a pin, and warns of a mismatch. A failed query is not
    /// an error, because a pin must not make a read fail. `client` is the one that served the
    /// read, so it already avoids a frozen node.
    pub(super) fn compare_with_pin(&self, client: &Client, output: &Output) {
        let read = |client: Client| async move { client.cluster_id().await };
        if self.pin.cluster_id.is_some()
            && let Ok(Some(Ok(cluster))) = block_on(client.read_within(ADVICE_TIMEOUT, read))
        {
            self.pin.warn_of_mismatch(&cluster, output);
        }
    }

    fn builder(&self, deadline: Duration) -> ClientBuilder {
        let urls = self.urls.iter().filter(|url| !url.is_empty());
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
#[error(
    "{text:?} is not a duration; use a whole number and a unit (ms, s, m, h or d), such as 20s"
)]
pub(super) struct DurationError {
    text: String,
}

/// Parses a number that replaces a current value. It rejects `+N`, which a user would mean as an
/// increase.
pub(super) fn parse_absolute(text: &str) -> Result<u64, AbsoluteError> {
    if text.starts_with('+') {
        return Err(AbsoluteError::Relative);
    }
    Ok(text.parse()?)
}

/// An invalid new value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum AbsoluteError {
    #[error("this is the new value, not an increase: add the current value, and omit the + sign")]
    Relative,
    #[error(transparent)]
    Number(#[from] ParseIntError),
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
    #[error("{text:?} is not a valid count; use a whole number from 1 to {max}", max = u32::MAX)]
    Text { text: String },
    /// The number is out of range.
    #[error(transparent)]
    Range(#[from] RangeError),
}

#[cfg(test)]
mod tests {
    use super::*;

    // `postgres convert` chooses the TLS mode of a shard's link by it.
    #[test]
    fn bare_address_with_a_token_has_tls() {
        let has_tls = |url: &str, token_file: Option<&str>| {
            let trust = ClientSecurityArgs {
                token_file: token_file.map(PathBuf::from),
                ca_cert: None,
            };
            let nodes = NodeUrls {
                urls: vec![url.to_owned()],
                trust,
                pin: ClusterPin { cluster_id: None },
            };
            let timeout = ADVICE_TIMEOUT;
            Connect { nodes, timeout }.has_tls()
        };

        assert!(has_tls("https://ids:7101", None));
        assert!(has_tls("ids:7101", Some("token")));
        assert!(!has_tls("ids:7101", None));
        assert!(!has_tls("http://ids:7101", Some("token")));
        assert!(!has_tls("localhost:7101", Some("token")));
    }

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
                    "{text:?} is not a duration; use a whole number and a unit (ms, s, m, h or d), such as 20s"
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
                    .contains("1 to 4294967295")
            );
        }
    }
}
