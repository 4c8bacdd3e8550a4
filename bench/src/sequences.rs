//! Many sequences: what a large table costs in grants, memory and time to start.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;

use crate::bench::{Bench, tell};
use crate::error::BenchError;
use crate::http::{HttpConnection, request};
use crate::leases::{Form, HttpSource, spread_name};
use crate::load::Fault;
use crate::measured::{mebibytes, rounded};
use crate::peers::{self, Highwater, Offer, Peer};
use crate::plan::Plan;
use crate::process::Server;
use crate::report::data::{Sample, Subject, Work};
use crate::usage::Meter;

/// Who ask for grants.
const WORKERS: usize = 64;
/// A table between one sequence and all of them.
const SOME: u32 = 1000;
/// These loads are so many times as long as others, and so is their warming up: what is looked for is a difference of a tenth.
const LONGER: u32 = 3;
/// Between a start and its load: a node first looks at all marks.
const SETTLING: Duration = Duration::from_secs(1);
/// Nodes that are told so build one snapshot after the other.
const SAVING: &[&str] = &["--snapshot-entries", "100"];
/// How many sequences are made by one request, which is the most that a node takes.
const MADE_AT_ONCE: u32 = 128;
const MAKERS: u32 = 16;

/// Measures tables of one, a thousand and as many sequences as asked for, in turn. Its rounds are counted on from those
/// that went before, so that a figure is compared with its neighbours only.
///
/// # Errors
/// Where a node does not serve, or a grant is not unique and rising.
pub(crate) async fn run(bench: &mut Bench, plan: &Plan) -> Result<(), BenchError> {
    let mut one = Table::made(bench, plan, 1, "the only sequence").await?;
    let mut some = Table::made(bench, plan, SOME, "some sequences").await?;
    let mut many = Table::made(bench, plan, plan.sequences, "many sequences").await?;
    let longer = (plan.warm() * LONGER, plan.measured() * LONGER);
    let times = std::mem::replace(&mut bench.times, longer);
    for round in plan.rounds + 1..=2 * plan.rounds {
        many.measure(bench, round, SAVING).await?;
        for table in [&mut one, &mut many, &mut some] {
            table.measure(bench, round, &[]).await?;
        }
    }
    bench.times = times;
    Ok(())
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

    /// Measures a start with these options, and a load.
    async fn measure(
        &mut self,
        bench: &mut Bench,
        round: u32,
        options: &'static [&'static str],
    ) -> Result<(), BenchError> {
        self.cluster.options = options;
        let (cluster, existing) = (&self.cluster, self.existing);
        let begun = Instant::now();
        let mut servers = started(cluster).await?;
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
            saving: options == SAVING,
            ..Work::plain(Subject::Highwater, WORKERS)
        };
        bench.load(&offer, work, &servers, round).await?;
        // A snapshot that is given up would be begun again under the next load.
        let unfinished = cluster.unfinished_snapshots();
        tell(&format!("{} nodes build a snapshot", unfinished.len()));
        for server in &mut servers {
            server
                .ready(async || !unfinished.iter().any(|file| file.exists()))
                .await?;
        }
        peers::end(cluster, servers).await
    }
}

async fn started(cluster: &Highwater) -> Result<Vec<Server>, BenchError> {
    let servers = (0..cluster.nodes()).map(|node| cluster.start(node));
    let mut servers = servers.collect::<Result<Vec<_>, _>>()?;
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
