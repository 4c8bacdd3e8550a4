//! Test helper that runs a real Prometheus server to scrape real nodes.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use highwater::chaos::{ClaimedPort, LocalCluster};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::cluster::WAIT_TIMEOUT;

/// Queries cost more than the other conditions that tests poll.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A Prometheus process, killed on drop.
pub(crate) struct Prometheus {
    port: ClaimedPort,
    http: reqwest::Client,
    _process: Child,
}

/// Returns the scrape configuration for a cluster.
pub(crate) fn job(name: &str, cluster: &LocalCluster) -> Value {
    let urls = cluster.urls();
    let targets = urls.iter().map(|url| url.split_once("://").unwrap().1);
    json!({"job_name": name, "static_configs": [{"targets": targets.collect::<Vec<_>>()}]})
}

impl Prometheus {
    /// Starts a server that scrapes these jobs every second.
    pub(crate) fn start(directory: &Path, rules: &str, jobs: &[Value]) -> Self {
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "250ms"},
            "rule_files": ["rules.yml"],
            "scrape_configs": jobs,
        });
        fs::write(directory.join("prometheus.yml"), config.to_string()).unwrap();
        fs::write(directory.join("rules.yml"), rules).unwrap();
        let port = ClaimedPort::claim(1).unwrap().remove(0);
        let process = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"])
            .arg(format!("--web.listen-address={}", port.address()))
            .arg("--log.level=error")
            .current_dir(directory)
            .kill_on_drop(true)
            .spawn();
        Self {
            port,
            http: reqwest::Client::builder().no_proxy().build().unwrap(),
            _process: process.expect("prometheus is installed"),
        }
    }

    /// Returns the series that a query selects now. There are none while the server is starting.
    pub(crate) async fn query(&self, query: &str) -> Vec<Value> {
        let url = format!("http://{}/api/v1/query", self.port.address());
        let url = reqwest::Url::parse_with_params(&url, [("query", query)]).unwrap();
        let response = self.http.get(url).send().await.ok();
        let Some(response) = response.filter(|response| response.status() != 503) else {
            return Vec::new();
        };
        let body: Value = response.json().await.unwrap();
        let series = body["data"]["result"].as_array();
        series.unwrap_or_else(|| panic!("{query}: {body}")).clone()
    }

    /// Waits until a query returns a finite number, and returns it.
    pub(crate) async fn wait_for(&self, query: &str) -> f64 {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let series = self.query(query).await;
            let values = series.iter().filter_map(|one| one["value"][1].as_str());
            let mut values = values.map(|value| value.parse::<f64>().unwrap());
            if let Some(value) = values.find(|value| value.is_finite()) {
                return value;
            }
            if deadline < Instant::now() {
                let state = self.query(r#"{__name__=~"up|ALERTS"}"#).await;
                panic!("{query} returns {series:?}\n{}", json!(state));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
