//! Measures how a large number of sequences affects throughput, memory and startup time.

use std::iter::zip;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;

use crate::bench::{Bench, LoadSpec, log_progress};
use crate::error::BenchError;
use crate::http::{HttpConnection, request};
use crate::leases::{HttpSource, Naming, RequestKind, spread_name};
use crate::load::Fault;
use crate::measurement::rounded;
use crate::peers::{self, Highwater, Offer, Setup};
use crate::process::Server;
use crate::report::data::{Sample, Subject, WORKERS, Work};

/// The duration of the load during snapshots, as a multiple of `--secs`. It covers a whole snapshot
/// of a million sequences, including its fsync and the cleanup after it.
const LONGER_SAVING: u32 = 14;
/// The pause between startup and load. A node scans all high-water marks after it starts.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Options that make nodes build snapshots continuously.
const SNAPSHOT_OPTIONS: &[&str] = &["--snapshot-entries", "100"];
/// Sequences created per request, which is the most that a node accepts.
const IMPORT_BATCH: u32 = 128;
const IMPORTERS: u32 = 16;

/// Measures a table of the configured size, and then once more during snapshots. A table with 1
/// sequence is only restarted, because the `load` part measures its throughput.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let plan = bench.plan;
    let one = Table::create(bench, 1, "the only sequence").await?;
    let mut many = Table::create(bench, plan.sequences, "many sequences").await?;
    for round in 1..=plan.rounds {
        one.start(bench).await?.stop().await?;
        let table = many.start(bench).await?;
        bench
            .load(table.load_spec(), plan.headline(), round)
            .await?;
        table.stop().await?;
    }

    many.cluster.options = SNAPSHOT_OPTIONS;
    let table = many.start(bench).await?;
    let before = many.cluster.snapshots();
    let time = plan.measured() * LONGER_SAVING;
    bench.load(table.load_spec(), time, 1).await?;
    if zip(before, many.cluster.snapshots())
        .any(|(before, now)| before == now && !now.iter().any(|file| is_unfinished(file)))
    {
        return Err(BenchError::NoSnapshot);
    }
    peers::stop(table.cluster, table.servers).await
}

/// A stopped cluster that holds exactly `existing` sequences.
struct Table {
    cluster: Highwater,
    existing: u32,
    /// The counter name under which its grants are checked.
    counter: &'static str,
}

impl Table {
    async fn create(
        bench: &mut Bench<'_>,
        existing: u32,
        counter: &'static str,
    ) -> Result<Self, BenchError> {
        let cluster = peers::highwater(bench, Setup::Http)?;
        let servers = start_cluster(&cluster).await?;
        let begun = Instant::now();
        create_sequences(&cluster.addresses_from(0), spread_name, existing).await?;
        let seconds = begun.elapsed().as_secs_f64();
        log_progress(&format!("{existing} sequences created in {seconds:.1} s"));
        peers::stop(&cluster, servers).await?;
        Ok(Self {
            cluster,
            existing,
            counter,
        })
    }

    /// Starts the cluster and records its startup time.
    async fn start(&self, bench: &mut Bench<'_>) -> Result<RunningTable<'_>, BenchError> {
        let cluster = &self.cluster;
        let existing = self.existing;
        let begun = Instant::now();
        let servers = start_cluster(cluster).await?;
        let seconds = rounded(begun.elapsed().as_secs_f64());
        log_progress(&format!("{existing} sequences · started in {seconds:.2} s"));
        bench.record(Sample::Start { existing, seconds });

        tokio::time::sleep(SETTLE_TIME).await;
        let addresses = cluster.addresses_from(peers::leader(cluster).await?);
        let source = HttpSource::new(addresses, RequestKind::Spread(spread_name, existing));
        let offer = Offer::new(Subject::Highwater, self.counter, source);
        let work = Work {
            sequences: existing,
            saving: cluster.options == SNAPSHOT_OPTIONS,
            ..Work::plain(Subject::Highwater, WORKERS)
        };
        Ok(RunningTable {
            cluster,
            servers,
            offer,
            work,
        })
    }
}

/// A running [`Table`].
struct RunningTable<'a> {
    cluster: &'a Highwater,
    servers: Vec<Server>,
    offer: Offer,
    work: Work,
}

impl RunningTable<'_> {
    fn load_spec(&self) -> LoadSpec<'_> {
        LoadSpec {
            offer: &self.offer,
            work: self.work,
            servers: &self.servers,
        }
    }

    async fn stop(mut self) -> Result<(), BenchError> {
        // Wait for unfinished snapshots. An aborted snapshot would be rebuilt during the next load.
        for (server, files) in zip(&mut self.servers, self.cluster.snapshots()) {
            let builds = || {
                files
                    .iter()
                    .any(|file| is_unfinished(file) && file.exists())
            };
            server.wait_until_ready(async || !builds()).await?;
        }
        peers::stop(self.cluster, self.servers).await
    }
}

fn is_unfinished(snapshot: &Path) -> bool {
    snapshot.extension() == Some("new".as_ref())
}

async fn start_cluster(cluster: &Highwater) -> Result<Vec<Server>, BenchError> {
    let mut servers = peers::launch(cluster)?;
    cluster.wait_until_ready(&mut servers).await?;
    Ok(servers)
}

/// Creates all sequences through the import endpoint.
pub(crate) async fn create_sequences(
    addresses: &[SocketAddr],
    name: Naming,
    existing: u32,
) -> Result<(), BenchError> {
    let mut importers = JoinSet::new();
    for (importer, address) in (0..IMPORTERS).zip(addresses.iter().cycle().copied()) {
        importers.spawn(import_part(address, importer, name, existing));
    }
    for imported in importers.join_all().await {
        imported.map_err(BenchError::worker(Subject::Highwater))?;
    }
    Ok(())
}

async fn import_part(
    address: SocketAddr,
    importer: u32,
    name: Naming,
    existing: u32,
) -> Result<(), Fault> {
    let mut http = HttpConnection::open(address, None).await?;
    let all: Vec<u32> = (0..existing)
        .filter(|number| number % IMPORTERS == importer)
        .collect();
    let batch = usize::try_from(IMPORT_BATCH).unwrap_or(1);
    for numbers in all.chunks(batch) {
        let sequence = |number: &u32| json!({"sequence": name(*number), "at_least": 0});
        let body: Vec<_> = numbers.iter().map(sequence).collect();
        let body = json!(body).to_string();
        let (status, response) = http
            .exchange(&request("POST", "/v1/sequences", "", &body))
            .await?;
        if status != 200 {
            return Err(Fault::lost(String::from_utf8_lossy(response).into_owned()));
        }
    }
    Ok(())
}
