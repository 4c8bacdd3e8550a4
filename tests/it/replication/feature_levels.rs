//! Tests of feature levels. A feature is rejected until all members support its level. Once the
//! level is raised, a downgrade is impossible.

use std::path::Path;

use highwater::chaos::{ClaimedPort, ClusterSize, LocalCluster};
use serde_json::{Value, json};

use crate::docs::pages::run_page;
use crate::support::cli::highwater;
use crate::support::cluster::{
    HttpResponse, WAIT_TIMEOUT, bootstrap, create_sequence, program, send, three_nodes,
    wait_for_convergence, wait_for_node_exit,
};
use crate::support::examples::assert_prints;
use crate::support::manual::read_page;
use crate::support::node::{
    Node, cluster_file, form_at_level_1, highwater_command, member_args, run_to_exit, serve_args,
    wait_until, wait_until_ready, with_args,
};

/// Flags that limit a node to feature level 1, like an older binary.
const LEVEL_1_FLAGS: [&str; 2] = ["--feature-level-max", "1"];
const LEVEL_TOO_HIGH_ERROR: &str = "the cluster is at feature level 2, but this node supports only \
    levels up to 1: run the same version as the other nodes, without --feature-level-max";

async fn import(url: &str) -> HttpResponse {
    let body = json!([{ "sequence": "imported", "at_least": 5000 }]).to_string();
    let path = format!("{url}/v1/sequences?timeout=20s");
    send("POST", &path, &body, &[]).await
}

async fn cluster_status(url: &str) -> Value {
    send("GET", &format!("{url}/v1/cluster"), "", &[])
        .await
        .json()
}

/// Returns each member's highest supported feature level, as reported by the node at `url`.
async fn supported_levels(url: &str) -> Value {
    let members = cluster_status(url).await["members"].clone();
    let members = members.as_array().unwrap().iter();
    members
        .map(|member| member["feature_level_max"].clone())
        .collect()
}

/// Kills a node and restarts it with these flags.
async fn restart_with(cluster: &mut LocalCluster, node: u64, settings: &[&str]) {
    cluster.kill(&[node]).await.unwrap();
    cluster.serve_with(settings);
    cluster.start(&[node]).unwrap();
}

/// Waits until all nodes are ready and the leader reports these supported levels.
async fn wait_for_supported_levels(cluster: &mut LocalCluster, levels: Value) {
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.urls().remove(0);
    wait_until("all members report their supported level", async || {
        supported_levels(&url).await == levels
    })
    .await;
}

/// Forms a cluster in which node 3 supports only the levels up to `level_max`.
async fn cluster_with_older_node(directory: &Path, level_max: &str) -> LocalCluster {
    let mut cluster = LocalCluster::create(directory, ClusterSize::Three, program()).unwrap();
    cluster.serve_with(&["--feature-level-max", level_max]);
    cluster.start(&[3]).unwrap();
    cluster.serve_with(&[]);
    bootstrap(&mut cluster).await;
    cluster
}

/// Returns a cluster at level 1 whose nodes support every level.
async fn upgraded_cluster(directory: &Path) -> LocalCluster {
    let mut cluster = cluster_with_older_node(directory, "1").await;
    restart_with(&mut cluster, 3, &[]).await;
    wait_for_supported_levels(&mut cluster, json!([5, 5, 5])).await;
    cluster
}

/// Asserts that an import at `url` is rejected with this reason and advice, and changes nothing.
async fn assert_import_rejected(url: &str, reason: &str, advice: &str) {
    let refused = import(url).await;
    assert_eq!(refused.status, 503, "{}", refused.text);
    assert_eq!(refused.field("code"), "upgrade_unfinished");
    assert_eq!(refused.field("detail"), reason);
    assert_eq!(refused.field("outcome"), "not_applied");
    assert_eq!(refused.field("retryable"), "true");
    assert!(refused.headers.contains_key("retry-after"));
    assert!(refused.field("hint").contains("GET /v1/cluster"));
    assert!(refused.field("hint").contains(advice), "{}", refused.text);
    let nothing = send("GET", &format!("{url}/v1/sequences/imported"), "", &[]).await;
    assert_eq!(nothing.status, 404, "I5");
    assert_eq!(cluster_status(url).await["feature_level"], 1);
}

