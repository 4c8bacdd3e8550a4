//! The agent's sequence handles: one per sequence, opened on first use.
//!
//! A handle is removed only while no request holds it. A sequence therefore never has two handles
//! in use, and its ids keep rising: the next handle leases above all ids of the removed one.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use highwater_client::{Client, OpenError, Sequence};
use highwater_common::sequence::{Range, SequenceName};
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::RemainingBody;
use tokio::task::JoinSet;

use super::error::RequestError;

/// Maximum open sequences, each of which has its own buffer. Opening another evicts the least
/// recently used idle sequence.
/// Tests: `full_agent_evicts_the_least_recently_used_idle_sequence`,
/// `full_agent_rejects_a_new_sequence_while_all_are_in_use`.
pub(super) const HANDLES_MAX: usize = 1_000;

/// A client and its open sequence handles.
#[derive(Debug)]
pub(super) struct Handles {
    client: Client,
    max_age: Option<Duration>,
    open: Mutex<BTreeMap<SequenceName, Entry>>,
}

#[derive(Debug)]
struct Entry {
    handle: Arc<Sequence>,
    last_used: Instant,
}

impl Entry {
    /// Returns true if no request holds the handle. Requests obtain it only under the map's lock.
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.handle) == 1
    }
}

impl Handles {
    pub(super) fn new(client: Client, max_age: Option<Duration>) -> Self {
        Self {
            client,
            max_age,
            open: Mutex::default(),
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the sequence's handle, opening it if necessary. Does not check that the sequence
    /// exists.
    pub(super) fn get_or_open(&self, name: &SequenceName) -> Result<Arc<Sequence>, RequestError> {
        let mut open = self.open.lock().ignore_poison();
        let last_used = Instant::now();
        if let Some(entry) = open.get_mut(name) {
            entry.last_used = last_used;
            return Ok(Arc::clone(&entry.handle));
        }
        if open.len() >= HANDLES_MAX {
            let idle = open.iter().filter(|(_, entry)| entry.is_idle());
            let oldest = idle.min_by_key(|(_, entry)| entry.last_used);
            let oldest = oldest.ok_or(RequestError::TooManySequences)?.0.clone();
            open.remove(&oldest);
        }
        let mut builder = self.client.sequence_builder(name.as_str());
        if let Some(max_age) = self.max_age {
            builder = builder.max_age(max_age);
        }
        let handle = builder.open();
        let handle = Arc::new(handle.map_err(|error: OpenError| RequestError::NoHandle {
            reason: error.to_string(),
        })?);
        let entry = Entry {
            handle: Arc::clone(&handle),
            last_used,
        };
        open.insert(name.clone(), entry);
        Ok(handle)
    }

    /// Releases the handle of an unknown or retired sequence, and removes it unless another request
    /// holds it.
    pub(super) fn forget(&self, handle: Arc<Sequence>) {
        let mut open = self.open.lock().ignore_poison();
        let name = handle.name().clone();
        drop(handle);
        if open.get(&name).is_some_and(Entry::is_idle) {
            open.remove(&name);
        }
    }

    /// Returns the buffered ids of each open sequence.
    pub(super) fn remaining(&self) -> Vec<RemainingBody> {
        let open = self.open.lock().ignore_poison();
        let bodies = open
            .iter()
            .map(|(name, Entry { handle, .. })| RemainingBody {
                sequence: name.clone(),
                remaining: handle.remaining(),
                remaining_seconds: handle.remaining_time().map(|time| time.as_secs()),
            });
        bodies.collect()
    }

    /// Closes all handles and returns the number of unused ids of each sequence.
    pub(super) async fn close(&self) -> BTreeMap<SequenceName, u64> {
        let open = mem::take(&mut *self.open.lock().ignore_poison());
        // Close concurrently. Each handle waits for its in-flight lease, which takes until the
        // client's deadline if the cluster is unreachable.
        let mut closing = JoinSet::new();
        for (name, Entry { handle, .. }) in open {
            closing.spawn(async move {
                let unused = handle.close().await;
                (name, unused.iter().map(Range::count).sum())
            });
        }
        closing.join_all().await.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use highwater_client::{FakeCluster, FakeFault, NextError};
    use highwater_common::wire::CreateBody;
    use tokio::time::{sleep, timeout};

    use super::*;

    fn name(number: usize) -> SequenceName {
        format!("s{number}").parse().unwrap()
    }

    fn handles() -> Handles {
        Handles::new(FakeCluster::new().client_builder().build().unwrap(), None)
    }

    #[test]
    fn full_agent_evicts_the_least_recently_used_idle_sequence() {
        let handles = handles();
        let _in_use = handles.get_or_open(&name(0)).unwrap();
        for number in (1..HANDLES_MAX).chain([1]) {
            handles.get_or_open(&name(number)).unwrap();
        }

        handles.get_or_open(&name(HANDLES_MAX)).unwrap();

        let open = handles.open.lock().ignore_poison();
        let kept = [0, 1, 2, HANDLES_MAX].map(|number| open.contains_key(&name(number)));
        assert_eq!((kept, open.len()), ([true, true, false, true], HANDLES_MAX));
    }

    #[test]
    fn full_agent_rejects_a_new_sequence_while_all_are_in_use() {
        let handles = handles();
        let open = |number| handles.get_or_open(&name(number)).unwrap();
        let mut in_use: Vec<_> = (0..HANDLES_MAX).map(open).collect();

        let rejected = handles.get_or_open(&name(HANDLES_MAX)).unwrap_err();

        assert!(matches!(rejected, RequestError::TooManySequences));
        in_use.pop();
        open(HANDLES_MAX);
    }

    #[tokio::test]
    async fn ids_keep_rising_after_an_eviction() {
        let handles = handles();
        let photos = name(0);
        let settings = CreateBody::default();
        let created = handles.client().create_sequence(&photos, &settings);
        created.await.unwrap();
        let before = handles
            .get_or_open(&photos)
            .unwrap()
            .next_id()
            .await
            .unwrap();

        for number in 1..=HANDLES_MAX {
            handles.get_or_open(&name(number)).unwrap();
        }

        let after = handles
            .get_or_open(&photos)
            .unwrap()
            .next_id()
            .await
            .unwrap();
        assert_eq!((before, after), (1, 101));
    }

    /// A generous timeout for steps that should complete immediately.
    const WAIT_LIMIT: Duration = Duration::from_secs(20);

    async fn wait_until_granted(cluster: &FakeCluster, leases: u64) {
        let deadline = Instant::now() + WAIT_LIMIT;
        while cluster.leases() < leases {
            assert!(Instant::now() < deadline, "no lease arrives");
            sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn handles_close_concurrently_when_cluster_is_unresponsive() {
        let cluster = FakeCluster::new();
        let client = cluster.client_builder().deadline(WAIT_LIMIT * 3);
        let handles = Handles::new(client.build().unwrap(), None);
        let [first, second] = ["a", "b"].map(|name| name.parse().unwrap());
        let settings = CreateBody::default();
        for name in [&first, &second] {
            let created = handles.client().create_sequence(name, &settings);
            created.await.unwrap();
        }
        // Each handle starts a lease that gets no response before the client's deadline.
        cluster.set_fault(FakeFault::AnswersLost);
        let [first, second] = [first, second].map(|name| handles.get_or_open(&name).unwrap());
        assert_eq!((first.try_next_id(), second.try_next_id()), (None, None));
        wait_until_granted(&cluster, 2).await;

        let result = tokio::select! {
            result = timeout(WAIT_LIMIT, second.next_id()) => result.expect("the second handle should close without waiting for the first"),
            _ = handles.close() => panic!("close returned while a lease was in flight"),
        };

        assert!(matches!(result, Err(NextError::Closed)), "{result:?}");
    }

    #[test]
    fn handle_is_forgotten_only_by_its_last_request() {
        let handles = handles();
        let [first, second] = [(); 2].map(|()| handles.get_or_open(&name(0)).unwrap());

        handles.forget(first);
        assert!(Arc::ptr_eq(
            &handles.get_or_open(&name(0)).unwrap(),
            &second
        ));
        handles.forget(second);

        assert!(handles.remaining().is_empty());
    }
}
