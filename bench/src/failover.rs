//! Measures failover. The leader receives a signal while workers send requests to the other nodes.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use crate::bench::{Bench, log_progress};
use crate::checker::Received;
use crate::error::BenchError;
use crate::load::Workers;
use crate::measurement::rounded;
use crate::peers::{self, Offer, Peer, Setup, Timeouts};
use crate::plan::System;
use crate::process::{Server, WAIT_TIMEOUT};
use crate::report::data::{Failover, Failure, Sample};

const WORKERS: usize = 8;
/// How long the load runs before the signal, and again after the recovery.
const STEADY_TIME: Duration = Duration::from_millis(300);
/// The time allowed for a restarted node to catch up and for all nodes to agree on the leader.
const SETTLE_TIME: Duration = Duration::from_millis(1000);
/// The interval at which workers are added during an outage. etcd holds a request that the old
/// leader lost for 7 s, so with only the first workers it would seem to be down for that long.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for the leader to exit after SIGTERM. It transfers leadership first.
const EXIT_TIME_MAX: Duration = Duration::from_secs(1);

/// A cluster has a trial of each of these failures in every nth round.
type Intervals = Vec<(Failure, u32)>;

/// A running cluster.
struct Cluster {
    peer: Box<dyn Peer>,
    servers: Vec<Server>,
    intervals: Intervals,
    settled_at: Instant,
}

/// Runs the trials of all systems in interleaved rounds. A system that fails is left out of later
/// rounds.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    use Failure::{Crash, Shutdown, Silence};

    let highwater: Box<dyn Peer> = Box::new(peers::highwater(bench, Setup::Http)?);
    let mut systems = vec![(highwater, vec![(Crash, 1), (Silence, 3), (Shutdown, 3)])];
    for system in bench.plan.systems(&[System::Etcd, System::Tsoracle]) {
        let intervals = match system {
            System::Etcd => vec![(Crash, 3), (Silence, 3), (Shutdown, 5)],
            _ => vec![(Crash, 5), (Silence, 5), (Shutdown, 5)],
        };
        let created = peers::create(bench, system);
        systems.extend(bench.record_failure(created).map(|peer| (peer, intervals)));
    }
    if !bench.plan.systems(&[System::Etcd]).is_empty() {
        let created = peers::etcd(bench, Timeouts::Highwater);
        if let Some(tuned) = bench.record_failure(created) {
            systems.push((Box::new(tuned), vec![(Silence, 3)]));
        }
    }
    run_trials(bench, systems, bench.plan.trials).await
}

/// Runs the trials of these systems, none of which is running.
pub(crate) async fn run_trials(
    bench: &mut Bench<'_>,
    systems: Vec<(Box<dyn Peer>, Intervals)>,
    rounds: u32,
) -> Result<(), BenchError> {
    let mut clusters = Vec::new();
    for (mut peer, intervals) in systems {
        let started = peers::start(peer.as_mut()).await;
        clusters.extend(bench.record_failure(started).map(|servers| Cluster {
            peer,
            servers,
            intervals,
            settled_at: Instant::now() + SETTLE_TIME,
        }));
    }
    for round in 0..rounds {
        for failure in Failure::ALL {
            for mut cluster in std::mem::take(&mut clusters) {
                let measured = cluster.trial_if_due(bench, failure, round).await;
                clusters.extend(bench.record_failure(measured).map(|()| cluster));
            }
        }
    }
    for mut cluster in clusters {
        cluster
            .servers
            .iter_mut()
            .try_for_each(Server::check_running)?;
    }
    Ok(())
}

impl Cluster {
    /// Measures one failover and restarts the old leader.
    async fn trial_if_due(
        &mut self,
        bench: &mut Bench<'_>,
        failure: Failure,
        round: u32,
    ) -> Result<(), BenchError> {
        let mut intervals = self.intervals.iter();
        if !intervals.any(|(kind, nth)| *kind == failure && round.is_multiple_of(*nth)) {
            return Ok(());
        }
        sleep_until(self.settled_at).await;
        let leader = peers::leader(self.peer.as_ref()).await?;
        let Some(source) = self.peer.source_without(leader) else {
            return Ok(());
        };
        let offer = Offer {
            source,
            ..self.peer.main_offer(leader)
        };
        let mut server = self.servers.remove(leader);
        measure(bench, &offer, &mut server, failure).await?;
        // The old process must exit before its replacement binds the same ports.
        server.stop(Signal::KILL).await?;
        self.servers.insert(leader, self.peer.start(leader)?);
        self.peer.ready(&mut self.servers).await?;
        self.settled_at = Instant::now() + SETTLE_TIME;
        Ok(())
    }
}

