//! Tests of a running client whose address leads to another cluster.

use super::*;

/// Returns a client that has the ids 1 to 3 of the cluster `c`, and begins its next call at the
/// first stub. That stub's first reply must be this grant.
async fn running_client(builder: ClientBuilder, stubs: &[&Stub]) -> Client {
    let nodes = stubs.iter().map(|stub| stub.address.to_string());
    let client = builder.nodes(nodes).deadline(DEADLINE_MAX).build().unwrap();
    assert_eq!(lease(&client).await.unwrap().first(), 1);
    client
}

fn refusal() -> Reply {
    rejected(409, "other_cluster")
}

/// Returns a quota error that a later attempt may pass.
fn over_quota() -> Reply {
    rejected_with(429, "quota", "ids_per_second", 1_000.into())
}

/// Returns the status of the cluster `c`, with the role and reachability of each member.
fn status(members: &[(&str, bool)], late: &[u64]) -> Reply {
    let member = |(id, (role, reachable))| serde_json::json!({"id": id, "role": role, "reachable": reachable});
    let members: Vec<_> = (1..).zip(members.iter().copied()).map(member).collect();
    let body =
        serde_json::json!({"cluster": "c", "epoch": 1, "members": members, "late_members": late});
    http_reply(200, &body.to_string())
}

#[tokio::test]
async fn client_names_its_cluster_once_it_knows_it() {
    let stub = Stub::start([granted(), granted_from(4, "")]).await;
    let client = running_client(Client::builder(), &[&stub]).await;

    lease(&client).await.unwrap();

    assert_eq!(stub.named_clusters(), [None, Some("c".to_owned())]);
}

#[tokio::test]
async fn client_leaves_its_cluster_only_if_no_listed_url_has_a_quorum() {
    let up = ("follower", true);
    let down = ("follower", false);
    let cases = [
        ("an election", status(&[down, up, up], &[]), "c"),
        ("a late voter", status(&[down, down, up], &[2]), "c"),
        ("a request limit", over_quota(), "c"),
        ("overload", rejected(503, "overloaded"), "c"),
        ("a proxy for leases", http_reply(404, "no route"), "c"),
        ("an agent", rejected(404, "unknown_path"), "c"),
        (
            "a lone leader",
            status(&[("leader", true), down, down], &[]),
            "new",
        ),
        (
            "a learner",
            status(&[up, ("learner", true), down, down], &[]),
            "new",
        ),
        ("a refusal", refusal(), "new"),
        ("a status of another cluster", member_of("new", 2), "new"),
        ("a starting node", rejected(503, "starting"), "new"),
        ("a proxy without a node", http_reply(502, ""), "new"),
        ("a web page", http_reply(200, "a page"), "new"),
        ("a lost connection", Reply::Close, "new"),
    ];
    for (case, status, expected) in cases {
        for refused in [refusal(), grant_from("new", 2, 100)] {
            let reused = Stub::start([granted(), refused, grant_from("new", 2, 100)]).await;
            let other = Stub::start([granted_from(4, "")]).await;
            let client = running_client(Client::builder(), &[&reused, &other]).await;
            reused.reply_to_probes([refusal()]);
            other.reply_to_probes([status.clone()]);
            // A busy machine could otherwise start a hedge, which the other stub would grant.
            if expected == "new" {
                other.reply_to_requests([Reply::Hang]);
            }

            let grant = lease(&client).await.unwrap();

            assert_eq!(grant.cluster(), expected, "{case}");
        }
    }
}

/// A node refuses before it applies a limit, so the URL must also lead to another node.
#[tokio::test]
async fn quota_at_the_refusing_address_keeps_the_client() {
    for refused in [refusal(), grant_from("new", 2, 100)] {
        let stub = Stub::start([granted(), refused, granted_from(4, "")]).await;
        let client = running_client(Client::builder(), &[&stub]).await;
        stub.reply_to_probes([over_quota()]);

        assert_eq!(lease(&client).await.unwrap().cluster(), "c");

        assert!(!stub.named_clusters()[1..].contains(&None));
    }
}

#[tokio::test]
async fn client_follows_a_restore_behind_proxies_that_forward_only_leases() {
    let restored = [refusal(), grant_from("new", 2, 100)];
    let first = Stub::start([granted(), refusal()]).await;
    let second = Stub::start(restored).await;
    for proxy in [&first, &second] {
        proxy.reply_to_probes([http_reply(404, "no route")]);
    }
    let client = running_client(Client::builder(), &[&first, &second]).await;

    assert_eq!(lease(&client).await.unwrap().cluster(), "new");

    assert!(second.named_clusters().contains(&None));
}

#[tokio::test]
async fn learned_member_keeps_only_a_pinned_client_whose_listed_url_refuses() {
    for (builder, expected) in [
        (Client::builder().cluster_id("c"), "c"),
        (Client::builder(), "new"),
    ] {
        let listed = Stub::start([granted(), grant_from("new", 2, 100)]).await;
        let member = Stub::start([granted_from(4, "")]).await;
        if expected == "new" {
            member.reply_to_requests([Reply::Hang]);
        }
        let client = running_client(builder, &[&listed]).await;
        let learned = member.address.to_string().parse().unwrap();
        client.shared().nodes.learn([learned]);
        listed.reply_to_probes([member_of("new", 2)]);

        assert_eq!(lease(&client).await.unwrap().cluster(), expected);
    }
}

#[tokio::test]
async fn pinned_client_sends_no_unnamed_change() {
    let stub = Stub::start([granted(), refusal()]).await;
    let client = running_client(Client::builder().cluster_id("c"), &[&stub]).await;
    stub.reply_to_probes([refusal()]);

    let revoked = client.tokens().revoke(&"worker".parse().unwrap()).await;

    let error = revoked.unwrap_err();
    assert!(matches!(error, ClientError::Refused { .. }), "{error}");
    assert_eq!(error.problem().unwrap().code, "cluster_mismatch");
    assert!(!stub.named_clusters().contains(&None));
}

#[tokio::test]
async fn pinned_client_is_fenced_once_and_then_sends_no_lease() {
    let stub = Stub::start([granted(), refusal(), grant_from("new", 2, 100)]).await;
    let client = running_client(Client::builder().cluster_id("c"), &[&stub]).await;
    stub.reply_to_probes([refusal(), member_of("new", 2)]);

    let first = lease(&client).await.unwrap_err();
    let requests = stub.requests().len();
    let second = lease(&client).await.unwrap_err();

    assert!(matches!(first, ClientError::Fenced { .. }), "{first}");
    assert_eq!(second.problem().unwrap().code, "cluster_mismatch");
    assert_eq!(stub.requests().len(), requests);
}
