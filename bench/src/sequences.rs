//! Many sequences: what a large table costs in grants, memory and time to start.

use std::iter::zip;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;

use crate::bench::{Asked, Bench, tell};
use crate::error::BenchError;
use crate::http::{HttpConnection, request};
use crate::leases::{Form, HttpSource, spread_name};
use crate::load::Fault;
use crate::measured::{mebibytes, rounded};
use crate::peers::{self, Highwater, Offer};
use crate::plan::Plan;
use crate::process::Server;
use crate::report::data::{Sample, Subject, Work};
use crate::usage::Meter;

/// Who ask for grants.
const WORKERS: usize = 64;
/// A table between one sequence and all of them.
const SOME: u32 = 1000;
/// These loads are so many times as long as others: what is looked for is a difference of a tenth.
const LONGER: u32 = 3;
/// The same while snapshots are built: a whole one of a million fits in, with its sync and what is freed after it.
const LONGER_SAVING: u32 = 14;
/// Between a start and its load: a node first looks at all marks.
const SETTLING: Duration = Duration::from_secs(1);
/// Nodes that are told so build one snapshot after the other.
const SAVING: &[&str] = &["--snapshot-entries", "100"];
/// How many sequences are made by one request, which is the most that a node takes.
const MADE_AT_ONCE: u32 = 128;
const MAKERS: u32 = 16;

/// Measures tables of a thousand and of as many sequences as asked for, each in turns with a table of one. Each such pair is a round
/// by itself.
///
/// # Errors
/// Where a node does not serve, or a grant is not unique and rising.
pub(crate) async fn run(bench: &mut Bench, plan: &Plan) -> Result<(), BenchError> {
    let one = Table::made(bench, plan, 1, "the only sequence").await?;
    let some = Table::made(bench, plan, SOME, "some sequences").await?;
    let mut many = Table::made(bench, plan, plan.sequences, "many sequences").await?;
    let mut rounds = plan.rounds + 1..;
    let tables = (0..plan.rounds).flat_map(|_| [&some, &many]);
    for (table, round) in tables.zip(&mut rounds) {
        let (base, table) = (one.start(bench).await?, table.start(bench).await?);
        bench
            .loads_in_turns([base.asked(), table.asked()], LONGER, round)
            .await?;
        base.end().await?;
        table.end().await?;
    }

    many.cluster.options = SAVING;
    let (base, table) = (one.start(bench).await?, many.start(bench).await?);
    for (_, round) in (0..plan.rounds).zip(rounds) {
        let before = many.cluster.snapshots();
        bench
            .loads_in_turns([base.asked(), table.asked()], LONGER_SAVING, round)
            .await?;
        if zip(before, many.cluster.snapshots())
            .any(|(before, now)| before == now && !now.iter().any(|file| is_unfinished(file)))
        {
            return Err(BenchError::NoSnapshot);
        }
    }
    base.end().await?;
    table.end().await
}

/// A cluster that has so many sequences and no other, and does not run.
struct Table {
    cluster: Highwater,
    existing: u32,
    /// Under which name its grants are verified.
    counter: &'static str,
}

impl Table {
    async fn made(
        bench: &Bench,
        plan: &Plan,
        existing: u32,
        counter: &'static str,
    ) -> Result<Self, BenchError> {
        let directory = bench.directory.join(counter);
        std::fs::create_dir_all(&directory).map_err(BenchError::file(&directory, "made"))?;
        let cluster = Highwater::new(plan.program.clone(), directory)?;
        let servers = started(&cluster).await?;
        let begun = Instant::now();
        make(&cluster.from(0), existing).await?;
        let seconds = begun.elapsed().as_secs_f64();
        tell(&format!("{existing} sequences made in {seconds:.1} s"));
        peers::end(&cluster, servers).await?;
        Ok(Self {
            cluster,
            existing,
            counter,
        })
    }

    /// Starts it, and measures that.
    async fn start(&self, bench: &mut Bench) -> Result<Serving<'_>, BenchError> {
        let (cluster, existing) = (&self.cluster, self.existing);
        let begun = Instant::now();
        let servers = started(cluster).await?;
        let seconds = rounded(begun.elapsed().as_secs_f64());
        let memory_mib = mebibytes(Meter::new(&servers, &bench.directory).memory());
        tell(&format!(
            "{existing} sequences · started in {seconds:.2} s · {memory_mib:.0} MiB"
        ));
        bench.samples.push(Sample::Start {
            existing,
            seconds,
            memory_mib,
        });

        tokio::time::sleep(SETTLING).await;
        let addresses = cluster.from(peers::leader(cluster).await?);
        let source = HttpSource::new(addresses, Form::Spread(existing));
        let offer = Offer::new(Subject::Highwater, self.counter, source);
        let work = Work {
            sequences: existing,
            existing,
            saving: cluster.options == SAVING,
            in_turns: true,
            ..Work::plain(Subject::Highwater, WORKERS)
        };
        Ok(Serving {
            cluster,
            servers,
            offer,
            work,
        })
    }
}

/// The same while it runs.
struct Serving<'a> {
    cluster: &'a Highwater,
    servers: Vec<Server>,
    offer: Offer,
    work: Work,
}

impl Serving<'_> {
    fn asked(&self) -> Asked<'_> {
        Asked {
            offer: &self.offer,
            work: self.work,
            servers: &self.servers,
        }
    }

    async fn end(mut self) -> Result<(), BenchError> {
        // A snapshot that is given up would be begun again under the next load.
        for (server, files) in zip(&mut self.servers, self.cluster.snapshots()) {
            let builds = || {
                files
                    .iter()
                    .any(|file| is_unfinished(file) && file.exists())
            };
            server.ready(async || !builds()).await?;
        }
        peers::end(self.cluster, self.servers).await
    }
}

fn is_unfinished(snapshot: &Path) -> bool {
    snapshot.extension() == Some("new".as_ref())
}

async fn started(cluster: &Highwater) -> Result<Vec<Server>, BenchError> {
    let mut servers = peers::launch(cluster)?;
    cluster.serving(&mut servers).await?;
    Ok(servers)
}

/// Makes all sequences, by the import verb.
async fn make(addresses: &[SocketAddr], existing: u32) -> Result<(), BenchError> {
    let mut makers = JoinSet::new();
    for (maker, address) in (0..MAKERS).zip(addresses.iter().cycle().copied()) {
        makers.spawn(make_part(address, maker, existing));
    }
    for made in makers.join_all().await {
        made.map_err(|fault| BenchError::Worker {
            subject: Subject::Highwater,
            fault,
        })?;
    }
    Ok(())
}

async fn make_part(address: SocketAddr, maker: u32, existing: u32) -> Result<(), Fault> {
    let mut http = HttpConnection::open(address).await?;
    let all: Vec<u32> = (0..existing)
        .filter(|number| number % MAKERS == maker)
        .collect();
    let at_once = usize::try_from(MADE_AT_ONCE).unwrap_or(1);
    for numbers in all.chunks(at_once) {
        let sequence = |number: &u32| json!({"sequence": spread_name(*number), "at_least": 0});
        let body: Vec<_> = numbers.iter().map(sequence).collect();
        let body = json!(body).to_string();
        let (status, said) = http
            .exchange(&request("POST", "/v1/sequences", &body))
            .await?;
        if status != 200 {
            return Err(Fault::lost(String::from_utf8_lossy(said).into_owned()));
        }
    }
    Ok(())
}
