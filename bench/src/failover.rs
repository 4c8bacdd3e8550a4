//! Measures failover. The leader receives SIGKILL or SIGTERM while workers send requests to the
//! other nodes.

use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::bench::{Bench, log_progress};
use crate::checker::Received;
use crate::error::BenchError;
use crate::load::Workers;
use crate::measurement::rounded;
use crate::peers::{self, Offer, Peer};
use crate::process::{POLL_INTERVAL, Server, WAIT_TIMEOUT};
use crate::report::data::{Ending, Failover, Sample};

const WORKERS: usize = 8;
/// How long the load runs before the signal, and again after the first grant that follows it.
const STEADY_TIME: Duration = Duration::from_millis(300);
/// The time allowed for a restarted node to catch up and for all nodes to agree on the leader.
const SETTLE_TIME: Duration = Duration::from_millis(1000);

/// Stops the leader `losses` times with each signal. Fails if grants do not resume, overlap or are
/// out of order.
pub(crate) async fn run(
    bench: &mut Bench,
    peer: &mut dyn Peer,
    losses: u32,
) -> Result<(), BenchError> {
    let mut servers = peers::start(peer).await?;
    for ending in [Ending::Killed, Ending::Told] {
        for _ in 0..losses {
            sleep(SETTLE_TIME).await;
            let leader = peers::leader(peer).await?;
            let Some(offer) = peer.offers(leader).into_iter().next() else {
                continue;
            };
            let Some(source) = peer.source_without(leader) else {
                continue;
            };
            let offer = Offer { source, ..offer };
            measure_failover(bench, &offer, servers.get(leader), ending).await?;
            // The old process must exit before its replacement binds the same ports.
            servers.remove(leader).stop(Signal::KILL).await?;
            servers.insert(leader, peer.start(leader)?);
            peer.ready(&mut servers).await?;
        }
    }
    peers::stop(peer, servers).await
}

async fn measure_failover(
    bench: &mut Bench,
    offer: &Offer,
    leader: Option<&Server>,
    ending: Ending,
) -> Result<(), BenchError> {
    let subject = offer.subject;
    let workers = Workers::start(Arc::clone(&offer.source), WORKERS).await;
    let workers = workers.map_err(|fault| BenchError::Worker { subject, fault })?;
    workers.run_for(STEADY_TIME).await;
    let lost_ns = workers.now_ns();
    if let Some(leader) = leader {
        leader.signal(match ending {
            Ending::Killed => Signal::KILL,
            Ending::Told => Signal::TERM,
        })?;
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while workers.latest_sent_ns() <= lost_ns && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    workers.run_for(STEADY_TIME).await;
    let mut seen = workers.stop().await;

    let (next_grant_ms, gap_ms) =
        failover_times(&seen.received, lost_ns).ok_or(BenchError::NoGrant {
            subject,
            within: WAIT_TIMEOUT,
        })?;
    bench.check(offer, &mut seen.received)?;
    log_progress(&format!(
        "{} · {ending:?} · next grant after {next_grant_ms:.0} ms · longest pause {gap_ms:.0} ms · errors {:?}",
        subject.title(),
        seen.faults
    ));
    bench.samples.push(Sample::Failover(Failover {
        subject,
        ending,
        next_grant_ms,
        gap_ms,
        faults: seen.faults.values().sum(),
    }));
    Ok(())
}

/// Returns the time from the leader's loss to the first response to a request sent after it, and
/// the longest gap between two responses. Both are in milliseconds. Returns `None` if there is no
/// such response.
fn failover_times(received: &[Received], lost_ns: u64) -> Option<(f64, f64)> {
    let later = received.iter().filter(|grant| lost_ns < grant.sent_ns);
    let next_ns = later.map(|grant| grant.received_ns).min()?;
    let mut answers: Vec<u64> = received.iter().map(|grant| grant.received_ns).collect();
    answers.sort_unstable();
    let gaps = answers
        .windows(2)
        .filter_map(|pair| Some(pair.last()? - pair.first()?));
    let ms = |nanoseconds| rounded(Duration::from_nanos(nanoseconds).as_secs_f64() * 1000.0);
    Some((ms(next_ns - lost_ns), ms(gaps.max()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_in_flight_at_leader_loss_is_not_the_next_grant() {
        let grant = |sent_ms: u64, received_ms: u64| Received {
            sequence: 0,
            first: received_ms,
            last: received_ms,
            sent_ns: sent_ms * 1_000_000,
            received_ns: received_ms * 1_000_000,
        };
        let received = [grant(1, 2), grant(9, 11), grant(12, 300), grant(300, 301)];

        assert_eq!(failover_times(&received, 10_000_000), Some((290.0, 289.0)));
        assert_eq!(failover_times(&received[..2], 10_000_000), None);
    }
}
