//! Tests of quotas: per token, and per sequence name prefix on one node.

use futures::future::join_all;
use highwater::TokenSecret;
use serde_json::json;

use crate::support::cluster::{HttpResponse, program, send, three_nodes_with};
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};
use crate::support::protocols::{Server, address};

async fn send_with_token(
    url: &str,
    method: &str,
    path: &str,
    body: &str,
    token: &str,
) -> HttpResponse {
    let header = format!("Authorization: Bearer {token}");
    send(method, &format!("{url}{path}"), body, &[&header]).await
}

/// Asserts a quota error, and returns its detail and whether it is retryable.
#[track_caller]
fn quota_error(answer: &HttpResponse) -> (String, bool) {
    assert_eq!(answer.status, 429, "{}", answer.text);
    let output = ["code", "outcome"].map(|field| answer.field(field));
    assert_eq!(output, ["quota", "not_applied"]);
    let retryable = answer.json()["retryable"].as_bool().unwrap();
    assert_eq!(answer.headers.contains_key("retry-after"), retryable);
    (answer.field("detail"), retryable)
}

#[tokio::test]
async fn token_and_prefix_quotas_reject_only_excess_leases() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let file = directory.path().join("admin.token");
    let quota = "photos* ids_per_second=1 lease_max=40";
    let file = file.to_str().unwrap();
    let more = ["--admin-token-file", file, "--quota", quota];
    let _node = Node::start(
        &directory.path().join("log"),
        with_args(serve_args(&data_dir), &more),
    );
    let url = wait_until_ready(&data_dir).await;
    let admin = std::fs::read_to_string(file).unwrap().trim().to_owned();
    for name in ["photos.1", "photos.2", "albums"] {
        let path = format!("/v1/sequences/{name}");
        assert_eq!(
            send_with_token(&url, "PUT", &path, "", &admin).await.status,
            201
        );
    }
    let worker = TokenSecret::generate();
    let body = json!({
        "hash": blake3::hash(worker.reveal().as_bytes()).to_string(),
        "scopes": ["lease:albums"],
        "limits": {"requests_per_second": 1, "lease_max": 10},
    });
    let made = send_with_token(&url, "PUT", "/v1/tokens/w", &body.to_string(), &admin).await;
    assert_eq!(made.status, 200, "{}", made.text);
    let lease = async |name: &str, count: u32, token: &str| {
        let path = format!("/v1/sequences/{name}/leases?count={count}");
        send_with_token(&url, "POST", &path, "", token).await
    };

    let too_large = lease("albums", 11, worker.reveal()).await;
    let too_often = lease("albums", 1, worker.reveal()).await;
    let others = lease("albums", 11, &admin).await;
    let prefix = [("photos.1", 41), ("photos.1", 40), ("photos.2", 40)];
    let mut of_prefix = Vec::new();
    for (name, count) in prefix {
        of_prefix.push(lease(name, count, &admin).await);
    }

    let lease_at_most = |count: u32, most: u32| {
        let text =
            format!("a lease of {count} ids exceeds the quota: lease at most {most} per request");
        (text, false)
    };
    assert_eq!(quota_error(&too_large), lease_at_most(11, 10));
    let text = "rate limit exceeded: more than 1 requests per second".to_owned();
    assert_eq!(quota_error(&too_often), (text, true));
    assert_eq!((others.status, &*others.field("first")), (201, "1"), "I5");
    assert_eq!(quota_error(&of_prefix[0]), lease_at_most(41, 40));
    assert_eq!(of_prefix[1].field("first"), "1", "I5");
    let text = "rate limit exceeded: more than 1 ids per second".to_owned();
    assert_eq!(quota_error(&of_prefix[2]), (text, true));
}

#[tokio::test]
async fn optional_leases_leave_half_of_the_burst_to_other_leases() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let more = ["--quota", "photos ids_per_second=10"];
    let _node = Node::start(
        &directory.path().join("log"),
        with_args(serve_args(&data_dir), &more),
    );
    let url = format!("{}/v1/sequences/photos", wait_until_ready(&data_dir).await);
    assert_eq!(send("PUT", &url, "", &[]).await.status, 201);
    let url = format!("{url}/leases?count=300");
    let optional = ["Highwater-Optional: true"];
    assert_eq!(send("POST", &url, "", &optional).await.status, 201);

    let second = send("POST", &url, "", &optional).await;

    let (_, is_retryable) = quota_error(&second);
    assert!(is_retryable);
    assert_eq!(send("POST", &url, "", &[]).await.status, 201);
}

/// A client whose quota of 1 id per second has a burst of 60. A lease that must fail requests the
/// whole burst, which takes a minute to refill.
struct Worker {
    url: String,
    headers: Vec<String>,
}

