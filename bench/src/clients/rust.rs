//! The Rust caller, which takes ids one at a time from the client library or from a server.

use std::rc::Rc;
use std::time::{Duration, Instant};

use highwater::RangeCount;
use highwater::client::{Client, Sequence};
use tokio::task::{JoinSet, LocalSet, spawn_blocking};

use super::{Timing, WARM_IDS};
use crate::load::Fault;
use crate::measurement::u64_to_f64;
use crate::peers::{self, Offer};

/// No other caller uses this sequence, so its high-water mark shows what this one was granted.
const SEQUENCE: &str = "rust";
/// Ids taken between two clock reads. Reading the clock costs more than taking a buffered id.
const IDS_PER_CLOCK_READ: u64 = 1000;

/// Returns the ids per second of one connection that sends a request for each id.
pub(super) async fn from_server(offer: &Offer, timing: Timing) -> Result<f64, Fault> {
    let mut connection = offer.source.connect(0, 0).await?;
    let mut granted = Vec::new();
    let next_id = async || {
        connection.send_request(&mut granted).await?;
        let id = granted.pop().map(|grant| grant.first);
        id.ok_or_else(|| Fault::lost("the response has no id"))
    };
    Ok(take(next_id, timing).await?.per_second)
}

/// Returns the ids per second of a handle on its own thread. Checks that the used and unused ids
/// add up to the total granted.
pub(super) async fn from_buffer(urls: Vec<String>, timing: Timing) -> Result<f64, Fault> {
    let client = Client::builder().nodes(&urls).build().map_err(lost)?;
    let name = SEQUENCE.parse().map_err(lost)?;
    let mark = async || -> Result<u64, Fault> {
        let high = client.show_sequence(&name).await.map_err(lost)?.high;
        Ok(high.and_then(|high| high.get()).unwrap_or_default())
    };
    let created = client.create_sequence(&name, &Default::default()).await;
    created.map_err(lost)?;
    let before = mark().await?;

    let handle = client.sequence(SEQUENCE).map_err(lost)?;
    let thread = spawn_blocking(move || take_and_close(&handle, timing));
    let (taken, unused) = thread.await.map_err(lost)??;
    let leased = taken.all + unused;
    let granted = mark().await? - before;
    if leased != granted {
        let text = format!("{leased} used and unused ids do not add up to {granted} granted");
        return Err(Fault::lost(text));
    }
    Ok(taken.per_second)
}

/// Returns the combined ids per second of concurrent callers. They share a handle with this
/// `max_age`, or else lease each id.
pub(super) async fn ordered(
    urls: Vec<String>,
    max_age: Option<Duration>,
    callers: u32,
    timing: Timing,
) -> Result<f64, Fault> {
    let client = Client::builder().nodes(&urls).build().map_err(lost)?;
    let name = peers::SEQUENCE.parse().map_err(lost)?;
    let open = |age| client.sequence_builder(peers::SEQUENCE).max_age(age).open();
    let handle = max_age.map(open).transpose().map_err(lost)?;
    let next_id = Rc::new(async move || match &handle {
        Some(handle) => handle.next_id().await.map_err(lost),
        None => Ok(client
            .lease(&name, RangeCount::ONE)
            .await
            .map_err(lost)?
            .first()),
    });
    let local = LocalSet::new();
    let mut tasks = JoinSet::new();
    for _ in 0..callers {
        let next_id = Rc::clone(&next_id);
        tasks.spawn_local_on(async move { take(&*next_id, timing).await }, &local);
    }
    let results = local.run_until(tasks.join_all()).await;
    results.into_iter().map(|taken| Ok(taken?.per_second)).sum()
}

/// Returns the ids that the handle served, and the number that it left unused.
fn take_and_close(handle: &Sequence, timing: Timing) -> Result<(Taken, u64), Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let next_id = async || handle.next_id().await.map_err(lost);
    let taken = runtime.block_on(take(next_id, timing))?;
    let unused = handle.blocking().close();
    Ok((taken, unused.into_iter().map(|range| range.count()).sum()))
}

/// The ids that one caller took.
struct Taken {
    /// All ids, including those of the warm-up.
    all: u64,
    per_second: f64,
}

/// Warms up and then measures `next_id`. Fails unless the ids ascend.
async fn take(
    mut next_id: impl AsyncFnMut() -> Result<u64, Fault>,
    timing: Timing,
) -> Result<Taken, Fault> {
    let mut last = 0;
    // Returns the number of ids taken and the elapsed time, which includes waiting for refills.
    let mut take_for = async |time: Duration, ids_max: u64| {
        let begun = Instant::now();
        let mut ids = 0;
        while ids < ids_max && begun.elapsed() < time {
            // A slow caller reads the clock more often, so that concurrent callers finish together.
            let batch = (ids / 100).clamp(1, IDS_PER_CLOCK_READ);
            for _ in 0..batch {
                let id = next_id().await?;
                if id <= last {
                    let text = format!("id {id} is not above the previous id {last}");
                    return Err(Fault::lost(text));
                }
                last = id;
            }
            ids += batch;
        }
        Ok((ids, begun.elapsed()))
    };
    let (before, _) = take_for(timing.warm, WARM_IDS).await?;
    let (ids, time) = take_for(timing.measured, u64::MAX).await?;
    Ok(Taken {
        all: before + ids,
        per_second: u64_to_f64(ids) / time.as_secs_f64(),
    })
}

fn lost(error: impl ToString) -> Fault {
    Fault::lost(error.to_string())
}
