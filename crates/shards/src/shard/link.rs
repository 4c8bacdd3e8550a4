//! Sets up and probes the link from a shard to the cluster: its foreign server and its token.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use highwater_client::Client;
use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::{Scopes, TokenName};
use highwater_common::trust;
use highwater_common::wire::PutTokenBody;
use tokio::sync::OnceCell;
use tokio_postgres::error::SqlState;

use crate::decide::rules::CONVERT_HINT;
use crate::error::{Error, Finding};
use crate::shard::{End, Shard, Transaction, each};
use crate::sql::{self, array, literal, statement_timeout};
use crate::state::survey::Survey;

const SECTION: &str = "docs/reference/shards.md#the-link-to-the-cluster";
const DEFAULT_PORT: u16 = 5432;
/// The number of sequences per probe, so that a distant node responds within the probe's timeout.
const PROBED_SEQUENCES: usize = 20;
/// The time after which a probe takes a node for frozen.
const PROBE_WAIT: Duration = Duration::from_secs(10);

/// A lost node takes up to 2 seconds on an open link, and 1.5 on a new one. Together they stay below
/// a `statement_timeout` of 5 seconds.
const TIMEOUTS: [(&str, &str); 4] = [
    ("connect_timeout", "2"),
    ("tcp_user_timeout", "1500"),
    ("keepalives_idle", "1"),
    ("keepalives_interval", "1"),
];

/// Options of a foreign server. `None` removes one.
pub(crate) type ServerOptions = BTreeMap<String, Option<String>>;

/// The address of a node's PostgreSQL listener.
#[derive(Debug, Clone)]
pub struct Node {
    host: String,
    port: u16,
}

impl FromStr for Node {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "use HOST:PORT, such as ids1:5432 or [2001:db8::1]:5432";
        let text = text.trim();
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, port.parse().or(Err(EXPECTED))?),
            None => (text, DEFAULT_PORT),
        };
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        trust::is_host(&host)
            .then_some(Self { host, port })
            .ok_or(EXPECTED)
    }
}

/// The options for the link. A shard keeps those that are absent.
#[derive(Debug)]
pub struct Listener {
    pub nodes: Vec<Node>,
    pub sslmode: Option<String>,
    /// A path on the database server, or `system`.
    pub ca: Option<String>,
    /// Whether the cluster's URLs start with `https`.
    pub has_tls: bool,
}

impl Listener {
    fn changes(&self) -> ServerOptions {
        let mut options = ServerOptions::new();
        let mut set = |name: &str, value: Option<&str>| {
            options.insert(name.to_owned(), value.map(str::to_owned));
        };
        if !self.nodes.is_empty() {
            let hosts: Vec<_> = self.nodes.iter().map(|it| it.host.clone()).collect();
            let ports: Vec<_> = self.nodes.iter().map(|it| it.port.to_string()).collect();
            set("host", Some(&hosts.join(",")));
            set("port", Some(&ports.join(",")));
            set("hostaddr", None);
            for (name, value) in TIMEOUTS {
                set(name, Some(value));
            }
        }
        if let Some(sslmode) = &self.sslmode {
            set("sslmode", Some(sslmode));
            // With a CA file, libpq verifies the certificate in every mode.
            if !sslmode.starts_with("verify") {
                set("sslrootcert", None);
            }
        }
        if let Some(ca) = &self.ca {
            set("sslrootcert", Some(ca));
        }
        options
    }

    /// Returns the options for a shard without a foreign server. It follows the other shards.
    pub(crate) fn for_new_server(&self, surveys: &[Survey]) -> Result<ServerOptions, Finding> {
        let mut options = ServerOptions::new();
        if let Some(other) = surveys.iter().find_map(|it| it.shard.setup.server.clone()) {
            options.extend(other.into_iter().map(|(name, value)| (name, Some(value))));
        } else if self.nodes.is_empty() {
            return Err(Finding::new(
                "no listed shard has the addresses of the nodes' PostgreSQL listeners yet",
                "add --listener HOST:PORT,… with the addresses that the database servers can \
                 reach; a node has that listener if it runs with --postgres-listen",
            ));
        } else {
            let is_verified = self.has_tls || self.ca.is_some();
            let sslmode = if is_verified { "verify-full" } else { "prefer" };
            options.insert("sslmode".to_owned(), Some(sslmode.to_owned()));
            options.insert("dbname".to_owned(), Some("ids".to_owned()));
        }
        options.extend(self.changes());
        Ok(options)
    }
}

/// The responses of the nodes in a foreign server.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The cluster id of each node that responded, by its position.
    clusters: BTreeMap<usize, String>,
    failures: Vec<String>,
}

