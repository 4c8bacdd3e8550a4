//! `highwater serve`: runs one node.
//!
//! Merges flags, environment variables and the config file into a `Config`, builds the runtime, and
//! calls `node::run`. The first SIGTERM or SIGINT starts a graceful shutdown, and a second one
//! exits immediately.

mod bootstrap;
mod numeric_options;
mod security;

use std::io;
use std::mem::ManuallyDrop;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::pin::pin;

use clap::builder::BoolishValueParser;
use futures::future::{Either, select};
use highwater_client::Client;
use highwater_server::config::{
    API_LISTEN_DEFAULT, AutoCreate, ClusterFile, ClusterMode, Config, Exposure, JoinConfig,
    PEER_LISTEN_DEFAULT, QuotaRule, toml_reason,
};
use highwater_server::cross_site::WebOrigin;
use highwater_server::node;
use highwater_server::types::{Address, AddressError, NodeId};
use rustix::process::{Resource, Rlimit, Signal, getpid, getrlimit, kill_process, setrlimit};
use serde::Deserialize;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::{self, unix::SignalKind};
use tokio::sync::oneshot;

use self::bootstrap::BootstrapArgs;
use self::numeric_options::NumericOptions;
use self::security::SecurityFiles;
use super::error::{CliError, Exit};
use super::logging::{self, LogFormat};

/// The default data directory.
const DATA_DIR_DEFAULT: &str = "./highwater-data";

const EXAMPLES: &str = "\
Examples:
  highwater serve                  one node on 127.0.0.1:7101, ./highwater-data
  highwater init --data-dir ./data/1        once, before the first start
  highwater serve --cluster cluster.toml --node 1 --data-dir ./data/1 \\
    --require-init
  highwater serve --join http://127.0.0.1:7101 --data-dir ./data/4 \\
    --listen 127.0.0.1:7104 --peer-listen 127.0.0.1:7204

The cluster file is the same on every machine:
  [cluster]
  name = \"local\"
  [[node]]
  id = 1
  api = \"127.0.0.1:7101\"
  peer = \"127.0.0.1:7201\"";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// The file that describes the cluster, the same on every machine
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CLUSTER")]
    pub(super) cluster: Option<PathBuf>,
    /// Which node of the cluster file this is
    #[arg(long, value_name = "N", env = "HIGHWATER_NODE")]
    pub(super) node: Option<NodeId>,
    /// Become a new node of the cluster that these nodes belong to, unless the data directory is in one already
    #[arg(
        long,
        value_name = "URL,…",
        env = "HIGHWATER_JOIN",
        value_delimiter = ','
    )]
    pub(super) join: Vec<String>,
    #[command(flatten)]
    bootstrap: BootstrapArgs,
    /// Where this node keeps what must survive; ./highwater-data by default, ./highwater-data/N with a cluster file
    #[arg(long, value_name = "DIR", env = "HIGHWATER_DATA_DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Where workers reach this node; the cluster file's api, or 127.0.0.1:7101
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_LISTEN")]
    pub(super) listen: Option<Address>,
    /// Serve all that needs the scopes read and admin at this address only: changes, lists, /metrics, backups
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_ADMIN_LISTEN")]
    pub(super) admin_listen: Option<Address>,
    /// Where its peers reach this node; the cluster file's peer, or 127.0.0.1:7201
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_PEER_LISTEN")]
    pub(super) peer_listen: Option<Address>,
    /// A TOML file with settings
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// The file of the first admin's token, the same for every node; made with a new token where it is missing. With it, every request
    /// needs a token
    #[arg(long, value_name = "FILE", env = "HIGHWATER_ADMIN_TOKEN_FILE")]
    pub(super) admin_token_file: Option<PathBuf>,
    #[command(flatten)]
    protection: SecurityFiles,
    /// Listen beyond this machine where nothing protects the node
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_INSECURE", value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) insecure: Option<bool>,
    /// How often a leader shows that it is there, in milliseconds; election time-outs are 3 to 6 times as long; 40 by default
    #[arg(long, value_name = "N", env = "HIGHWATER_HEARTBEAT_MS")]
    pub(super) heartbeat_ms: Option<u64>,
    /// A lease of a sequence that is not there makes it, with the default settings, where it is refused otherwise
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_AUTO_CREATE", value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) auto_create: Option<bool>,
    /// Free space on the data directory's disk, in MiB, below which this node leads no more and proposes nothing; 0 for
    /// no such limit; 64 by default
    #[arg(long, value_name = "N", env = "HIGHWATER_DISK_FREE_MIB_MIN")]
    pub(super) disk_free_mib_min: Option<u64>,
    /// After how many log entries a snapshot is taken: fewer make log and restart shorter and cost more writing; 10000 by
    /// default
    #[arg(long, value_name = "N", env = "HIGHWATER_SNAPSHOT_ENTRIES")]
    pub(super) snapshot_entries: Option<u64>,
    /// Know no later feature level than this one, although the program does: as long as one member does not know a level, the
    /// cluster keeps off it, and every node can go back to a program that does not know it
    #[arg(long, value_name = "N", env = "HIGHWATER_FEATURE_LEVEL_MAX")]
    pub(super) feature_level_max: Option<u32>,
    /// Threads that serve requests and peers; half of the cores by default, but 4 at most
    #[arg(long, value_name = "N", env = "HIGHWATER_THREADS")]
    pub(super) threads: Option<usize>,
    /// What may be leased at this node by everybody together from a sequence, or from all of one prefix, such as 'photos*
    /// requests_per_second=50 ids_per_second=10000 lease_max=1000'; more is refused
    #[arg(
        long,
        value_name = "RULE,…",
        env = "HIGHWATER_QUOTA",
        value_delimiter = ','
    )]
    pub(super) quota: Vec<QuotaRule>,
    /// Accept browser requests from pages of these origins and under their host names, for example https://ids.example.com
    #[arg(
        long,
        value_name = "ORIGIN,…",
        env = "HIGHWATER_ALLOWED_ORIGIN",
        value_delimiter = ','
    )]
    pub(super) allowed_origin: Vec<WebOrigin>,
    /// Tell in this file who changed what and who was refused: one JSON object a line, 16 MiB and then the next file
    #[arg(long, value_name = "FILE", env = "HIGHWATER_AUDIT_LOG")]
    pub(super) audit_log: Option<PathBuf>,
    /// Tell in this file who got which values at this node: one JSON object a range, 256 MiB and then the next file
    #[arg(long, value_name = "FILE", env = "HIGHWATER_GRANT_LOG")]
    pub(super) grant_log: Option<PathBuf>,
    /// How log lines are written, to standard error
    #[arg(
        long,
        value_name = "FORMAT",
        env = "HIGHWATER_LOG_FORMAT",
        default_value = "text"
    )]
    pub(super) log_format: LogFormat,
    /// End when standard input does: so a harness leaves no node behind, however it ends
    #[arg(long, hide = true)]
    pub(super) end_with_stdin: bool,
}

