//! Tests of the Rust client in forked child processes, against a real node. Each test has its own
//! process, because a child would inherit the files and locks of other tests.

use std::collections::BTreeSet;
use std::fs;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::task::Poll;
use std::time::Instant;
use std::{process, thread};

use fork::Fork;
use highwater::RangeCount;
use highwater::client::{Client, IdempotencyKey, NextError};
use highwater::wire::CreateBody;
use highwater_common::isolation::enter_own_process;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::support::client::client_builder;
use crate::support::cluster::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::support::node::{Node, serve_args, wait_until_ready};

/// A node with the sequence `photos`, and a client with an open connection to it.
struct Parent {
    client: Client,
    _node: Node,
    runtime: Runtime,
    directory: TempDir,
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

impl Parent {
    fn start() -> Self {
        let runtime = runtime();
        let directory = tempfile::tempdir().unwrap();
        let (node, client) = runtime.block_on(async {
            let data_dir = directory.path().join("data");
            let node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
            let url = wait_until_ready(&data_dir).await;
            // Two entries, so that each child also runs the cluster check.
            let client = client_builder([&url, &url]).build().unwrap();
            let name = "photos".parse().unwrap();
            let settings = CreateBody::default();
            client.create_sequence(&name, &settings).await.unwrap();
            (node, client)
        });
        Self {
            client,
            _node: node,
            runtime,
            directory,
        }
    }

    /// Runs `work` in a forked child.
    fn fork(&self, work: impl FnOnce() -> Vec<u64>) -> Child {
        let file = |pid: &dyn ToString| self.directory.path().join(pid.to_string());
        if let Fork::Parent(pid) = fork::fork().unwrap() {
            let file = file(&pid);
            return Child { pid, file };
        }
        let report = || fs::write(file(&process::id()), serde_json::to_vec(&work()).unwrap());
        let reported = panic::catch_unwind(AssertUnwindSafe(report));
        // The child must not return to the test harness.
        process::exit(i32::from(!matches!(reported, Ok(Ok(())))))
    }
}

struct Child {
    pid: i32,
    file: PathBuf,
}

impl Child {
    fn wait_for_ids(self) -> Vec<u64> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let status = loop {
            if let Some(status) = fork::waitpid_nohang(self.pid).unwrap() {
                break status;
            }
            if deadline < Instant::now() {
                kill_process(Pid::from_raw(self.pid).unwrap(), Signal::KILL).unwrap();
                panic!("the child did not exit");
            }
            thread::sleep(POLL_INTERVAL);
        };
        assert_eq!(status, 0, "the child failed");
        serde_json::from_slice(&fs::read(&self.file).unwrap()).unwrap()
    }
}

#[track_caller]
fn assert_unique(ids: &[u64]) {
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
}

#[test]
fn parent_children_and_grandchildren_get_distinct_ids_from_one_handle() {
    if !enter_own_process() {
        return;
    }
    let parent = Parent::start();
    let photos = parent.client.sequence("photos").unwrap();
    let take = || -> Vec<u64> {
        let ids = photos.blocking().ids().take(150);
        ids.map(Result::unwrap).collect()
    };
    let mut ids = take();

    let children = [(); 3].map(|()| {
        parent.fork(|| {
            let before = take();
            let grandchild = parent.fork(|| photos.blocking().next_ids(150).unwrap());
            [before, take(), grandchild.wait_for_ids()].concat()
        })
    });
    ids.extend(take());
    ids.extend(children.into_iter().flat_map(Child::wait_for_ids));

    assert_eq!(ids.len(), 11 * 150);
    assert_unique(&ids);
}

#[test]
fn children_use_their_own_connections_and_idempotency_keys() {
    if !enter_own_process() {
        return;
    }
    let parent = Parent::start();
    let name = "photos".parse().unwrap();
    let lease = async || {
        let client = &parent.client;
        let one = RangeCount::ONE;
        let key = IdempotencyKey::random();
        let keyed = client.lease_keyed(&name, one, &key).await.unwrap();
        let plain = client.lease(&name, one).await.unwrap();
        vec![keyed.first(), plain.first()]
    };
    let mut ids = parent.runtime.block_on(lease());

    let children = [(); 3].map(|()| parent.fork(|| runtime().block_on(lease())));
    ids.extend(children.into_iter().flat_map(Child::wait_for_ids));
    ids.extend(parent.runtime.block_on(lease()));

    ids.sort_unstable();
    assert_eq!(ids, (1..=10).collect::<Vec<_>>());
}

#[test]
fn child_does_not_block_on_locks_that_other_threads_held() {
    if !enter_own_process() {
        return;
    }
    let parent = Parent::start();
    let photos = parent.client.sequence_sized("photos", 10..=10).unwrap();
    photos.blocking().next_id().unwrap();
    let (start, started) = mpsc::sync_channel(1);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let done = AtomicBool::new(false);

    let children = thread::scope(|scope| {
        scope.spawn(|| {
            start.send(()).unwrap();
            // The scope waits for this thread even after a panic, which leaves `done` unset.
            while !done.load(Ordering::Relaxed) && Instant::now() < deadline {
                // Each of these calls spends most of its time holding a lock.
                drop(parent.client.nodes());
                parent.client.discard(photos.name());
                photos.discard();
            }
        });
        started.recv_timeout(WAIT_TIMEOUT).unwrap();
        let children = [(); 16].map(|()| {
            parent.fork(|| {
                parent.client.discard(photos.name());
                let opened = parent.client.sequence("photos").unwrap();
                [&photos, &opened]
                    .map(|handle| handle.blocking().next_id().unwrap())
                    .to_vec()
            })
        });
        done.store(true, Ordering::Relaxed);
        children
    });

    let ids: Vec<u64> = children.into_iter().flat_map(Child::wait_for_ids).collect();
    assert_unique(&ids);
}

#[test]
fn child_that_closes_or_drops_a_handle_leaves_the_parents_ids_alone() {
    if !enter_own_process() {
        return;
    }
    let parent = Parent::start();
    let open = || parent.client.sequence("photos").unwrap();
    let photos = open();
    let closed = open();
    let mut dropped = Some(open());
    assert_eq!(photos.blocking().next_id().unwrap(), 1);
    closed.blocking().close();

    let child = parent.fork(|| {
        assert_eq!((photos.remaining(), photos.discard()), (0, vec![]));
        assert_eq!(photos.blocking().close(), []);
        for handle in [&photos, &closed] {
            assert!(matches!(
                handle.blocking().next_id(),
                Err(NextError::Closed)
            ));
        }
        dropped = None;
        Vec::new()
    });

    child.wait_for_ids();
    let ids = photos.blocking().next_ids(150).unwrap();
    assert_eq!(ids, (2..=151).collect::<Vec<_>>());
    assert!(dropped.unwrap().blocking().next_id().unwrap() > 151);
}

#[test]
fn call_in_progress_at_the_fork_restarts_in_the_child() {
    if !enter_own_process() {
        return;
    }
    let parent = Parent::start();
    let photos = parent.client.sequence_sized("photos", 10..=10).unwrap();
    photos.blocking().next_id().unwrap();
    let mut call = pin!(photos.next_ids(200));
    // The call takes the buffered ids and waits for more.
    let poll_once = poll_fn(|context| Poll::Ready(call.as_mut().poll(context)));
    assert!(pollster::block_on(poll_once).is_pending());

    let child = parent.fork(|| pollster::block_on(call.as_mut()).unwrap());

    assert_unique(&[pollster::block_on(call).unwrap(), child.wait_for_ids()].concat());
}
