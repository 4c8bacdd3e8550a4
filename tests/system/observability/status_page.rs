//! Tests of the status page in a real browser, against a real cluster.

mod exhaustion;
mod figures;
mod history;
mod sign_in;
mod stale;
mod tabs;

use highwater::RangeCount;
use highwater_common::health::judge;
use highwater_common::wire::ClusterBody;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::backup::{run_restore, take_backup};
use crate::support::browser::{CAPTURE_PLOTS, Page};
use crate::support::cli::highwater;
use crate::support::cluster::{self, WAIT_TIMEOUT, create_sequence, send, three_nodes};
use crate::support::node::{Node, serve_args, wait_for, wait_until, wait_until_ready};

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_shows_live_state_and_fails_over() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let own = leader % 3 + 1;
    let mut page = Page::open(&cluster.url(own).unwrap()).await;

    let leads = format!("Node {leader}");
    page.wait_for("#leader .answer", |text| text == leads).await;
    page.wait_for("#loss .answer", |text| text == "1 node can fail")
        .await;
    page.wait_for("#disk .answer", |text| text == "Healthy")
        .await;
    page.wait_for("#events", |text| {
        text.contains(&format!("{leads} became leader"))
    })
    .await;

    let seconds = "[0, 75, 600, 9180, 93600, 31557600, 4e9, null]";
    let words =
        format!("import('/page/words.js').then(words => {seconds}.map(words.duration).join())");
    assert_eq!(
        page.run(&words).await,
        "0 s,1 min 15 s,10 min,2 hours 33 min,1 day 2 hours,1 year,> 100 years,–"
    );

    // The page shows the activity of other clients.
    let albums = create_sequence(&cluster, "albums").await;
    page.wait_for("#sequences", |text| text.contains("albums"))
        .await;
    let client = cluster::client(&cluster);
    let mut load = JoinSet::new();
    load.spawn(
        async move { while client.lease(&albums, RangeCount::constant(1)).await.is_ok() {} },
    );
    page.wait_for(".charts", |text| {
        let granted = text.split("granted ").nth(1);
        granted.is_some_and(|granted| granted.starts_with(|digit| ('1'..='9').contains(&digit)))
    })
    .await;
    drop(load);

    cluster.kill(&[leader]).await.unwrap();
    let next = page
        .wait_for("#leader .answer", |text| {
            text.starts_with("Node") && text != leads
        })
        .await;
    page.wait_for("#loss .answer", |text| text == "None").await;
    page.wait_for("#events", |text| {
        text.contains(&format!("{next} became leader"))
    })
    .await;
    page.wait_for("#events", |text| {
        text.contains(&format!("{leads} is unreachable"))
    })
    .await;
    assert_eq!(page.errors, [Value::Null; 0]);
    assert_csp_enforced(&mut page).await;

    // When the node that serves the page dies, the browser moves to another member's page.
    cluster.start(&[leader]).unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    page.wait_for("#loss .answer", |text| text == "1 node can fail")
        .await;
    cluster.kill(&[own]).await.unwrap();

    let gone = format!("Node {own} stopped responding");
    page.wait_for("#trouble", |text| text.starts_with(&gone))
        .await;
    page.wait_for("#leader .answer", |text| text.starts_with("Node"))
        .await;
    assert_eq!(page.run("location.hash").await, "");

    // A later outage of that node is no switch.
    cluster.start(&[own]).unwrap();
    page.wait_for("#health", |text| text == "Healthy").await;
    cluster.kill(&[own]).await.unwrap();
    let problem = format!("Node {own} is unreachable.");
    page.wait_for("#problems", |text| text.contains(&problem))
        .await;
    assert_eq!(page.text("#trouble").await, "");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_reports_lost_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let own = leader % 3 + 1;
    let gone = [leader, own % 3 + 1];
    let mut page = Page::open(&cluster.url(own).unwrap()).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    cluster.kill(&gone).await.unwrap();

    let lost = format!("Node {own} cannot grant ids: quorum lost: 1 of 3 voters available");
    page.wait_for("#outage", |text| text.starts_with(&lost))
        .await;
    assert_eq!(page.text("#health").await, "Quorum lost");
    assert_eq!(page.text("#leader .answer").await, "No leader");
    assert_eq!(page.text("#loss .answer").await, "Quorum lost");
    assert_eq!(page.text("#disk .answer").await, "1 of 3 healthy");
    for node in gone {
        let problem = format!("Node {node} is unreachable.");
        assert!(page.text("#problems").await.contains(&problem));
        let cell = |column| format!("#members tr:nth-child({node}) td:nth-child({column})");
        assert_eq!(page.text(&cell(2)).await, "Unreachable");
        assert_eq!(page.text(&cell(4)).await, "Unknown");
    }

    cluster.start(&gone).unwrap();
    page.wait_for("#health", |text| text == "Healthy").await;
    assert_eq!(page.text("#outage").await, "");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_marks_a_leader_without_a_quorum_as_status_does() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.url(leader).unwrap();
    let role = format!("#members tr:nth-child({leader}) .role");
    let mut page = Page::open(&url).await;
    page.wait_for(&role, |text| text == "Leader").await;

    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.kill(&followers).await.unwrap();

    page.wait_for(&role, |text| text == "Leader (no quorum)")
        .await;
    let covers_address = format!(
        "(role => role.firstChild.getBoundingClientRect().left \
            < role.previousSibling.getBoundingClientRect().right)(document.querySelector('{role}'))"
    );
    for width in [320, 375] {
        page.set_width(width).await;
        assert_eq!(page.run(&covers_address).await, false, "at {width} px");
    }
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_names_a_node_that_its_peers_cannot_reach() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let url = cluster.url(1).unwrap();
    let mut page = Page::open(&url).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    let mut status = wait_for_healthy_status(&url).await;
    status["peer_connection_failures"] = json!([{"node": 2, "unreachable_from": [1, 3]}]);
    status["host_warnings"] = json!([{"node": 2, "source": "threads", "message": "no threads"}]);
    let parsed: ClusterBody = serde_json::from_value(status.clone()).unwrap();
    status["health"] = json!(judge(&parsed));
    mock_status(&mut page, &status).await;

    let named = "Nodes 1, 3 cannot connect to node 2.";
    page.wait_for("#loss .detail", |text| text.contains(named))
        .await;
    let problems = format!("Node 2: no threads. {named}");
    assert_eq!(page.text("#problems").await, problems);
    assert_eq!(page.text("#health").await, "Degraded");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_reports_a_pending_restore_as_status_does() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name| directory.path().join(name);
    let old = Node::start(&at("old.log"), serve_args(&at("old")));
    take_backup(&wait_until_ready(&at("old")).await, &at("backup"));
    drop(old);
    let restored = run_restore(&at("backup"), &at("new"), &["--advance-by", "1000"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);
    let _new = Node::start(&at("new.log"), serve_args(&at("new")));
    let url = wait_until_ready(&at("new")).await;

    let mut page = Page::open(&url).await;

    let check = highwater(&["status", "--check", "--url", &url]);
    assert_eq!(check.out, "degraded: a restore is pending\n");
    let badge = page.wait_for("#health", |text| !text.is_empty()).await;
    assert_eq!(badge, "Degraded");
    assert_eq!(
        page.text("#problems").await,
        "A restore is pending. Once every sequence of the old cluster exists again or has a floor, \
         run highwater cluster finish-restore (see docs/operate/backup.md#after-the-restore)."
    );

    let finished = highwater(&["cluster", "finish-restore", "--url", &url]);
    assert_eq!(finished.exit, 0, "{}", finished.err);

    page.wait_for("#health", |text| text == "Healthy").await;
    assert_eq!(page.text("#problems").await, "");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_has_no_verdict_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let url = cluster.url(1).unwrap();
    let mut page = Page::open(&url).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    let mut status = wait_for_healthy_status(&url).await;

    // Neither a slow disk nor a late reply of the leader changes the node's verdict.
    status["members"][0]["sync_ms"] = json!(500);
    status["late_members"] = json!([1, 2, 3]);
    for member in status["members"].as_array_mut().unwrap() {
        member["reachable"] = json!(false);
        member["lag"] = Value::Null;
        member["match_index"] = Value::Null;
    }
    mock_status(&mut page, &status).await;
    page.wait_for("#disk .answer", |text| text == "Slow").await;
    assert_eq!(page.text("#health").await, "Healthy");
    assert!(!page.text("#members").await.contains("Unreachable"));

    // A newer node reports a kind of problem that this page does not know.
    status["health"]["verdict"] = json!("unavailable");
    status["health"]["problems"] = json!([{"kind": "flood", "message": "the rack is flooded"}]);
    mock_status(&mut page, &status).await;
    page.wait_for("#health", |text| text == "Unavailable").await;
    let outage = "Node 1 cannot grant ids: the rack is flooded.";
    assert_eq!(page.text("#outage").await, outage);

    // An older node behind the same load balancer reports no verdict.
    status.as_object_mut().unwrap().remove("health");
    mock_status(&mut page, &status).await;
    page.wait_for("#health", |text| text == "Health unknown")
        .await;
    assert_eq!(page.text("#outage").await, "");
    assert!(page.text("#problems").await.contains("Upgrade the nodes"));
    assert_eq!(page.text("#loss .answer").await, "1 node can fail");
    assert!(page.text("#members").await.contains("Leader"));
    assert_eq!(page.errors, [Value::Null; 0]);
}

