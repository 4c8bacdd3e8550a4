//! Applies many random corruptions. After each, the store must have all acknowledged data or fail
//! to open.
//!
//! A control run with the superblock check disabled shows that data would be lost silently without
//! it.

use std::collections::BTreeMap;
use std::path::Path;

use tempfile::TempDir;
use tokio::task::JoinSet;

use super::corruption::{Corruption, CorruptionKind, corruption_count, seeded_rng};
use super::{AcknowledgedState, OpenOutcome, check_outcome, template, template_in_database};
use crate::store::error::RECOVERY_ADVICE;
use crate::store::io_hook::{IoHook, SuperblockCheck};
use crate::store::tests::fixture::*;

/// The default number of corruptions.
const CORRUPTIONS: usize = 60;

/// The outcomes of a series of corruptions.
#[derive(Debug, Default)]
struct Tally {
    /// The counts by kind of corruption and outcome.
    counts: BTreeMap<(CorruptionKind, String), usize>,
    losses: Vec<String>,
}

/// Returns one directory as left by a killed process and one as left by a clean shutdown.
///
/// The control run needs a journal without log records. Replay restores any journaled record that
/// the database loses, which would hide the effect of the superblock check.
async fn templates(superblock_check: SuperblockCheck) -> [(TempDir, AcknowledgedState); 2] {
    let (killed, acknowledged) = match superblock_check {
        SuperblockCheck::Enabled => template().await,
        SuperblockCheck::Disabled => template_in_database().await,
    };
    let closed = checkpointed_copy(killed.path()).await;
    [(killed, acknowledged.clone()), (closed, acknowledged)]
}

/// Corrupts and opens a series of copies, and counts the outcomes.
async fn tally(superblock_check: SuperblockCheck) -> Tally {
    let mut random = seeded_rng();
    let templates = templates(superblock_check).await;
    let mut tally = Tally::default();
    for number in 0..corruption_count(CORRUPTIONS) {
        let (template, acknowledged) = &templates[number % templates.len()];
        let copy = copy_of(template.path());
        let corruption = Corruption::random(copy.path(), &mut random);
        corruption.apply(copy.path());
        let outcome = outcome(copy.path(), acknowledged, superblock_check, &corruption).await;
        if outcome.starts_with("lost") {
            tally.losses.push(format!("{corruption:?}: {outcome}"));
        }
        *tally.counts.entry((corruption.kind, outcome)).or_default() += 1;
    }
    for ((kind, outcome), count) in &tally.counts {
        println!("{count:5} {kind:?}: {outcome}");
    }
    tally
}

/// Opens a corrupted copy and returns "right", "refused" with the error variant, or "lost".
async fn outcome(
    path: &Path,
    acknowledged: &AcknowledgedState,
    superblock_check: SuperblockCheck,
    corruption: &Corruption,
) -> String {
    let path = path.to_owned();
    let acknowledged = acknowledged.clone();
    let damage = format!("{corruption:?}");
    // Run in a separate task, because wrong data causes a panic.
    let mut opening = JoinSet::new();
    opening.spawn(async move {
        let opened = open_with(&path, IoHook::with_superblock_check(superblock_check));
        check_outcome(opened, &acknowledged, &damage).await
    });
    match opening.join_next().await.unwrap() {
        Ok(OpenOutcome::Intact) => "right".to_owned(),
        Ok(OpenOutcome::Rejected(error)) => {
            let line = error.to_string();
            assert!(line.contains(RECOVERY_ADVICE), "{corruption:?}: {line}");
            let debug = format!("{error:?}");
            let variant = debug.split(|end: char| !end.is_alphanumeric()).next();
            format!("refused: {}", variant.unwrap())
        }
        Err(_panicked) => "lost".to_owned(),
    }
}

// Corrupt files can make sled panic, hang or lose data silently: spacejam/sled#1387,
// spacejam/sled#1189, spacejam/sled#1039, spacejam/sled#1211, spacejam/sled#954.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn random_corruption_causes_no_silent_loss() {
    let tally = tally(SuperblockCheck::Enabled).await;

    assert!(tally.losses.is_empty(), "{:#?}", tally.losses);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn random_corruption_loses_data_without_superblock_check() {
    let tally = tally(SuperblockCheck::Disabled).await;

    assert!(!tally.losses.is_empty(), "{tally:?}");
}
