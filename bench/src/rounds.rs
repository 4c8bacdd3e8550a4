//! Runs the measurement rounds. Each round starts every system in turn, measures it at each
//! concurrency and stops it. Only the system under test is running, and a temporary slowdown of the
//! machine affects all systems.

use std::time::Duration;

use crate::bench::{Bench, LoadSpec, log_progress};
use crate::error::BenchError;
use crate::limits;
use crate::peers::{self, Peer};
use crate::plan::{Plan, System};
use crate::process::Server;
use crate::report::data::{LimitKind, Sample, Subject, Work};

/// The machine's limits need less measurement time than a load.
const LIMIT_TIME_MAX: Duration = Duration::from_millis(500);
/// Back-to-back pairs per round. A single ratio varies by about 17%, which is more than the
/// distance to the target.
const PAIRS: u32 = 5;

/// Measures all systems in turn, once per round.
pub(crate) async fn run(
    bench: &mut Bench,
    plan: &Plan,
    peers: &mut [(System, Box<dyn Peer>)],
) -> Result<(), BenchError> {
    for round in 1..=plan.rounds {
        for (who, peer) in peers.iter_mut() {
            if *who == System::Limits {
                limits(bench, plan, round)?;
            }
            measure(bench, plan, peer.as_mut(), round).await?;
        }
    }
    for (_, peer) in peers {
        if let Some((subject, why)) = peer.skipped() {
            let what = subject.title().to_owned();
            bench.samples.push(Sample::Skipped { what, why });
        }
    }
    Ok(())
}

/// Measures Highwater and etcd again, directly after each other. In a normal round they are about
/// 30 s apart, and the machine's speed can change in that time.
///
/// Both systems run throughout. Pausing them would make etcd's timers fire more often per grant.
pub(crate) async fn back_to_back(
    bench: &mut Bench,
    plan: &Plan,
    peers: &mut [(System, Box<dyn Peer>)],
) -> Result<(), BenchError> {
    let is_compared = |who| matches!(who, System::Ours | System::Etcd);
    if plan.systems().filter(|who| is_compared(*who)).count() < 2 {
        return Ok(());
    }
    let mut running = Vec::new();
    for (_, peer) in peers.iter_mut().filter(|(who, _)| is_compared(*who)) {
        let servers = peers::start(peer.as_mut()).await?;
        running.push((&**peer, servers));
    }
    for round in 1..=plan.rounds * PAIRS {
        for (peer, servers) in &running {
            half_of_pair(bench, *peer, servers, round).await?;
        }
    }
    for (peer, servers) in running {
        peers::stop(peer, servers).await?;
    }
    Ok(())
}

async fn half_of_pair(
    bench: &mut Bench,
    peer: &dyn Peer,
    servers: &[Server],
    round: u32,
) -> Result<(), BenchError> {
    for offer in &peer.offers(peers::leader(peer).await?) {
        if let (Subject::Highwater | Subject::EtcdPut, 1) = (offer.subject, offer.leases) {
            let asked = LoadSpec {
                offer,
                work: Work::back_to_back(offer.subject),
                servers,
            };
            bench.load(asked, round).await?;
        }
    }
    Ok(())
}

fn limits(bench: &mut Bench, plan: &Plan, round: u32) -> Result<(), BenchError> {
    for kind in LimitKind::ALL {
        let time = plan.measured().min(LIMIT_TIME_MAX);
        let limit = limits::measure(kind, &bench.directory, time, round)?;
        log_progress(&format!(
            "round {round} · {} · {:.0}/s · p50 {:.3} ms · p99 {:.3} ms",
            kind.title(),
            limit.per_second,
            limit.p50_us / 1000.0,
            limit.p99_us / 1000.0
        ));
        bench.samples.push(Sample::Limit(limit));
    }
    Ok(())
}

async fn measure(
    bench: &mut Bench,
    plan: &Plan,
    peer: &mut dyn Peer,
    round: u32,
) -> Result<(), BenchError> {
    let servers = peers::start(peer).await?;
    let leader = peers::leader(peer).await?;
    for offer in peer.offers(leader) {
        let taken = |workers: &&usize| offer.workers.contains(workers);
        for workers in plan.conc.iter().filter(taken).copied() {
            let work = Work {
                leases: offer.leases,
                ..Work::plain(offer.subject, workers)
            };
            let asked = LoadSpec {
                offer: &offer,
                work,
                servers: &servers,
            };
            bench.load(asked, round).await?;
        }
    }
    peers::stop(peer, servers).await
}