#[tokio::test]
async fn new_cluster_is_at_the_highest_level_once_it_is_ready() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let urls = cluster.urls();

    cluster.kill(&[3]).await.unwrap();

    for url in &urls[..2] {
        assert_eq!(cluster_status(url).await["feature_level"], 5);
        assert_eq!(import(url).await.status, 200);
    }
}

#[tokio::test]
async fn empty_cluster_keeps_its_level_after_an_upgrade_and_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    form_at_level_1(&path.join("old")).await;

    let old = Node::start(&path.join("old.log"), serve_args(&path.join("old")));
    let url = wait_until_ready(&path.join("old")).await;
    assert_eq!(cluster_status(&url).await["feature_level"], 1);

    assert_prints(path, &url, "highwater backup b > report", "");
    old.kill().await;
    let restore =
        "highwater restore b --data-dir new --no-advance --old-cluster-is-stopped > report";
    assert_prints(path, &url, restore, "");
    let _new = Node::start(&path.join("new.log"), serve_args(&path.join("new")));
    let url = wait_until_ready(&path.join("new")).await;
    assert_eq!(cluster_status(&url).await["feature_level"], 1);
}

#[tokio::test]
async fn level_rises_once_all_members_support_it_and_blocks_downgrade() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_older_node(directory.path(), "1").await;
    create_sequence(&cluster, "p").await;
    let urls = cluster.urls();
    let lease = format!("{}/v1/sequences/p/leases", urls[0]);
    wait_for_supported_levels(&mut cluster, json!([5, 5, 1])).await;

    for url in &urls {
        assert_import_rejected(
            url,
            "feature level 2 is required, but node 3 supports only up to level 1",
            "finish the upgrade",
        )
        .await;
    }
    assert_eq!(send("POST", &lease, "", &[]).await.json()["first"], 1);
    let status = highwater(&["cluster", "status", "--url", &urls[1]]);
    let line = "feature level 1 in use; node 1 supports 5, node 2 supports 5, node 3 supports 1\n"
        .to_owned();
    assert!(status.out.contains(&line), "{}", status.out);
    let list = directory.path().join("marks.csv");
    std::fs::write(&list, "sequence,at_least\nimported,5000\n").unwrap();
    let output = highwater(&[
        "sequence",
        "import",
        list.to_str().unwrap(),
        "--timeout=2s",
        "--url",
        &urls[1],
    ]);
    assert_eq!(output.exit, 8, "{}", output.err);
    assert!(
        output.err.contains("node 3 supports only up to level 1"),
        "{}",
        output.err
    );

    restart_with(&mut cluster, 3, &[]).await;
    wait_for_supported_levels(&mut cluster, json!([5, 5, 5])).await;
    for (url, result) in urls.iter().zip(["created", "unchanged", "unchanged"]) {
        let imported = import(url).await;
        assert_eq!(imported.status, 200, "{}", imported.text);
        assert_eq!(imported.json()["sequences"][0]["result"], result);
    }
    assert_eq!(send("POST", &lease, "", &[]).await.json()["first"], 2);
    for url in &urls {
        wait_until("the node is at feature level 2", async || {
            cluster_status(url).await["feature_level"] == 2
        })
        .await;
    }
    let status = highwater(&["cluster", "status", "--url", &urls[1]]);
    assert!(
        status.out.contains("feature level 2 in use;"),
        "{}",
        status.out
    );

    restart_with(&mut cluster, 3, &LEVEL_1_FLAGS).await;
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!((ended.node, ended.code), (3, Some(1)));
    assert_eq!(
        ended.last_line,
        format!("highwater: {LEVEL_TOO_HIGH_ERROR}")
    );
    assert_eq!(send("POST", &lease, "", &[]).await.json()["first"], 3);
}

