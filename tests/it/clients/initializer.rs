//! Programs choose an initializer by `Created::fresh`, so a frozen node or a slow response must
//! produce neither two initializers nor none.

use std::future::pending;
use std::sync::Arc;

use highwater::chaos::{ClusterSize, LocalCluster};
use highwater::client::{ChangeStatus, Client, DEADLINE_MAX, Run};
use highwater::wire::CreateBody;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::cluster::{WAIT_TIMEOUT, bootstrap, program};

/// What a proxy does with the first attempt to create a sequence.
#[derive(Clone, Copy, PartialEq)]
enum FirstAttempt {
    /// The node never receives it.
    Hangs,
    /// Its response waits until the client has polled the cluster's status twice.
    RespondsLate,
}

/// The requests that a proxy has seen.
#[derive(Default)]
struct Seen {
    has_first: bool,
    is_first_settled: bool,
    later_polls: u32,
}

/// Returns a client of a new proxy, which runs in `tasks`.
async fn client_behind_proxy(
    node_url: &str,
    fault: FirstAttempt,
    tasks: &mut JoinSet<()>,
) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = Client::builder().nodes([listener.local_addr().unwrap().to_string()]);
    let address = node_url.strip_prefix("http://").unwrap().to_owned();
    let seen = Arc::new(watch::Sender::new(Seen::default()));
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (client, _) = listener.accept().await.unwrap();
            let node = TcpStream::connect(&address).await.unwrap();
            connections.spawn(forward(client, node, fault, Arc::clone(&seen)));
        }
    });
    builder.deadline(DEADLINE_MAX).build().unwrap()
}

async fn forward(
    mut client: TcpStream,
    mut node: TcpStream,
    fault: FirstAttempt,
    seen: Arc<watch::Sender<Seen>>,
) -> std::io::Result<()> {
    let mut changes = seen.subscribe();
    let mut is_first = false;
    loop {
        let mut request = Vec::with_capacity(4_096);
        let mut response = Vec::with_capacity(4_096);
        let length = tokio::select! {
            length = client.read_buf(&mut request) => length?,
            length = node.read_buf(&mut response) => length?,
        };
        if length == 0 {
            return Ok(());
        }
        if request.starts_with(b"GET /v1/cluster") {
            seen.send_modify(|seen| seen.later_polls += u32::from(seen.has_first));
        }
        if request.starts_with(b"PUT") {
            seen.send_modify(|seen| is_first = !std::mem::replace(&mut seen.has_first, true));
            if !is_first {
                drop(changes.wait_for(|seen| seen.is_first_settled).await);
            }
        }
        if is_first && fault == FirstAttempt::Hangs {
            seen.send_modify(|seen| seen.is_first_settled = true);
            pending::<()>().await;
        }
        if is_first && !response.is_empty() {
            seen.send_modify(|seen| seen.is_first_settled = true);
            drop(changes.wait_for(|seen| seen.later_polls >= 2).await);
        }
        node.write_all(&request).await?;
        client.write_all(&response).await?;
    }
}

#[tokio::test]
async fn frozen_node_neither_adds_an_initializer_nor_takes_the_deadline() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        LocalCluster::create(directory.path(), ClusterSize::Three, program()).unwrap();
    bootstrap(&mut cluster).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.url(leader).unwrap();
    cluster.signal(leader % 3 + 1, Signal::STOP).unwrap();
    let name = "photos".parse().unwrap();
    let body = CreateBody::default();
    let mut proxies = JoinSet::new();

    for expected in [true, false] {
        let client = client_behind_proxy(&url, FirstAttempt::Hangs, &mut proxies).await;
        let created = timeout(DEADLINE_MAX / 2, client.create_sequence(&name, &body)).await;
        assert_eq!(created.unwrap().unwrap().fresh, expected);
    }

    let client = client_behind_proxy(&url, FirstAttempt::Hangs, &mut proxies).await;
    let (status, _) = client
        .changes(Run::Real)
        .create(&name, &body)
        .await
        .unwrap();
    assert_eq!(status, ChangeStatus::Uncertain);
}

#[tokio::test]
async fn creator_whose_response_is_overtaken_is_still_the_initializer() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = LocalCluster::create(directory.path(), ClusterSize::One, program()).unwrap();
    bootstrap(&mut cluster).await;
    let url = cluster.url(1).unwrap();
    let name = "photos".parse().unwrap();
    let mut proxies = JoinSet::new();
    let client = client_behind_proxy(&url, FirstAttempt::RespondsLate, &mut proxies).await;

    let created = client.create_sequence(&name, &CreateBody::default()).await;

    assert!(created.unwrap().fresh);
}
