//! Checks that a restarted node still has everything it acknowledged.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::process::http_client;
use super::timeouts::CALL_DEADLINE;

/// The state that a node must have, given what it acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ExpectedState {
    /// The allowed high-water mark of each sequence, from the last acknowledged to the highest that
    /// requests could have produced.
    pub(crate) marks: BTreeMap<String, RangeInclusive<u64>>,
    /// The highest term of any grant.
    pub(crate) term: u64,
    /// The highest log index of any grant.
    pub(crate) index: u64,
}

impl ExpectedState {
    /// Checks the node at `api` against this state, and leases one more value from each sequence.
    /// The error describes acknowledged state that is missing, or state that no request could have
    /// produced.
    pub(crate) async fn check(&self, api: &str) -> Result<(), String> {
        let http = http_client();
        let deadline = format!("?timeout={}s", CALL_DEADLINE.as_secs());
        let cluster = read(http.get(format!("{api}/v1/cluster{deadline}"))).await?;
        let term = cluster["term"].as_u64().unwrap_or_default();
        // Every start holds an election and the previous vote is persisted, so the term must
        // increase.
        if term <= self.term {
            let before = self.term;
            return Err(format!(
                "the term did not increase: {term} now, {before} at the last grant"
            ));
        }
        for (sequence, expected) in &self.marks {
            let url = format!("{api}/v1/sequences/{sequence}");
            let shown = read(http.get(format!("{url}{deadline}"))).await?;
            let high = shown["high"].as_u64().unwrap_or_default();
            if !expected.contains(&high) {
                return Err(format!(
                    "the mark of {sequence} is {high}, not within {expected:?}"
                ));
            }
            let lease = http.post(format!("{url}/leases{deadline}"));
            let grant = read(lease.json(&json!({}))).await?;
            let first = grant["first"].as_u64();
            let index = grant["index"].as_u64();
            if first != Some(high + 1) {
                return Err(format!(
                    "{sequence} granted {first:?}, but its mark is {high}"
                ));
            }
            if index.is_none_or(|index| index <= self.index) {
                let before = self.index;
                return Err(format!(
                    "the log index did not increase: {index:?} now, {before} at the last grant"
                ));
            }
        }
        Ok(())
    }
}

/// Sends a request and returns its JSON body. Fails on an error status.
async fn read(request: reqwest::RequestBuilder) -> Result<Value, String> {
    let answer = request.send().await.map_err(|error| error.to_string())?;
    let status = answer.status();
    let text = answer.text().await.map_err(|error| error.to_string())?;
    if !status.is_success() {
        return Err(format!("{status}: {text}"));
    }
    serde_json::from_str(&text).map_err(|error| format!("{error}: {text}"))
}