#[tokio::test]
async fn purge_is_rejected_until_all_members_support_level_4() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_older_node(directory.path(), "3").await;
    for name in ["d20251231", "d20260101"] {
        create_sequence(&cluster, name).await;
    }
    let url = cluster.urls().remove(0);
    let range = r#"{"prefix":"d","before":"d20260101"}"#;
    let purge = async || send("POST", &format!("{url}/v1/purges?timeout=20s"), range, &[]).await;
    let old = format!("{url}/v1/sequences/d20251231");
    wait_for_supported_levels(&mut cluster, json!([5, 5, 3])).await;

    assert_eq!(purge().await.field("code"), "upgrade_unfinished");
    assert_eq!(send("GET", &old, "", &[]).await.status, 200, "I5");
    assert_eq!(cluster_status(&url).await["feature_level"], 3);

    restart_with(&mut cluster, 3, &[]).await;
    wait_for_supported_levels(&mut cluster, json!([5, 5, 5])).await;
    assert_eq!(purge().await.status, 200);
    assert_eq!(send("GET", &old, "", &[]).await.status, 410);
    assert_eq!(cluster_status(&url).await["feature_level"], 4);
}

#[tokio::test]
async fn unreachable_member_blocks_level_raise() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = upgraded_cluster(directory.path()).await;
    let urls = cluster.urls();
    cluster.kill(&[2]).await.unwrap();

    for url in [&urls[0], &urls[2]] {
        assert_import_rejected(
            url,
            "feature level 2 is required, but node 2 is unreachable",
            "start or remove the unreachable",
        )
        .await;
    }
    cluster.start(&[2]).unwrap();
    wait_for_supported_levels(&mut cluster, json!([5, 5, 5])).await;
    assert_eq!(import(&urls[0]).await.status, 200);
    // Once the level is raised, members are not checked again.
    cluster.kill(&[2]).await.unwrap();
    assert_eq!(import(&urls[0]).await.status, 200);
}

#[tokio::test]
async fn concurrent_imports_raise_level_during_leadership_transfer() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = upgraded_cluster(directory.path()).await;
    let urls = cluster.urls();
    let transfer = format!("{}/v1/cluster/transfer-leader", urls[0]);

    let (moved, first, second, third) = tokio::join!(
        send("POST", &transfer, "", &[]),
        import(&urls[0]),
        import(&urls[1]),
        import(&urls[2]),
    );

    assert_eq!(moved.status, 200, "{}", moved.text);
    let mut results = Vec::new();
    for imported in [first, second, third] {
        assert_eq!(imported.status, 200, "{}", imported.text);
        results.push(imported.json()["sequences"][0]["result"].clone());
    }
    results.sort_unstable_by_key(Value::to_string);
    assert_eq!(results, ["created", "unchanged", "unchanged"]);
    wait_for_convergence(&urls[0]).await;
    assert_eq!(cluster_status(&urls[0]).await["feature_level"], 2);
}

#[tokio::test]
async fn joiner_below_cluster_level_is_rejected_and_gets_no_id() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    form_at_level_1(&path.join("1")).await;
    let _first = Node::start(&path.join("1.log"), serve_args(&path.join("1")));
    let url = wait_until_ready(&path.join("1")).await;
    assert_eq!(import(&url).await.status, 200);
    let joins = |data_dir: &Path, more: &[&str]| {
        let arguments = with_args(serve_args(data_dir), &["--join", &url]);
        highwater_command(with_args(arguments, more))
    };

    let refused = run_to_exit(joins(&path.join("2"), &LEVEL_1_FLAGS)).await;

    assert_eq!(refused.status.code(), Some(1));
    let stderr = String::from_utf8(refused.stderr).unwrap();
    let line = format!(
        "highwater: the cluster rejected this node's join request: {LEVEL_TOO_HIGH_ERROR}\n"
    );
    assert!(stderr.ends_with(&line), "{stderr}");
    let nothing_said = json!({
        "incarnation": format!("{:032x}", 9),
        "api": "127.0.0.1:9",
        "peer": "127.0.0.1:9",
    });
    let members = format!("{url}/v1/cluster/members");
    let older = send("POST", &members, &nothing_said.to_string(), &[]).await;
    assert_eq!(older.status, 409, "{}", older.text);
    assert_eq!(older.field("code"), "older_node");
    assert_eq!(older.field("detail"), LEVEL_TOO_HIGH_ERROR);
    // The rejected attempts used up no node id, so this node gets id 2.
    let joined = with_args(serve_args(&path.join("2")), &["--join", &url]);
    let _second = Node::start(&path.join("2.log"), joined);
    wait_until("node 2 is a member", async || {
        cluster_status(&url).await["members"][1]["id"] == 2
    })
    .await;
    assert!(!cluster_status(&url).await.to_string().contains("\"id\":3"));
}

