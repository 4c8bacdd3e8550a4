//! Generates the table of failovers.

use super::data::{Failover, Failure, Results, Subject};
use super::figures::{Spread, count, number, ratio};
use super::markdown::{captioned, row};

const SYSTEMS: [Subject; 4] = [
    Subject::Highwater,
    Subject::EtcdTuned,
    Subject::EtcdPut,
    Subject::Tsoracle,
];

fn trials(results: &Results, failure: Failure, system: Subject) -> impl Iterator<Item = &Failover> {
    let all = results.failovers();
    all.filter(move |trial| trial.failure == failure && trial.subject == system)
}

/// Summarizes the outage in milliseconds. A leader still serves after SIGTERM, so the next grant
/// does not show the outage of a shutdown.
pub(super) fn outage(results: &Results, failure: Failure, system: Subject) -> Option<Spread> {
    Spread::of(trials(results, failure, system).map(|trial| match failure {
        Failure::Crash | Failure::Silence => trial.next_grant_ms,
        Failure::Shutdown => trial.gap_ms,
    }))
}

pub(super) fn failovers(results: &Results) -> String {
    let mut rows = vec![row([
        "Failure",
        "System",
        "Trials",
        "Outage, ms",
        "Relative to Highwater",
        "Errors",
        "Stalled requests",
    ])];
    for failure in Failure::ALL {
        let own = outage(results, failure, Subject::Highwater);
        for system in SYSTEMS {
            let Some(outage) = outage(results, failure, system) else {
                continue;
            };
            let trials = || trials(results, failure, system);
            rows.push(vec![
                failure.title().to_owned(),
                system.title().to_owned(),
                trials().count().to_string(),
                outage.written(number),
                ratio(Some(outage), own).unwrap_or_default(),
                count(trials().map(|trial| trial.faults).sum()),
                count(trials().map(|trial| trial.stalled).sum()),
            ]);
        }
    }
    let mut caption = "The leader receives a signal while workers send requests to the other nodes. The outage is the\n\
        time from the signal to the next grant. For a shutdown, it is the longest pause between grants.\n\
        Errors and stalled requests are totals of all trials.\n\n\
        The default timeouts differ. After a silent loss, Highwater waits [240 ms](configuration.md#election-timing) before an\n\
        election, and etcd a random 1,000 to 2,000 ms.".to_owned();
    if outage(results, Failure::Silence, Subject::EtcdTuned).is_some() {
        caption.push_str(
            "\nThe row with Highwater's timeouts runs `etcd --heartbeat-interval=40 --election-timeout=240`. It still\n\
            waits a random 1 to 2 timeouts, whereas Highwater's followers start in a fixed order, a few ms apart.",
        );
    }
    captioned(&caption, &rows)
}
