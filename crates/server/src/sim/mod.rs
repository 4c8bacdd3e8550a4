//! Deterministic simulation of whole clusters and their workers on one thread. A seed determines
//! the network, time, disks and randomness.
//!
//! The client, API, batcher, consensus, peer listener, state machine and store are the production
//! code. turmoil simulates the network and time, and an in-memory disk replaces sled. Faults are
//! injected into these simulated parts. The simulation is part of the library's unit tests because
//! it inspects private state.
//!
//! A seed always reproduces the same run. turmoil has its own seeded generator. All other
//! randomness (Highwater's, openraft's, tokio's, and hash map order) comes from the OS through one
//! library function. Each seed therefore runs in its own process, with a preloaded library
//! (`seeded.c`) that implements this function from the seed.

mod bugs;
mod clocks;
mod copies;
mod delay;
mod deposed;
mod disks;
mod failover;
mod faults;
mod firewall;
mod invariants;
mod large_packets;
mod late_replies;
mod machine;
mod minority;
mod observer;
mod operator;
mod pipelining;
mod processes;
mod run;
mod transport;
mod unreachable;
mod workers;

/// Runs the seed `HIGHWATER_TEST_SIM_SEED` in this process. The other tests run their seeds by
/// starting this test in a child process.
#[test]
fn one_seed_holds() {
    let seed = processes::setting("SEED").unwrap_or(1);
    let mut run = run::run(seed);

    processes::write_results(&run);
    let broken = invariants::violations(&run);
    assert!(broken.is_empty(), "seed {seed}:\n{}", broken.join("\n"));
    for kind in copies::run(seed, run.nodes) {
        run.happened.insert(kind, 1);
    }
    processes::write_results(&run);
}

/// `HIGHWATER_TEST_SIM_SEEDS` sets the number of seeds, and `HIGHWATER_TEST_SIM_FIRST` the first
/// seed. `HIGHWATER_TEST_SIM_NODES` fixes the cluster size, which the seed chooses otherwise.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn many_seeds_hold_and_determine_their_traces() {
    let first = processes::setting("FIRST").unwrap_or(1);
    let count = processes::setting("SEEDS").unwrap_or(8);
    let seeds: Vec<_> = (first..first + count).chain([first]).collect();

    let mut ended = processes::in_parallel(&seeds, |seed| processes::run_seed(*seed, None));

    let repeated = ended.pop().unwrap().trace;
    let broken: Vec<String> = ended
        .iter()
        .filter(|run| !run.outcome.success)
        .map(|run| format!("seed {}:\n{}\n{}", run.seed, run.trace, run.outcome.stderr))
        .collect();
    assert!(broken.is_empty(), "{}", broken.join("\n\n"));
    assert!(repeated.contains("granted"));
    assert!(
        repeated == ended[0].trace,
        "{repeated}\n\n{}",
        ended[0].trace
    );
    assert!(ended[1..].iter().all(|run| run.trace != repeated));
    processes::tally(&ended);
}