/// Waits until the node reports a healthy cluster, and returns that status.
async fn wait_for_healthy_status(url: &str) -> Value {
    let url = format!("{url}/v1/cluster");
    wait_for(async || {
        let response = send("GET", &url, "", &[]).await;
        let status = response.json();
        let is_healthy = status["health"]["verdict"] == "healthy";
        is_healthy.then_some(status).ok_or(response.text)
    })
    .await
}

/// Replaces the response to the page's later requests for the cluster's status.
async fn mock_status(page: &mut Page, status: &Value) {
    let script = format!(
        "{{ const real = window.fetch; window.fetch = async (url, options) => \
            url.endsWith('/v1/cluster') ? Response.json({status}) : real(url, options); }}"
    );
    page.run(&script).await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_shows_exact_ids_and_every_column_at_any_width() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let import = json!([{
        "sequence": "w".repeat(128),
        "at_least": "9223372036854775804",
        "max_value": "18446744073709551615",
    }]);
    let imported = send(
        "POST",
        &format!("{url}/v1/sequences"),
        &import.to_string(),
        &[],
    )
    .await;
    assert_eq!(imported.status, 200, "{}", imported.text);

    let mut page = Page::open(&url).await;

    let current = "#sequences td:nth-child(2)";
    page.wait_for(current, |text| text == "9,223,372,036,854,775,804")
        .await;
    let remaining = page.text("#sequences td:nth-child(3)").await;
    assert_eq!(remaining, "9,223,372,036,854,775,811");
    let rates = "import('/page/words.js').then(words => [999999, 1.5e6, 9.22e18].map(words.count).join(' '))";
    assert_eq!(page.run(rates).await, "999,999 1.5M 9.22e18");

    assert_time_based_row(&mut page, &url).await;

    page.wait_for("#members", |text| text.contains("Leader"))
        .await;
    let clipped = "[...document.querySelectorAll('td, .detail, #events li')].filter(cell => \
        !cell.checkVisibility() || cell.clientWidth < cell.scrollWidth && !cell.matches('.role') \
        || innerWidth < cell.getBoundingClientRect().right).map(cell => cell.textContent).join()";
    for width in [390, 1200] {
        page.set_width(width).await;
        assert_eq!(page.run(clipped).await, "", "clipped at {width} px");
    }
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn charts_show_load_from_before_the_page_opened() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    create_sequence(&cluster, "albums").await;
    let leases = format!(
        "{}/v1/sequences/albums/leases",
        cluster.url(leader).unwrap()
    );
    // This node serves no leases itself, so its history must include the leader's.
    let url = cluster.url(leader % 3 + 1).unwrap();
    let history = format!("{url}/v1/cluster/history");
    wait_until("the history has 3 samples with leases", async || {
        send("POST", &leases, "", &[]).await;
        let body = send("GET", &history, "", &[]).await.json();
        let samples = body["samples"].as_array().unwrap().iter();
        samples
            .filter(|sample| sample["p50_ms"].is_number())
            .count()
            >= 3
    })
    .await;

    let mut page = Page::open(&url).await;

    page.wait_for(".charts", |text| text.contains("granted"))
        .await;
    page.reload_with(CAPTURE_PLOTS).await;
    let latencies = "globalThis.plotted?.[1]?.[1].filter(Number.isFinite).length";
    wait_until(
        "the latency chart starts with the recorded samples",
        async || {
            let plotted = page.run(latencies).await.as_u64();
            plotted.is_some_and(|plotted| plotted >= 3)
        },
    )
    .await;

    let filled = "plots.map(({ scales: { x }, data: [times] }) => \
        x.min === times[0] && x.max === times.at(-1))";
    assert_eq!(
        page.run(filled).await,
        json!([true, true, true]),
        "a history of a few seconds fills the width of each chart"
    );
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_ranks_the_sequences_beyond_the_first_page() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let entry = |name, mark| json!({"sequence": name, "at_least": mark, "max_value": 100});
    let tenants = (0..1_100).map(|number| entry(format!("tenant-{number}"), 5));
    let entries = Vec::from_iter(tenants.chain([entry("users".to_owned(), 74)]));
    for chunk in entries.chunks(100) {
        let list = serde_json::to_string(chunk).unwrap();
        let imported = send("POST", &format!("{url}/v1/sequences"), &list, &[]).await;
        assert_eq!(imported.status, 200, "{}", imported.text);
    }

    let mut page = Page::open(&url).await;

    page.wait_for("#sequences td", |text| text == "users").await;
    assert_eq!(page.text("#sequences td:nth-child(4)").await, "74%");
}