/// The contents of the config file. Flags and environment variables take precedence.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    quota: Option<Vec<QuotaRule>>,
    allowed_origin: Option<Vec<WebOrigin>>,
    cluster: Option<PathBuf>,
    node: Option<NodeId>,
    join: Option<Vec<String>>,
    require_init: Option<bool>,
    cluster_id: Option<String>,
    data_dir: Option<PathBuf>,
    listen: Option<Address>,
    peer_listen: Option<Address>,
    admin_listen: Option<Address>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    cluster_secret_file: Option<PathBuf>,
    peer_tls_cert: Option<PathBuf>,
    peer_tls_key: Option<PathBuf>,
    peer_tls_ca: Option<PathBuf>,
    ca_cert: Option<PathBuf>,
    insecure: Option<bool>,
    heartbeat_ms: Option<u64>,
    auto_create: Option<bool>,
    disk_free_mib_min: Option<u64>,
    snapshot_entries: Option<u64>,
    feature_level_max: Option<u32>,
    threads: Option<usize>,
    audit_log: Option<PathBuf>,
    grant_log: Option<PathBuf>,
    admin_token_file: Option<PathBuf>,
}

pub(super) fn run(args: Args) -> Result<Exit, CliError> {
    if args.end_with_stdin {
        end_with_stdin()?;
    }
    logging::start(args.log_format);
    raise_open_files_limit();
    let config = config(args)?;
    let runtime = runtime(config.threads.count()).map_err(|source| CliError::Runtime { source })?;
    // Never drop the runtime: that would wait for threads and tasks that are blocked on a hung
    // disk.
    let runtime = ManuallyDrop::new(runtime);
    // Spawn the node as a task. Polling it in `block_on` would wake this thread many times per
    // commit.
    let serving = runtime.spawn(serve(config));
    runtime
        .block_on(serving)
        .unwrap_or_else(|result| resume_unwind(result.into_panic()))
}

/// Builds the Tokio runtime. With one thread it uses the current-thread scheduler, which avoids the
/// cost of work stealing.
fn runtime(threads: usize) -> io::Result<Runtime> {
    if threads == 1 {
        return Builder::new_current_thread().enable_all().build();
    }
    Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
}

/// Runs the node. The first signal starts a graceful shutdown, and the second returns without
/// waiting for it.
async fn serve(config: Config) -> Result<Exit, CliError> {
    let mut signals = Signals::listen().map_err(|source| CliError::Runtime { source })?;
    let (stop, stopped) = oneshot::channel();
    let node = node::run(
        config,
        Box::pin(async move {
            // The sender outlives the node, so this cannot fail early.
            stopped.await.ok();
        }),
    );
    let second_signal = async {
        signals.next().await;
        stop.send(()).ok();
        signals.next().await;
    };
    match select(pin!(node), pin!(second_signal)).await {
        Either::Left((result, _)) => result.map(|()| Exit::Ok).map_err(CliError::Server),
        Either::Right(((), _)) => Ok(Exit::Ok),
    }
}

/// The shutdown signals: SIGTERM from a supervisor and SIGINT from a terminal.
struct Signals {
    terminate: signal::unix::Signal,
    interrupt: signal::unix::Signal,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal::unix::signal(SignalKind::terminate())?,
            interrupt: signal::unix::signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        select(pin!(self.terminate.recv()), pin!(self.interrupt.recv())).await;
    }
}

