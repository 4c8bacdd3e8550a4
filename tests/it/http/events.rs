//! Tests of the `/v1/events` stream: its events, resuming with `Last-Event-ID`, and closing at
//! shutdown or after a revocation.

use reqwest::Response;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::support::cluster::{WAIT_TIMEOUT, create_sequence, three_nodes, wait_for_leader_change};
use crate::support::node::{Node, serve_args, wait_until_ready};
use crate::support::protocols::Server;

/// An open event stream and its unparsed input.
struct Events {
    stream: Response,
    text: String,
}

impl Events {
    async fn open(url: &str, after: Option<&str>) -> Self {
        Self::open_with(url, after.map(|id| ("Last-Event-ID", id))).await
    }

    async fn open_with(url: &str, header: Option<(&str, &str)>) -> Self {
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let mut request = http.get(format!("{url}/v1/events"));
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let stream = request.send().await.unwrap();
        assert_eq!(stream.headers()["content-type"], "text/event-stream");
        let text = String::new();
        Self { stream, text }
    }

    /// Returns the next event with its id, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<(String, Value)> {
        // A limit on each read would never expire, because the node sends keep-alives.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
                let output = field("id: ").zip(field("data: "));
                let output = output.map(|(id, data)| (id.to_owned(), serde_json::from_str(data)));
                self.text = rest.to_owned();
                if let Some((id, data)) = output {
                    return Some((id, data.unwrap()));
                }
                // A keep-alive, not an event.
                continue;
            }
            let more = timeout_at(deadline, self.stream.chunk()).await;
            let more = more.expect("timed out waiting for an event").unwrap()?;
            self.text.push_str(std::str::from_utf8(&more).unwrap());
        }
    }

    /// Skips to the next event of this kind and returns it with its id.
    async fn until(&mut self, kind: &str) -> (String, Value) {
        self.until_matching(kind, |_| true).await
    }

    /// Skips to the next event of this kind that matches, and returns it with its id.
    async fn until_matching(
        &mut self,
        kind: &str,
        matches: impl Fn(&Value) -> bool,
    ) -> (String, Value) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let (id, event) = self.next().await.expect(kind);
            if event["event"] == kind && matches(&event) {
                return (id, event);
            }
            assert!(Instant::now() < deadline, "timed out waiting for {kind}");
        }
    }
}

#[tokio::test]
async fn stream_reports_lifecycle_and_resumes_from_last_event_id() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;

    let mut events = Events::open(&url, None).await;
    let (first, started) = events.next().await.unwrap();
    let (_, leader) = events.next().await.unwrap();
    assert_eq!(
        (&started["event"], &started["node"]),
        (&"started".into(), &1.into())
    );
    assert_eq!(
        (&leader["event"], &leader["leader"]),
        (&"leader".into(), &1.into())
    );

    let mut again = Events::open(&url, Some(&first)).await;
    assert_eq!(again.next().await.unwrap().1, leader);

    assert!(node.terminate().await.success());
    events.until("draining").await;
    assert!(events.next().await.is_none());
}

#[tokio::test]
async fn stream_of_a_revoked_or_replaced_secret_gets_no_further_event() {
    let mut server = Server::start_with_tokens(&[]).await;
    let url = format!("http://{}", server.address("api"));
    let open = async |name| {
        let token = server.create_token(name, "--scope read").await;
        let header = format!("Bearer {token}");
        let mut events = Events::open_with(&url, Some(("Authorization", &header))).await;
        events.until("leader").await;
        events
    };
    let mut kept = open("kept").await;
    let invalid = [open("revoked").await, open("rotated").await];

    server.cli("token rotate kept --out kept.new").await;
    server.cli("token revoke revoked").await;
    server
        .cli("token rotate rotated --overlap 0s --out rotated.new")
        .await;
    server.stop().await;

    kept.until("draining").await;
    for mut events in invalid {
        while let Some((_, event)) = events.next().await {
            assert_ne!(event["event"], "draining");
        }
    }
}

#[tokio::test]
async fn stream_reports_member_unreachable_then_reachable() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let gone = leader % 3 + 1;
    let mut events = Events::open(&cluster.url(leader).unwrap(), None).await;

    cluster.kill(&[gone]).await.unwrap();
    events
        .until_matching("member_unreachable", |event| event["node"] == gone)
        .await;

    cluster.start(&[gone]).unwrap();
    events
        .until_matching("member_reachable", |event| event["node"] == gone)
        .await;
}

#[tokio::test]
async fn stream_reports_new_leader_and_removed_member() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let gone = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let mut events = Events::open(&cluster.url(gone % 3 + 1).unwrap(), None).await;
    events
        .until_matching("leader", |event| event["leader"] == gone)
        .await;

    cluster.kill(&[gone]).await.unwrap();
    wait_for_leader_change(&mut cluster, gone).await;

    let (_, next) = events.until("leader").await;
    assert_ne!(next["leader"], gone);
    let client = crate::support::cluster::client(&cluster);
    client.members().remove(gone).await.unwrap();
    let (_, left) = events.until("member_left").await;
    assert_eq!(left["node"], gone);
}

#[tokio::test]
async fn leader_event_of_a_restarted_node_has_the_time_of_the_election() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let gone = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    cluster.kill(&[gone]).await.unwrap();
    wait_for_leader_change(&mut cluster, gone).await;
    // A commit shows that the election is over.
    create_sequence(&cluster, "albums").await;

    cluster.start(&[gone]).unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

    let mut events = Events::open(&cluster.url(gone).unwrap(), None).await;
    let (_, started) = events.until("started").await;
    let (_, elected) = events.until("leader").await;
    // Without the zone, a shorter fraction sorts before a longer one with the same digits.
    let time = |event: &Value| event["at"].as_str().unwrap().replace('Z', "");
    assert!(time(&elected) < time(&started), "{elected} {started}");
}