/// Asserts that a time-based sequence has its layout, its end date and no rate, and that it is
/// marked once it is ahead of the clock.
async fn assert_time_based_row(page: &mut Page, url: &str) {
    let sequence = format!("{url}/v1/sequences/orders");
    let change = async |method, path: &str, body| {
        let response = send(method, &format!("{sequence}{path}"), body, &[]).await;
        assert!(response.status < 300, "{}", response.text);
    };
    // Its end is known, so it is listed before an idle counter.
    let cell = |column| format!("#sequences tr:first-child td:nth-child({column})");

    change("PUT", "", r#"{"time":"js"}"#).await;
    change("POST", "/leases", "").await;

    page.wait_for(&cell(1), |text| text == "orders time-based (js)")
        .await;
    page.wait_for(&cell(2), |text| text != "–").await;
    assert_eq!(page.text(&cell(5)).await, "–");
    assert_eq!(page.text(&cell(6)).await, "Ends 2094-09-07");

    change("POST", "/advance", r#"{"to":4503599627370496}"#).await;

    page.wait_for(&cell(6), |text| text.ends_with("years ahead of the clock"))
        .await;
}

/// Asserts that the content security policy blocks an injected script and style, and that `Page`
/// records both violations.
async fn assert_csp_enforced(page: &mut Page) {
    let script = "const script = document.createElement('script'); script.textContent = 'ran = 1'; \
        document.body.append(script); document.body.setAttribute('style', 'color: red'); typeof ran";

    assert_eq!(page.run(script).await, "undefined");
    page.run("0").await;
    assert_eq!(page.errors.len(), 2, "{:?}", page.errors);
}