impl ConfigFile {
    fn take_security_files(&mut self) -> SecurityFiles {
        SecurityFiles {
            tls_cert: self.tls_cert.take(),
            tls_key: self.tls_key.take(),
            cluster_secret_file: self.cluster_secret_file.take(),
            peer_tls_cert: self.peer_tls_cert.take(),
            peer_tls_key: self.peer_tls_key.take(),
            peer_tls_ca: self.peer_tls_ca.take(),
            ca_cert: self.ca_cert.take(),
        }
    }
}

/// Builds the node's configuration. In order of precedence: flags and environment variables, the
/// config file, the cluster file, the defaults.
fn config(args: Args) -> Result<Config, CliError> {
    let mut file = match &args.config {
        Some(path) => read_config_file(path)?,
        None => ConfigFile::default(),
    };
    let numeric_options = NumericOptions::merge(&args, &file);
    let bootstrap = args.bootstrap.guard(&file)?;
    let protection = args.protection.or(file.take_security_files());
    let listen = args.listen.or(file.listen);
    let peer_listen = args.peer_listen.or(file.peer_listen);
    let data_dir = args.data_dir.or(file.data_dir);
    let join = match args.join {
        urls if urls.is_empty() => file.join.unwrap_or_default(),
        urls => urls,
    };
    let mut config = match (args.cluster.or(file.cluster), args.node.or(file.node)) {
        (Some(path), Some(node)) => {
            let members = ClusterFile::read(&path)?;
            let own = PathBuf::from(DATA_DIR_DEFAULT).join(node.to_string());
            Config::member(&members, node, data_dir.unwrap_or(own))?
        }
        (Some(_), None) | (None, Some(_)) => {
            return Err(CliError::usage(
                "--cluster and --node go together: give both or neither",
            ));
        }
        (None, None) => Config::new(
            data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into()),
            address(&listen, API_LISTEN_DEFAULT)?,
            address(&peer_listen, PEER_LISTEN_DEFAULT)?,
        ),
    };
    if !join.is_empty() {
        if let ClusterMode::Formation { .. } = config.mode {
            return Err(CliError::usage(
                "--join and --cluster exclude each other: a cluster that is there is joined, a new one formed",
            ));
        }
        // Validate the URLs and CA certificates now, before the node creates any file.
        let nodes = Client::builder().nodes(&join);
        let authorities = protection.ca_cert.clone();
        match &authorities {
            Some(file) => nodes.ca_certificate(file).build()?,
            None => nodes.build()?,
        };
        config.mode = ClusterMode::Join(JoinConfig {
            urls: join,
            ca_file: authorities,
        });
    }
    config.bootstrap = bootstrap;
    config.security = protection.into_config()?;
    config.api_listen = listen.unwrap_or(config.api_listen);
    config.peer_listen = peer_listen.unwrap_or(config.peer_listen);
    config.admin_listen = args.admin_listen.or(file.admin_listen);
    config.check_distinct_addresses()?;
    if args.insecure.or(file.insecure) == Some(true) {
        config.exposure = Exposure::Insecure;
    }
    config.admin_token_file = args.admin_token_file.or(file.admin_token_file);
    if args.auto_create.or(file.auto_create) == Some(true) {
        config.auto_create = AutoCreate::On;
    }
    config.allowed_origins = match args.allowed_origin {
        origins if origins.is_empty() => file.allowed_origin.unwrap_or_default(),
        origins => origins,
    };
    config.audit_log = args.audit_log.or(file.audit_log);
    config.grant_log = args.grant_log.or(file.grant_log);
    numeric_options.apply(&mut config)?;
    Ok(config)
}

pub(super) fn address(given: &Option<Address>, default: &str) -> Result<Address, CliError> {
    match given {
        Some(address) => Ok(address.clone()),
        None => default
            .parse()
            .map_err(|error: AddressError| CliError::usage(&error.to_string())),
    }
}

fn read_config_file(path: &Path) -> Result<ConfigFile, CliError> {
    let name = path.display();
    let text = std::fs::read_to_string(path).map_err(|source| CliError::Open {
        name: name.to_string(),
        source,
    })?;
    toml::from_str(&text)
        .map_err(|error| CliError::usage(&format!("{name}: {}", toml_reason(&text, &error))))
}

/// Raises the soft limit on open files to the hard limit. Each connection needs a descriptor, and
/// the default is often 1,024.
fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "limit of open files not raised");
    }
}

/// Starts a thread that kills this process with SIGKILL when standard input closes.
///
/// The parent process holds the other end of the pipe, and the kernel closes it however the parent
/// exits.
fn end_with_stdin() -> Result<(), CliError> {
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(|| {
            // Discard any input. Treat a read error like end of file.
            drop(io::copy(&mut io::stdin().lock(), &mut io::sink()));
            if let Err(error) = kill_process(getpid(), Signal::KILL) {
                tracing::error!(%error, "cannot end with standard input");
            }
        })
        .map(drop)
        .map_err(|source| CliError::Runtime { source })
}
