//! Programs choose an initializer by `Created::fresh`, so a frozen node must produce neither two
//! initializers nor none.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use highwater::chaos::{ClusterSize, LocalCluster};
use highwater::client::{ChangeStatus, Client, DEADLINE_MAX, Run};
use highwater::wire::CreateBody;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::client::client_builder;
use crate::support::cluster::{WAIT_TIMEOUT, bootstrap, program};

/// Returns a client of a new proxy, which runs in `tasks`. The node never receives the first attempt
/// to create a sequence.
async fn client_behind_proxy(node_url: &str, tasks: &mut JoinSet<()>) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = client_builder([listener.local_addr().unwrap().to_string()]);
    let address = node_url.strip_prefix("http://").unwrap().to_owned();
    let has_hung = Arc::new(AtomicBool::new(false));
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (client, _) = listener.accept().await.unwrap();
            let node = TcpStream::connect(&address).await.unwrap();
            connections.spawn(forward(client, node, Arc::clone(&has_hung)));
        }
    });
    builder.deadline(DEADLINE_MAX).build().unwrap()
}

async fn forward(
    mut client: TcpStream,
    mut node: TcpStream,
    has_hung: Arc<AtomicBool>,
) -> std::io::Result<()> {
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
        if request.starts_with(b"PUT") && !has_hung.swap(true, Ordering::Relaxed) {
            pending::<()>().await;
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
        let client = client_behind_proxy(&url, &mut proxies).await;
        let created = timeout(DEADLINE_MAX / 2, client.create_sequence(&name, &body)).await;
        assert_eq!(created.unwrap().unwrap().fresh, expected);
    }

    let client = client_behind_proxy(&url, &mut proxies).await;
    let (status, _) = client
        .changes(Run::Real)
        .create_sequence(&name, &body)
        .await
        .unwrap();
    assert_eq!(status, ChangeStatus::Uncertain);
}
