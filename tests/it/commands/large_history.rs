//! Tests that `highwater verify` checks a history of any size in bounded memory.
//! `scripts/long verify` runs this with 100 million grants.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use highwater::chaos::ProcessUse;
use highwater_common::isolation::isolated_command;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::support::cluster::{POLL_INTERVAL, WAIT_TIMEOUT, rounds};
use crate::support::settings;

/// Number of grants in the history. `HIGHWATER_TEST_VERIFY_GRANTS` overrides it.
const GRANTS: u64 = 100_000;
/// The memory limit, independent of the number of grants.
const MEMORY_BYTES_MAX: u64 = 1024 * 1024 * 1024;
const WORKERS: u64 = 64;

/// Writes a history of `WORKERS` workers on one sequence. Leases have 1 to 20 values. 1 in 8 has an
/// idempotency key, 1 in 16 is followed by a read, and 1 in 10,000 loses its response.
fn write_history(path: &Path, grants: u64) -> std::io::Result<()> {
    let mut file = BufWriter::with_capacity(1024 * 1024, File::create(path)?);
    let mark = |op, times: (u64, u64), high: &str| {
        let (sent, received) = times;
        format!(
            "{{\"v\":2,\"op\":\"{op}\",\"worker\":\"w0\",\"node\":1,\"sequence\":\"photos\",\"sent_ns\":{sent},\
             \"received_ns\":{received},\"high\":{high}}}"
        )
    };
    writeln!(file, "{}", mark("read", (1, 2), "null,\"start\":1"))?;
    let mut high = 0;
    let mut random: u64 = 1;
    let mut now = 10_000_000;
    for number in 0..grants {
        // Knuth's MMIX generator. Its upper bits are random enough.
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let dice = random >> 40;
        now += 10_000;
        let sent = now - dice % 2_000_000;
        let received = now + dice % 1_000_000;
        let worker = dice % WORKERS;
        let node = dice % 3 + 1;
        let count = dice % 20 + 1;
        let (first, last) = (high + 1, high + count);
        high = last;
        write!(
            file,
            "{{\"v\":1,\"worker\":\"w{worker}\",\"node\":{node},\"sequence\":\"photos\",\"count\":{count},\"key\":"
        )?;
        if dice.is_multiple_of(8) {
            write!(file, "\"order-{number}\"")?;
        } else {
            write!(file, "null")?;
        }
        write!(
            file,
            ",\"sent_ns\":{sent},\"received_ns\":{received},\"outcome\":"
        )?;
        if dice % 10_000 == 1 {
            writeln!(file, "\"unknown\"}}")?;
        } else {
            writeln!(
                file,
                "\"granted\",\"first\":{first},\"last\":{last},\"increment\":1}}"
            )?;
        }
        if dice % 16 == 2 {
            writeln!(
                file,
                "{}",
                mark("read", (sent, received), &high.to_string())
            )?;
        }
    }
    let end = now + 10_000_000;
    writeln!(
        file,
        "{}",
        mark("final_read", (end, end), &high.to_string())
    )?;
    file.flush()
}

/// Waits until the process exits, and returns the last sample of its peak memory.
async fn wait_for_peak_memory(child: &mut Child, patience: Duration) -> u64 {
    let pid = child.id().unwrap();
    let mut peak = 0;
    let ended = async {
        while child.try_wait().unwrap().is_none() {
            // A process that has exited reports no usage.
            if let Ok(used) = ProcessUse::of(pid) {
                peak = used.memory_peak;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(patience, ended).await.expect("verify exits");
    peak
}

#[tokio::test]
async fn verify_checks_large_history_in_bounded_memory() {
    let grants = rounds("HIGHWATER_TEST_VERIFY_GRANTS", GRANTS);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("history.ndjson");
    write_history(&path, grants).unwrap();
    let started = Instant::now();
    let mut verify = Command::from(isolated_command(settings::program().path))
        .arg("verify")
        .arg(&path)
        .env("TMPDIR", directory.path())
        .spawn()
        .unwrap();

    // Allow 1 minute, plus 1 ms per grant.
    let patience = WAIT_TIMEOUT + Duration::from_millis(grants);
    let peak = wait_for_peak_memory(&mut verify, patience).await;

    let status = verify.wait().await.unwrap();
    println!(
        "{grants} grants, {} MiB: {:.0} s, peak memory {} MiB",
        path.metadata().unwrap().len() >> 20,
        started.elapsed().as_secs_f64(),
        peak >> 20
    );
    assert!(status.success());
    assert!(peak < MEMORY_BYTES_MAX);
}