impl Probe {
    /// Connects from the shard to each node.
    pub(crate) async fn run(transaction: Transaction<'_>) -> Result<Self, Error> {
        let count = "SELECT cardinality(highwater.node_addresses())";
        let mut probe = Self::default();
        for node in 0..transaction.read(count).await?.pop().unwrap_or(1) {
            match probe_node(transaction, node, &[]).await? {
                Ok(cluster) => drop(probe.clusters.insert(node, cluster)),
                Err(failure) => probe
                    .failures
                    .push(format!("listener {}: {failure}", node + 1)),
            }
        }
        Ok(probe)
    }

    fn mentions(&self, words: &str) -> bool {
        self.failures.iter().any(|failure| failure.contains(words))
    }

    fn lacks_token(&self) -> bool {
        self.clusters.is_empty() && (self.mentions("password") || self.mentions("unauthenticated"))
    }

    fn require_cluster(&self, expected: &str) -> Result<(), Finding> {
        let Some((node, other)) = self.clusters.iter().find(|(_, it)| *it != expected) else {
            return Ok(());
        };
        Err(Finding::new(
            format!(
                "listener {} belongs to the cluster {other}, but --url to {expected}",
                node + 1
            ),
            format!("two clusters grant the same ids, so all shards must use one; see {SECTION}"),
        ))
    }

    /// Fails unless the shard can use these sequences in the `expected` cluster, and reaches no
    /// other cluster. Returns a warning for each node that it cannot use.
    pub(crate) async fn verify(
        &self,
        transaction: Transaction<'_>,
        expected: &str,
        sequences: &[&str],
    ) -> Result<Vec<Finding>, Error> {
        let shard = transaction.shard();
        self.require_cluster(expected)
            .map_err(|problem| problem.on(shard))?;
        let finding =
            |failure| Finding::new(format!("cannot use {failure}"), self.hint()).on(shard);
        let failures = self.failures.iter().map(finding).collect();
        let Some(&node) = self.clusters.keys().next() else {
            return Err(Error::Problems(failures));
        };
        for batch in sequences.chunks(PROBED_SEQUENCES) {
            if let Err(failure) = probe_node(transaction, node, batch).await? {
                let what = format!("its token cannot use a sequence: {failure}");
                return Err(Finding::new(what, format!("see {SECTION}"))
                    .on(shard)
                    .into());
            }
        }
        Ok(failures)
    }

    fn hint(&self) -> String {
        if self.mentions("highwater.inspect_node") {
            return CONVERT_HINT.to_owned();
        }
        if self.mentions("highwater_cluster_id") {
            return "upgrade the nodes to the release of this command".to_owned();
        }
        if self.mentions("certificate") || self.mentions("SSL") || self.mentions("TLS") {
            return format!(
                "pass the CA file's path on the database server to `convert --listener-ca`, or \
                 choose another --listener-sslmode; see {SECTION}"
            );
        }
        format!(
            "`convert --listener` needs the --postgres-listen addresses of this cluster's nodes, as \
             the database server reaches them, and replaces an invalid token; see {SECTION}"
        )
    }
}

/// Returns the cluster id of a node, or the reason why the shard cannot use it.
async fn probe_node(
    transaction: Transaction<'_>,
    node: usize,
    sequences: &[&str],
) -> Result<Result<String, String>, Error> {
    let query = format!(
        "SAVEPOINT probe; {}; SELECT to_json(highwater.inspect_node({node}, {}, true))",
        statement_timeout(PROBE_WAIT),
        array(sequences)
    );
    let result = match transaction.read::<String>(&query).await {
        Ok(cluster) => Ok(cluster.concat()),
        // The role has failed to create the function's permit.
        Err(error) if error.has_state(&[SqlState::CHECK_VIOLATION]) => {
            let role = &transaction.shard().setup.role;
            let what = format!("the role {role} may not test the link to the cluster");
            let hint = format!("run GRANT USAGE ON FOREIGN SERVER highwater TO {role};");
            return Err(Finding::new(what, hint).on(transaction.shard()).into());
        }
        Err(Error::Sql {
            message,
            state: Some(_),
            ..
        }) => Err(message),
        Err(error) => return Err(error),
    };
    transaction
        .execute("ROLLBACK TO probe; RELEASE probe")
        .await?;
    Ok(result)
}

