//! Which links compare histories with a peer.

use std::io;

use futures::future::BoxFuture;

use super::*;
use crate::consensus::peer::comparison::Comparer;
use crate::consensus::peer::handshake::HandshakeError;
use crate::consensus::peer::messages::{HistoryConflict, PeerHello};

/// A comparer that finds no conflict with `process`, and counts its calls.
struct Counter {
    /// `None` if each comparison is closed without a reply.
    process: Option<u64>,
    calls: AtomicUsize,
}

impl Comparer for Counter {
    fn conflict(&self) -> Option<HistoryConflict> {
        None
    }

    fn compare_with<'a>(
        &'a self,
        _: &'a Address,
        _: PeerHello,
    ) -> BoxFuture<'a, Result<BootInfo, HandshakeError>> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let boot_info = self.process.map(|process| BootInfo {
            process,
            ..BootInfo::default()
        });
        let closed = io::Error::from(io::ErrorKind::UnexpectedEof);
        Box::pin(async move { boot_info.ok_or_else(|| closed.into()) })
    }
}

/// Opens a link for each purpose in turn, while comparisons reach `process`. Returns whether each
/// link connected, and the number of comparisons until then.
async fn open(process: Option<u64>, purposes: &[Purpose]) -> Vec<(bool, usize)> {
    let node = Node::start().await;
    let caller = Caller::new();
    let calls = AtomicUsize::new(0);
    let counter = Arc::new(Counter { process, calls });
    let comparer = Arc::downgrade(&counter);
    let checks = PeerChecks::with_comparer(comparer);
    let mut results = Vec::new();
    for purpose in purposes {
        let destination = Destination {
            checks: checks.clone(),
            ..(caller.peers).destination_at(id(NODE), &node.member(), *purpose)
        };
        let link = Link::start(destination, &caller.tasks);
        let is_connected = link.channel().await.is_ok();
        results.push((is_connected, counter.calls.load(Ordering::SeqCst)));
    }
    results
}

#[tokio::test]
async fn append_link_compares_only_if_no_other_link_has() {
    let process = BootInfo::default().process;
    for first in [Purpose::Calls, Purpose::Append] {
        let results = open(Some(process), &[first, Purpose::Append]).await;

        assert_eq!(results, [(true, 1), (true, 1)], "{first:?}");
    }
}

#[tokio::test]
async fn append_link_rejects_a_process_that_the_comparison_did_not_reach() {
    let other = BootInfo::default().process + 1;

    let results = open(Some(other), &[Purpose::Append]).await;

    assert!(matches!(results[..], [(false, 1..)]), "{results:?}");
}

#[tokio::test]
async fn link_does_not_connect_if_the_comparison_gets_no_reply() {
    for purpose in [Purpose::Calls, Purpose::Append] {
        let results = open(None, &[purpose]).await;

        assert!(matches!(results[..], [(false, 1..)]), "{results:?}");
    }
}
