//! Test helper that drives a page in headless Chromium through the [DevTools
//! protocol](https://chromedevtools.github.io/devtools-protocol/) over a pipe.

use std::process::Stdio;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::cluster::WAIT_TIMEOUT;
use super::node::wait_for;

/// Chromium reads commands from file descriptor 3 and writes responses to 4.
const LAUNCH_SCRIPT: &str = r#"exec chromium "$@" 3<&0 4>&1 </dev/null >&2"#;
const ARGUMENTS: [&str; 8] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--remote-debugging-pipe",
    // Names for the tests' own servers. No other name resolves.
    "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.*, EXCLUDE localhost",
    "--no-proxy-server",
];

/// A page in its own browser process. Its methods use the selected tab.
pub(crate) struct Page {
    _browser: Child,
    commands: ChildStdin,
    responses: BufReader<ChildStdout>,
    last_id: u64,
    tab: Tab,
    /// Errors and warnings from the page's scripts, content security policy and requests, as
    /// DevTools event parameters.
    pub(crate) errors: Vec<Value>,
    _profile: TempDir,
}

/// A tab of a browser. The default stands for the browser itself.
#[derive(Clone, Default)]
pub(crate) struct Tab {
    session: Value,
}

impl Page {
    /// Starts a browser and navigates to `url`.
    pub(crate) async fn open(url: &str) -> Self {
        let profile = tempfile::tempdir().unwrap();
        let mut browser = Command::new("sh")
            .args(["-c", LAUNCH_SCRIPT, "sh"])
            .args(ARGUMENTS)
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut page = Self {
            commands: browser.stdin.take().unwrap(),
            responses: BufReader::new(browser.stdout.take().unwrap()),
            _browser: browser,
            last_id: 0,
            tab: Tab::default(),
            errors: Vec::new(),
            _profile: profile,
        };
        page.open_background_tab("about:blank").await;
        page.show().await;
        page.call("Page.navigate", json!({"url": url})).await;
        page
    }

    /// Opens a hidden tab, selects it and navigates to `url`.
    pub(crate) async fn open_background_tab(&mut self, url: &str) -> Tab {
        self.tab = Tab::default();
        let blank = json!({"url": "about:blank", "background": true});
        let target = self.call("Target.createTarget", blank).await;
        let target = json!({"targetId": target["targetId"], "flatten": true});
        let attached = self.call("Target.attachToTarget", target).await;
        self.tab.session = attached["sessionId"].clone();
        for domain in ["Log.enable", "Runtime.enable", "Page.enable"] {
            self.call(domain, json!({})).await;
        }
        self.call("Page.navigate", json!({"url": url})).await;
        self.tab.clone()
    }

    /// Selects a tab without showing it.
    pub(crate) fn select(&mut self, tab: &Tab) {
        self.tab = tab.clone();
    }

    /// Shows the selected tab, which hides the others.
    pub(crate) async fn show(&mut self) {
        self.call("Page.bringToFront", json!({})).await;
    }