impl Worker {
    /// Leases from `sequence`. A name that starts with `many` uses the route for several leases.
    async fn lease(&self, sequence: &str, key: &str, count: u32) -> HttpResponse {
        let (path, body) = if sequence.starts_with("many") {
            let lease = json!([{"sequence": sequence, "count": count}]);
            ("leases".to_owned(), lease)
        } else {
            let path = format!("sequences/{sequence}/leases");
            (path, json!({"count": count}))
        };
        let key = format!("Idempotency-Key: {key}");
        let headers = Vec::from_iter(self.headers.iter().chain([&key]).map(String::as_str));
        let url = format!("{}/v1/{path}", self.url);
        send("POST", &url, &body.to_string(), &headers).await
    }

    /// Spends the whole burst on 2 leases, with retries below and above the quota.
    async fn assert_retries_are_free(&self, sequence: &str) {
        for (key, count) in [("a", 20), ("b", 40)] {
            let granted = self.lease(sequence, key, count).await;
            assert_eq!(granted.status, 201, "{sequence}: {}", granted.text);
            for _ in 0..2 {
                let retried = self.lease(sequence, key, count).await;
                assert_eq!(retried.text, granted.text, "{sequence}");
                assert!(retried.headers.contains_key("idempotency-replayed"));
            }
        }
        // Neither a new key nor another count is a retry.
        for key in ["c", "a"] {
            quota_error(&self.lease(sequence, key, 60).await);
        }
    }
}

const RETRIED_SEQUENCES: [&str; 3] = ["plain", "cached --cache 1000", "many"];

#[tokio::test]
async fn retry_of_a_granted_lease_pays_no_ids_of_its_token() {
    let server = Server::start_with_tokens(&[]).await;

    for definition in RETRIED_SEQUENCES {
        server.cli(&format!("sequence create {definition}")).await;
        let name = definition.split(' ').next().unwrap();
        let options = format!("--scope lease:{name} --ids-per-second 1");
        let token = server.create_token(name, &options).await;
        let worker = Worker {
            url: format!("http://{}", server.address("api")),
            headers: vec![format!("Authorization: Bearer {token}")],
        };

        worker.assert_retries_are_free(name).await;
    }
}

#[tokio::test]
async fn retry_of_a_granted_lease_pays_no_ids_at_any_node() {
    let directory = tempfile::tempdir().unwrap();
    let quotas = [
        "--auto-create",
        "--quota=p* ids_per_second=2",
        "--quota=plain ids_per_second=1",
    ];
    let cluster = three_nodes_with(directory.path(), program(), &quotas).await;
    let [first, second] = [1, 2].map(|node| Worker {
        url: format!("http://{}", address(cluster.data_dir(node).unwrap(), "api")),
        headers: Vec::new(),
    });
    first.assert_retries_are_free("plain").await;

    let below_quota = second.lease("plain", "b", 40).await;
    let new = second.lease("plain", "d", 60).await;
    let above_quota = second.lease("plain", "b", 40).await;

    for retried in [below_quota, above_quota] {
        assert_eq!(retried.field("first"), "21", "{}", retried.text);
    }
    assert_eq!(new.field("first"), "61", "{}", new.text);
    // The wider quota was not charged for the leases that the other one has rejected.
    assert_eq!(first.lease("photos", "e", 60).await.status, 201);
}

#[tokio::test]
async fn lease_that_the_node_rejects_spends_no_ids_of_its_token() {
    let server = Server::start_with_tokens(&["--auto-create", "--quota=hot lease_max=1"]).await;
    let url = format!("http://{}", server.address("api"));
    let requests = [
        ("/v1/sequences/hot/leases?count=60", ""),
        ("/v1/leases", r#"[{"sequence":"hot","count":60}]"#),
    ];

    for (number, (path, body)) in (0..).zip(requests) {
        let options = "--scope lease:* --ids-per-second 1";
        let token = server.create_token(&format!("w{number}"), options).await;
        quota_error(&send_with_token(&url, "POST", path, body, &token).await);

        let whole_burst = "/v1/sequences/cold/leases?count=60";
        let granted = send_with_token(&url, "POST", whole_burst, "", &token).await;

        assert_eq!(granted.status, 201, "{path}: {}", granted.text);
    }
}

#[tokio::test]
async fn retry_above_the_quota_of_ids_counts_as_a_request() {
    let server = Server::start_with_tokens(&["--quota=p requests_per_second=1"]).await;
    server.cli("sequence create p").await;
    let token = server.create_token("w", "--scope lease:p --ids-per-second 1");
    let worker = Worker {
        url: format!("http://{}", server.address("api")),
        headers: vec![format!("Authorization: Bearer {}", token.await)],
    };
    assert_eq!(worker.lease("p", "a", 60).await.status, 201);

    let retries = join_all((0..100).map(|_| worker.lease("p", "a", 60))).await;

    let rejected = retries.iter().find(|retry| retry.status != 201).unwrap();
    let (detail, _) = quota_error(rejected);
    assert!(detail.contains("requests per second"), "{detail}");
}
