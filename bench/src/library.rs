//! Measures the client library serving ids from its buffer one at a time: one handle on one thread,
//! and two handles on two threads.

use std::thread;
use std::time::{Duration, Instant};

use highwater::client::{Client, Sequence};
use tokio::task::spawn_blocking;

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::load::Fault;
use crate::measurement::rounded;
use crate::peers::{self, Setup};
use crate::report::data::{Build, Library, Sample, Subject};

const SEQUENCE: &str = "library";
/// Ids taken between two clock reads. Reading the clock costs more than taking an id.
const IDS_PER_BATCH: u32 = 4096;

/// Measures both configurations in every round. Checks that each handle's ids increase, and that
/// the used and unused ids add up to the total granted.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let plan = bench.plan;
    let mut cluster = peers::highwater(bench, Build::Dist, Setup::Http)?;
    let servers = peers::start(&mut cluster).await?;
    let urls = cluster.addresses_from(peers::leader(&cluster).await?);
    let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
    for round in 1..=plan.rounds {
        for handles in [1, 2] {
            let (warm, measured) = (plan.warm(), plan.measured());
            let urls = urls.clone();
            let taken = spawn_blocking(move || measure(&urls, handles, (warm, measured))).await;
            let taken = taken.map_err(|error| Fault::lost(error.to_string()));
            let failed = |fault| BenchError::Worker {
                subject: Subject::Highwater,
                fault,
            };
            let ids_per_second = taken.and_then(|taken| taken).map_err(failed)?;
            log_progress(&format!(
                "round {round} · client library · {handles} handles, one per thread · {:.1} million ids/s",
                ids_per_second / 1e6
            ));
            bench.record(Sample::Library(Library {
                round,
                handles,
                ids_per_second,
            }));
        }
    }
    peers::stop(&cluster, servers).await
}

/// Returns the combined ids per second of all handles.
fn measure(
    urls: &[String],
    handles: u32,
    (warm, measured): (Duration, Duration),
) -> Result<f64, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Fault::lost(error.to_string()))?;
    let lost = |error: &dyn ToString| Fault::lost(error.to_string());
    let client = Client::builder().nodes(urls).build();
    let client = client.map_err(|error| lost(&error))?;
    let name = SEQUENCE.parse().map_err(|error| lost(&error))?;
    let mark = || -> Result<u64, Fault> {
        let shown = runtime.block_on(client.show_sequence(&name));
        let high = shown.map_err(|error| lost(&error))?.high;
        Ok(high.and_then(|high| high.get()).unwrap_or_default())
    };
    let created = runtime.block_on(client.create_sequence(&name, &Default::default()));
    created.map_err(|error| lost(&error))?;
    let before = mark()?;

    let opened: Result<Vec<Sequence>, _> =
        (0..handles).map(|_| client.sequence(SEQUENCE)).collect();
    let opened = opened.map_err(|error| lost(&error))?;
    let taken: Vec<Result<HandleResult, Fault>> = thread::scope(|scope| {
        let threads: Vec<_> = opened
            .iter()
            .map(|handle| scope.spawn(move || take(handle, warm, measured)))
            .collect();
        let ended = threads.into_iter().map(|thread| thread.join());
        ended
            .map(|ended| {
                ended.unwrap_or_else(|_panic| {
                    Err(Fault::lost("a worker thread panicked".to_owned()))
                })
            })
            .collect()
    });
    let taken: Vec<HandleResult> = taken.into_iter().collect::<Result<_, _>>()?;
    let unused = opened.iter().flat_map(|handle| handle.blocking().close());
    let unused: u64 = unused.map(|range| range.count()).sum();
    let used: u64 = taken.iter().map(|taken| taken.all).sum();
    let granted = mark()? - before;
    if used + unused != granted {
        let text =
            format!("{used} used and {unused} unused ids do not add up to {granted} granted");
        return Err(Fault::lost(text));
    }
    Ok(rounded(taken.iter().map(|taken| taken.per_second).sum()))
}

/// The result of one handle.
struct HandleResult {
    /// All ids taken, including those of the warm-up.
    all: u64,
    per_second: f64,
}

fn take(handle: &Sequence, warm: Duration, measured: Duration) -> Result<HandleResult, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| Fault::lost(error.to_string()))?;
    let mut last = 0;
    // Returns the number of batches taken and the elapsed time, which includes waiting for refills.
    let mut take_for = |time: Duration| {
        runtime.block_on(async {
            let begun = Instant::now();
            let mut batches: u32 = 0;
            while begun.elapsed() < time {
                for _ in 0..IDS_PER_BATCH {
                    let id = handle.next_id().await;
                    let id = id.map_err(|error| Fault::lost(error.to_string()))?;
                    if id <= last {
                        return Err(Fault::lost(format!(
                            "id {id} is not above the previous id {last}"
                        )));
                    }
                    last = id;
                }
                batches += 1;
            }
            Ok((batches, begun.elapsed()))
        })
    };
    let (before, _) = take_for(warm)?;
    let (batches, time) = take_for(measured)?;
    Ok(HandleResult {
        all: (u64::from(before) + u64::from(batches)) * u64::from(IDS_PER_BATCH),
        per_second: f64::from(batches) * f64::from(IDS_PER_BATCH) / time.as_secs_f64(),
    })
}
