//! Checks of the alert rules and the dashboard: the rules pass their `promtool` tests, and both use
//! only documented metrics.

use highwater_common::isolation::isolated_command;

use crate::support::manual::read_page;

use std::collections::BTreeSet;

const ALERTS: &str = include_str!("../../../cluster/deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../cluster/deploy/grafana/highwater.json");

/// Returns the metric names in `text`.
fn metrics(text: &str) -> BTreeSet<&str> {
    let is_other = |character: char| !(character.is_ascii_alphanumeric() || character == '_');
    let words = text.split(is_other);
    let metrics = words.filter(|word| word.starts_with("highwater_"));
    // Reduce a histogram's three series to its base name.
    let parts = ["_bucket", "_sum", "_count"];
    let whole = metrics.map(|name| {
        parts
            .iter()
            .fold(name, |name, part| name.trim_end_matches(part))
    });
    whole.collect()
}

#[test]
fn alerts_and_dashboard_use_only_documented_metrics() {
    let exported = metrics(read_page("docs/reference/metrics.md"));

    for (name, text) in [("alerts", ALERTS), ("dashboard", DASHBOARD)] {
        let asked = metrics(text);
        assert!(asked.len() > 10, "{name}: {asked:?}");
        let unknown: Vec<_> = asked.difference(&exported).collect();
        assert!(unknown.is_empty(), "{name}: {unknown:?}");
    }
    serde_json::from_str::<serde_json::Value>(DASHBOARD).unwrap();
}

#[test]
fn each_alert_has_its_runbook() {
    let page = read_page("docs/operate/alerts.md");
    let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
    let alerts = ALERTS
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let alerts: Vec<&str> = alerts.collect();

    assert_eq!(headings.collect::<Vec<_>>(), alerts);
    for alert in alerts {
        let base = r#"{{ or $externalLabels.runbook_base "docs" }}"#;
        let anchor = alert.to_lowercase();
        let link = format!("runbook_url: '{base}/operate/alerts.md#{anchor}'\n");
        assert_eq!(ALERTS.matches(&link).count(), 1, "{link}");
    }
}

#[test]
#[ignore = "needs Prometheus: run scripts/test-release"]
fn alert_rules_pass_promtool_tests() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/deploy/prometheus");

    let mut promtool = isolated_command("promtool");
    promtool
        .args(["test", "rules", "alerts.test.yml", "backups.test.yml"])
        .current_dir(folder);
    let tested = promtool.output().unwrap();

    assert!(tested.status.success(), "{tested:?}");
}
