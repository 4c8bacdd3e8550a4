//! Test helpers for table-driven tests of rejected requests. Each row holds a raw request and the
//! expected status, code and detail.

use std::path::{Path, PathBuf};

use highwater::chaos::LocalCluster;
use serde_json::Value;

use super::cluster::{follower_url, send, three_nodes, wait_for_convergence};
use super::raw::{AfterSend, exchange};
use crate::support::openapi::assert_described;

/// A raw HTTP request.
#[derive(Debug)]
pub(crate) struct Request {
    head: String,
    body: Vec<u8>,
}

impl Request {
    /// Creates a request with `Connection: close` and no body.
    pub(crate) fn new(method: &str, path: &str) -> Self {
        let head = format!("{method} {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n");
        Self {
            head,
            body: Vec::new(),
        }
    }

    /// Adds a header, given as `Name: value`.
    pub(crate) fn header(mut self, line: &str) -> Self {
        self.head.push_str(line);
        self.head.push_str("\r\n");
        self
    }

    /// Adds a body and its `Content-Length`.
    pub(crate) fn body(self, body: impl AsRef<[u8]>) -> Self {
        let length = format!("Content-Length: {}", body.as_ref().len());
        self.header(&length).raw_body(body)
    }

    /// Appends bytes after the head without adding any header.
    pub(crate) fn raw_body(mut self, body: impl AsRef<[u8]>) -> Self {
        self.body.extend_from_slice(body.as_ref());
        self
    }

    /// Pairs the request with the error that it must get.
    pub(crate) fn expect_error(
        self,
        status: u16,
        code: &'static str,
        detail: impl Into<String>,
    ) -> RejectionCase {
        RejectionCase {
            request: self,
            status,
            code,
            detail: detail.into(),
            position: None,
            then: AfterSend::Wait,
        }
    }

    /// Returns the bytes to send.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        [self.head.as_bytes(), b"\r\n", &self.body].concat()
    }
}

/// A request and its expected error.
#[derive(Debug)]
pub(crate) struct RejectionCase {
    request: Request,
    status: u16,
    code: &'static str,
    detail: String,
    position: Option<u32>,
    then: AfterSend,
}

impl RejectionCase {
    /// Expects the error to refer to the lease at `position` in a list. The detail then starts with
    /// that position.
    pub(crate) fn at_position(self, position: u32) -> Self {
        Self {
            position: Some(position),
            detail: format!("at position {position}: {}", self.detail),
            ..self
        }
    }

    /// Makes the client shut down its write half after the last byte.
    pub(crate) fn half_close(self) -> Self {
        Self {
            then: AfterSend::Close,
            ..self
        }
    }

    /// Sends the request, and asserts that the response is the expected problem document with the
    /// outcome `not_applied`.
    pub(crate) async fn check(&self, url: &str) {
        let answers = exchange(url, &self.request.bytes(), self.then).await;
        let shown = String::from_utf8_lossy(&self.request.body);
        let row = format!("{}{shown:.80}", self.request.head);
        let [answer] = &answers[..] else {
            panic!("{row}: expected one response, got {}", answers.len());
        };
        assert_eq!(answer.status, self.status, "{row}: {}", answer.text);
        let mut asked = self.request.head.split(' ');
        let method = asked.next().unwrap();
        let path = asked.next().unwrap();
        assert_described(method, path, answer);
        let kind = &answer.headers["content-type"];
        assert_eq!(kind, "application/problem+json", "{row}");
        let problem = answer.json();
        assert_eq!(problem["code"], self.code, "{row}: {problem}");
        assert_eq!(problem["detail"], self.detail, "{row}");
        assert_eq!(
            problem["position"],
            serde_json::json!(self.position),
            "{row}"
        );
        assert_eq!(problem["outcome"], "not_applied", "{row}");
        assert_eq!(problem["retryable"], false, "{row}");
        assert_eq!(problem["status"], self.status, "{row}");
    }
}

/// A cluster that receives invalid requests through a follower, which also covers the leader's
/// path.
#[derive(Debug)]
pub(crate) struct RejectionFixture {
    _cluster: LocalCluster,
    pub(crate) url: String,
    directory: tempfile::TempDir,
}

impl RejectionFixture {
    /// Starts three nodes with three sequences:
    ///
    /// - `small` has 10 values, 2 of them granted, and a `max_lease` of 4.
    /// - `big` starts above 2^53.
    /// - `gone` is retired, with 5 values granted.
    pub(crate) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = three_nodes(directory.path()).await;
        let url = follower_url(&mut cluster).await;
        for (method, path, body) in [
            ("PUT", "gone", ""),
            ("POST", "gone/leases", r#"{"count":5}"#),
            ("DELETE", "gone", ""),
            ("PUT", "small", r#"{"max_value":10,"max_lease":4}"#),
            ("POST", "small/leases", r#"{"count":2}"#),
            (
                "PUT",
                "big",
                r#"{"start":9007199254740993,"max_value":18446744073709551615,"max_lease":4294967295}"#,
            ),
        ] {
            let answer = send(method, &format!("{url}/v1/sequences/{path}"), body, &[]).await;
            assert!(matches!(answer.status, 200 | 201), "{}", answer.text);
        }
        Self {
            _cluster: cluster,
            url,
            directory,
        }
    }

    /// Asserts that each request is rejected before it reaches the log: the state hash and the list
    /// of files stay the same on every node.
    pub(crate) async fn assert_rejects_before_log(&self, rows: &[RejectionCase]) {
        let before = self.state_hash().await;
        let files = self.files();

        for row in rows {
            row.check(&self.url).await;
        }

        assert_eq!(
            self.state_hash().await,
            before,
            "I5: the state hash must not change"
        );
        assert_eq!(self.files(), files);
    }

    /// Asserts that the state machine rejects each request: no sequence changes, and the replicas
    /// still agree.
    pub(crate) async fn assert_state_machine_rejects(&self, rows: &[RejectionCase]) {
        let before = self.sequences().await;

        for row in rows {
            row.check(&self.url).await;
        }

        assert_eq!(
            self.sequences().await,
            before,
            "I5: the sequences must not change"
        );
        self.state_hash().await;
    }

    /// Waits until all nodes have the same state hash, and returns it.
    pub(crate) async fn state_hash(&self) -> String {
        wait_for_convergence(&self.url).await
    }

    /// Returns the list of all sequences, without the time-dependent fields.
    pub(crate) async fn sequences(&self) -> Value {
        let url = format!("{}/v1/sequences", self.url);
        let mut read = send("GET", &url, "", &[]).await.json();
        read.as_object_mut().unwrap().remove("estimates_pending");
        for sequence in read["sequences"].as_array_mut().unwrap() {
            let sequence = sequence.as_object_mut().unwrap();
            sequence.retain(|field, _| {
                !["ids_per_second", "exhausted_in_seconds"].contains(&field.as_str())
            });
        }
        read
    }

    /// Returns the sorted paths of all files in the cluster's directory, including the nodes' data
    /// directories.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        list(self.directory.path(), &mut found);
        found.sort_unstable();
        found
    }
}

fn list(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            list(&path, found);
        }
        found.push(path);
    }
}