/// Fails if grants do not resume, overlap or are out of order.
async fn measure(
    bench: &mut Bench<'_>,
    offer: &Offer,
    leader: &mut Server,
    failure: Failure,
) -> Result<(), BenchError> {
    let subject = offer.subject;
    let mut workers = offer.start_workers(WORKERS).await?;
    workers.run_for(STEADY_TIME).await;
    let lost_ns = workers.now_ns();
    match failure {
        Failure::Crash => leader.signal(Signal::KILL)?,
        Failure::Silence => leader.pause()?,
        Failure::Shutdown => {
            leader.signal(Signal::TERM)?;
            let deadline = Instant::now() + EXIT_TIME_MAX;
            while !leader.has_exited()? && Instant::now() < deadline {
                sleep(ARRIVAL_INTERVAL).await;
                workers.add();
            }
        }
    }
    wait_for_grant(&mut workers).await;
    let recovered_ns = workers.now_ns();
    workers.run_for(STEADY_TIME).await;
    let mut seen = workers.stop().await;

    let (next_grant_ms, gap_ms) =
        failover_times(&seen.received, lost_ns).ok_or(BenchError::NoGrant {
            subject,
            within: WAIT_TIMEOUT,
        })?;
    bench.check(offer, &mut seen.received)?;
    let stalled = seen.in_flight_ns.iter();
    let stalled = stalled.filter(|sent_ns| **sent_ns < recovered_ns).count();
    log_progress(&format!(
        "{} · {} · next grant after {next_grant_ms:.0} ms · longest pause {gap_ms:.0} ms · stalled {stalled} · errors {:?}",
        subject.title(),
        failure.title(),
        seen.faults
    ));
    bench.record(Sample::Failover(Failover {
        subject,
        failure,
        next_grant_ms,
        gap_ms,
        faults: seen.faults.values().sum(),
        stalled: u64::try_from(stalled).unwrap_or(u64::MAX),
    }));
    Ok(())
}

/// Adds workers until a request that is sent from now on succeeds, for up to [`WAIT_TIMEOUT`].
async fn wait_for_grant(workers: &mut Workers) {
    let begun_ns = workers.now_ns();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        sleep(ARRIVAL_INTERVAL).await;
        if begun_ns < workers.latest_sent_ns() || deadline <= Instant::now() {
            return;
        }
        workers.add();
    }
}

/// Returns the time from the leader's loss to the first response to a request sent after it, and
/// the longest time after the loss without a response. Both are in milliseconds. Returns `None` if
/// there is no such response.
fn failover_times(received: &[Received], lost_ns: u64) -> Option<(f64, f64)> {
    let later = received.iter().filter(|grant| lost_ns < grant.sent_ns);
    let next_ns = later.map(|grant| grant.received_ns).min()?;
    let mut responses: Vec<u64> = received.iter().map(|grant| grant.received_ns).collect();
    // A pause that began earlier has another cause, so only its remainder counts.
    responses.retain(|received_ns| lost_ns < *received_ns);
    responses.push(lost_ns);
    responses.sort_unstable();
    let gaps = responses
        .windows(2)
        .filter_map(|pair| Some(pair.last()? - pair.first()?));
    let ms = |nanoseconds| rounded(Duration::from_nanos(nanoseconds).as_secs_f64() * 1000.0);
    Some((ms(next_ns - lost_ns), ms(gaps.max()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(sent_ms: u64, received_ms: u64) -> Received {
        Received {
            sequence: 0,
            first: received_ms,
            last: received_ms,
            sent_ns: sent_ms * 1_000_000,
            received_ns: received_ms * 1_000_000,
        }
    }

    #[test]
    fn pause_before_the_leader_is_lost_does_not_count() {
        let received = [grant(1, 2), grant(2, 242), grant(242, 245), grant(251, 255)];

        assert_eq!(failover_times(&received, 250_000_000), Some((5.0, 5.0)));
        assert_eq!(failover_times(&received, 230_000_000), Some((15.0, 12.0)));
    }

    #[test]
    fn request_in_flight_at_leader_loss_is_not_the_next_grant() {
        let received = [grant(1, 2), grant(9, 11), grant(12, 300), grant(300, 301)];

        assert_eq!(failover_times(&received, 10_000_000), Some((290.0, 289.0)));
        assert_eq!(failover_times(&received[..2], 10_000_000), None);
    }
}