    /// Sends a command, and waits for its result.
    async fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": params});
        if !self.tab.session.is_null() {
            command["sessionId"] = self.tab.session.clone();
        }
        let command = format!("{command}\0");
        self.commands.write_all(command.as_bytes()).await.unwrap();
        loop {
            let mut output = Vec::new();
            let read = self.responses.read_until(0, &mut output);
            timeout(WAIT_TIMEOUT, read).await.expect(method).unwrap();
            assert_eq!(output.pop(), Some(0), "chromium exited: is it installed?");
            let output: Value = serde_json::from_slice(&output).unwrap();
            if output["id"] == self.last_id {
                // A command sent during navigation returns no result, or this error.
                if output["error"]["message"] != "Inspected target navigated or closed" {
                    assert_eq!(output["error"], Value::Null, "{method}");
                }
                return output["result"].clone();
            }
            if is_error_or_warning(&output) {
                self.errors.push(output["params"].clone());
            }
        }
    }

    /// Evaluates a script and returns its value, awaiting it if it is a promise. Returns null
    /// during navigation.
    pub(crate) async fn run(&mut self, script: &str) -> Value {
        let params = json!({"expression": script, "returnByValue": true, "awaitPromise": true});
        self.call("Runtime.evaluate", params).await["result"]["value"].clone()
    }

    /// Reloads the page, and runs `script` before the page's own scripts.
    pub(crate) async fn reload_with(&mut self, script: &str) {
        let source = json!({"source": script});
        self.call("Page.addScriptToEvaluateOnNewDocument", source)
            .await;
        self.call("Page.reload", json!({})).await;
    }

    /// Sets the width of the viewport in CSS pixels.
    pub(crate) async fn set_width(&mut self, width: u32) {
        let size = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size).await;
    }

    /// Returns the visible text of the first element that matches `selector`.
    pub(crate) async fn text(&mut self, selector: &str) -> String {
        let script = format!(
            "(found => found?.checkVisibility() ? found.innerText : '')(document.querySelector({selector:?}))"
        );
        let text = self.run(&script).await;
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the text at `selector` satisfies `is_right`, and returns it.
    pub(crate) async fn wait_for(
        &mut self,
        selector: &str,
        is_right: impl Fn(&str) -> bool,
    ) -> String {
        wait_for(async || {
            let text = self.text(selector).await;
            let state = format!("{selector} is {text:?}; errors: {:?}", self.errors);
            is_right(&text).then_some(text).ok_or(state)
        })
        .await
    }
}

/// Waits until the status page marks its data as stale. Asserts that the title and every card have
/// the time in the badge, and that no verdict remains. Returns the badge.
pub(crate) async fn wait_until_stale(page: &mut Page) -> String {
    let badge = page
        .wait_for("#health", |text| text.starts_with("Stale since "))
        .await;
    let since = badge.strip_prefix("Stale since ").unwrap();
    assert_eq!(
        page.run("document.title").await,
        format!("{badge} – Highwater")
    );
    for card in ["#leader", "#loss", "#end", "#disk"] {
        assert_eq!(page.text(&format!("{card} .answer")).await, "Stale");
        let detail = page.text(&format!("{card} .detail")).await;
        assert_eq!(detail, format!("Not updated since {since}."));
    }
    assert_eq!(page.run("document.querySelectorAll('.ok').length").await, 0);
    assert_eq!(page.text("#outage").await, "");
    assert_eq!(page.text("#problems").await, "");
    badge
}

/// A script for [`Page::reload_with`] that captures the status page's charts, which are canvases.
/// It stores them in `plots`, and their first data in `plotted`.
pub(crate) const CAPTURE_PLOTS: &str = "plotted = []; plots = []; \
    addEventListener('DOMContentLoaded', () => { \
        uPlot = new Proxy(uPlot, { construct: (plot, [options, data, place]) => \
            (plotted.push(structuredClone(data)), \
            plots[plots.length] = new plot(options, data, place)) }); });";

/// The length in milliseconds of an outage that a chart must show as a gap.
pub(crate) const GAP_MS: u64 = 8_000;

/// Returns the browser's time in Unix milliseconds.
pub(crate) async fn now_ms(page: &mut Page) -> u64 {
    page.run("Date.now()").await.as_u64().unwrap()
}

/// Waits until the captured chart of the grants has points before and after the time `at_ms`.
/// Returns whether a line connects them.
pub(crate) async fn is_charted(page: &mut Page, at_ms: u64) -> bool {
    let script = format!(
        "(([times, grants]) => {{ const next = times.findIndex(time => time * 1000 > {at_ms}); \
            return next > 0 ? grants[next - 1] !== null && grants[next] !== null : null; \
        }})(globalThis.plots?.[0]?.data ?? [[]])"
    );
    wait_for(async || {
        let is_connected = page.run(&script).await.as_bool();
        is_connected.ok_or_else(|| format!("the chart does not span {at_ms}"))
    })
    .await
}

fn is_error_or_warning(output: &Value) -> bool {
    let params = &output["params"];
    match output["method"].as_str() {
        Some("Runtime.exceptionThrown") => true,
        Some("Runtime.consoleAPICalled") => {
            params["type"] == "error" || params["type"] == "warning"
        }
        Some("Log.entryAdded") => params["entry"]["level"] != "verbose",
        _ => false,
    }
}