#[tokio::test]
async fn a_restored_cluster_is_at_the_level_of_its_backup() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    form_at_level_1(&path.join("old")).await;
    let old = Node::start(&path.join("old.log"), serve_args(&path.join("old")));
    let url = wait_until_ready(&path.join("old")).await;
    assert_eq!(import(&url).await.status, 200);
    assert_eq!(
        highwater(&["backup", path.join("b").to_str().unwrap(), "--url", &url]).exit,
        0
    );
    old.kill().await;
    let restore =
        "highwater restore b --data-dir new --no-advance --old-cluster-is-stopped > report";
    assert_prints(path, &url, restore, "");

    let refused = run_to_exit(highwater_command(with_args(
        serve_args(&path.join("new")),
        &LEVEL_1_FLAGS,
    )))
    .await;
    assert_eq!(refused.status.code(), Some(1));
    let stderr = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(stderr, format!("highwater: {LEVEL_TOO_HIGH_ERROR}\n"));
    let _new = Node::start(&path.join("new.log"), serve_args(&path.join("new")));
    let url = wait_until_ready(&path.join("new")).await;
    assert_eq!(cluster_status(&url).await["feature_level"], 2);
}

#[tokio::test]
async fn feature_level_max_follows_config_precedence() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let file = path.join("settings.toml");
    std::fs::write(&file, "feature_level_max = 1").unwrap();
    let file = file.to_str().unwrap();
    let variable = "HIGHWATER_FEATURE_LEVEL_MAX";
    for (number, (flags, environment, level)) in (0..).zip([
        (&[][..], None, 5),
        (&LEVEL_1_FLAGS, None, 1),
        (&[], Some("1"), 1),
        (&["--config", file], None, 1),
        (&["--config", file], Some("2"), 2),
        (&["--feature-level-max", "2"], Some("1"), 2),
    ]) {
        let data_dir = path.join(number.to_string());
        let mut command = highwater_command(with_args(serve_args(&data_dir), flags));
        command.envs(environment.map(|value| (variable, value)));
        let child = command.spawn().unwrap();
        let url = wait_until_ready(&data_dir).await;

        assert_eq!(
            supported_levels(&url).await,
            json!([level]),
            "{flags:?} {environment:?}"
        );
        assert_eq!(cluster_status(&url).await["feature_level"], level);
        drop(child);
    }
}

#[tokio::test]
async fn out_of_range_feature_level_max_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    for level in ["0", "9"] {
        let data_dir = directory.path().join(level);
        let arguments = with_args(serve_args(&data_dir), &["--feature-level-max", level]);

        let refused = run_to_exit(highwater_command(arguments)).await;

        let stderr = String::from_utf8(refused.stderr).unwrap();
        let line = format!("highwater: feature level {level} is out of range; use 1 to 5\n");
        assert_eq!(stderr, line);
        assert_eq!(refused.status.code(), Some(2));
        assert!(!data_dir.exists(), "the data directory is not created");
    }
}

#[tokio::test]
async fn upgrading_page_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let file = path.join("cluster.toml");
    let ports = cluster_file(&file, &[1, 2, 3]);
    let apis = ports.iter().step_by(2).map(ClaimedPort::address);
    let urls: Vec<String> = apis.map(|api| format!("http://{api}")).collect();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let data_dir = path.join(format!("data/{id}"));
        let arguments = with_args(member_args(&file, id, &data_dir), &LEVEL_1_FLAGS);
        let log = path.join(format!("before-{id}.log"));
        nodes.push((data_dir, Node::start(&log, arguments)));
    }
    for (data_dir, _) in &nodes {
        wait_until_ready(data_dir).await;
    }
    let page = read_page("docs/operate/upgrade.md");
    let page = page.replace("cluster.toml", file.to_str().unwrap());
    let page = page.replace("127.0.0.1:7101", &ports[0].address().to_string());

    run_page(&page, path, &urls.join(","), &mut nodes).await;

    assert_eq!(nodes.len(), 4, "number of nodes started");
}