/// Connects shards to one cluster. Those that need a token share one, which is created on demand.
#[derive(Debug)]
pub(crate) struct Linker<'a> {
    client: &'a Client,
    cluster: String,
    changes: ServerOptions,
    /// `None` if no shard needs a link.
    new_server: Option<&'a ServerOptions>,
    token: OnceCell<(TokenName, TokenSecret)>,
    /// Whether a shard may have committed the token.
    is_token_used: Cell<bool>,
}

impl<'a> Linker<'a> {
    pub(crate) async fn new(
        client: &'a Client,
        listener: &Listener,
        new_server: Option<&'a ServerOptions>,
    ) -> Result<Self, Error> {
        Ok(Self {
            client,
            cluster: client.cluster_id().await?,
            changes: listener.changes(),
            new_server,
            token: OnceCell::new(),
            is_token_used: Cell::new(false),
        })
    }

    /// Fails if a shard still reaches another cluster, which would keep granting the same ids, or if
    /// its new link would fail. It changes no shard.
    pub(crate) async fn rehearse(&self, shards: &[Shard]) -> Result<(), Error> {
        let linked = (shards.iter())
            .filter(|shard| shard.setup.server.is_some() || self.new_server.is_some());
        let rehearsed = each(linked, async |shard| {
            let work = async |transaction: Transaction<'_>| {
                // The routines may be damaged or missing.
                transaction.execute(&sql::install()).await?;
                if shard.setup.server.is_some() {
                    self.require_same_cluster(transaction).await?;
                }
                self.link(transaction, &[]).await
            };
            Box::pin(shard.transaction(End::Rollback, work)).await
        })
        .await;
        self.is_token_used.set(false);
        if rehearsed.is_err() {
            self.revoke_unused_token().await;
        }
        rehearsed.map(drop)
    }

    /// Fails if the shard's present addresses reach another cluster, and not this one.
    async fn require_same_cluster(&self, transaction: Transaction<'_>) -> Result<(), Error> {
        let probe = Probe::run(transaction).await?;
        if probe.clusters.values().any(|it| *it == self.cluster) {
            return Ok(());
        }
        let same = probe.require_cluster(&self.cluster);
        Ok(same.map_err(|problem| problem.on(transaction.shard()))?)
    }

    /// Creates or updates a shard's link, and proves that it works. Returns the warnings.
    pub(crate) async fn link(
        &self,
        transaction: Transaction<'_>,
        sequences: &[&str],
    ) -> Result<Vec<Finding>, Error> {
        let shard = transaction.shard();
        let Some(mut options) = self.new_server else {
            return Ok(Vec::new());
        };
        if let Some(current) = &shard.setup.server {
            options = &self.changes;
            // New addresses must not move a shard away from the cluster of its stored ids.
            if options
                .iter()
                .any(|(name, it)| current.get(name) != it.as_ref())
            {
                self.require_same_cluster(transaction).await?;
            }
        }
        let options = literal(serde_json::json!(options));
        transaction
            .execute(&format!("SELECT highwater.set_server({options})"))
            .await?;

        if shard.setup.server.is_some() {
            let probe = Probe::run(transaction).await?;
            if !probe.lacks_token() {
                return probe.verify(transaction, &self.cluster, sequences).await;
            }
        }
        let (name, secret) = self.token.get_or_try_init(|| self.create_token()).await?;
        let call = format!("SELECT highwater.set_token({}, $1)", literal(name));
        transaction
            .execute_with_secret(&call, secret.reveal())
            .await?;
        let probe = Probe::run(transaction).await?;
        let warnings = probe.verify(transaction, &self.cluster, sequences).await?;
        self.is_token_used.set(true);
        Ok(warnings)
    }

    /// The name is random, because the secret of an earlier run cannot be read or safely replaced.
    async fn create_token(&self) -> Result<(TokenName, TokenSecret), Error> {
        let secret = TokenSecret::generate();
        let name = format!("postgres-{:08x}", rand::random::<u32>()).parse::<TokenName>();
        let name = name.map_err(|error| Finding::new(error.to_string(), "report this bug"))?;
        let body = PutTokenBody {
            hash: blake3::hash(secret.reveal().as_bytes()).to_string(),
            scopes: Scopes::new(Vec::from_iter("lease:*".parse().ok())).ok(),
            limits: None,
            expires_in_seconds: None,
            overlap_seconds: None,
        };
        self.client.tokens().put(&name, &body).await?;
        Ok((name, secret))
    }

    /// Revokes the new token if no shard has stored it, because it may have reached a wrong address.
    pub(crate) async fn revoke_unused_token(&self) {
        if let Some((name, _)) = self.token.get().filter(|_| !self.is_token_used.get()) {
            // The error that left the token unused matters more.
            drop(self.client.tokens().revoke(name).await);
        }
    }
}
