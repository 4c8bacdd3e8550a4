//! The samples and the tables of the `sizing` part.

use serde::{Deserialize, Serialize};

use super::data::{Results, Sample};
use super::figures::{count, number, quotient};
use super::markdown::{captioned, row, table};

/// The memory of a node, or the cost of each of `count` added keys or connections.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(tag = "of", rename_all = "kebab-case")]
pub(crate) enum Sizing {
    Node(Footprint),
    Key {
        count: u64,
        bytes: f64,
    },
    Connection {
        listener: Listener,
        count: u16,
        kib: f64,
    },
}

/// The contents of a node and its resident memory, as the highest among the nodes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Footprint {
    pub(crate) stage: Stage,
    pub(crate) sequences: u32,
    pub(crate) keys: u64,
    pub(crate) connections: u16,
    pub(crate) mib: f64,
    /// The peak since the process started.
    pub(crate) peak_mib: f64,
}

/// The step after which memory is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stage {
    Redis,
    Created,
    Restarted,
    Loaded,
    Keyed,
}

impl Stage {
    const fn title(self) -> &'static str {
        match self {
            Self::Redis => "Redis with the same names",
            Self::Created => "After creating the sequences",
            Self::Restarted => "After a restart",
            Self::Loaded => "After a load",
            Self::Keyed => "After a load with keys",
        }
    }
}

/// A listener that grants ids.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Listener {
    Http,
    Redis,
    Mysql,
    Postgres,
    Leaf,
    TinyId,
}

impl Listener {
    const fn title(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Redis => "Redis",
            Self::Mysql => "MySQL",
            Self::Postgres => "PostgreSQL",
            Self::Leaf => "Leaf",
            Self::TinyId => "TinyId",
        }
    }
}

pub(super) fn sizing(results: &Results) -> String {
    let mut footprints = Vec::new();
    let mut costs = vec![row(["Item", "Number added", "Memory of each"])];
    for sample in &results.samples {
        match *sample {
            Sample::Sizing(Sizing::Node(footprint)) => footprints.push(footprint),
            Sample::Sizing(Sizing::Key {
                count: added,
                bytes,
            }) => costs.push(vec![
                "Idempotency key".to_owned(),
                count(added),
                format!("{} bytes", number(bytes)),
            ]),
            Sample::Sizing(Sizing::Connection {
                listener,
                count: added,
                kib,
            }) => costs.push(vec![
                format!("Idle {} connection", listener.title()),
                count(added.into()),
                format!("{} KiB", number(kib)),
            ]),
            _ => {}
        }
    }
    format!("{}\n{}", nodes(&footprints), table(&costs))
}

fn nodes(footprints: &[Footprint]) -> String {
    let mut rows = vec![row([
        "State",
        "Sequences",
        "Idempotency keys",
        "Idle connections",
        "Memory, MiB",
        "Relative to Redis",
        "Peak, MiB",
    ])];
    let redis = footprints.iter().find(|node| node.stage == Stage::Redis);
    for node in footprints {
        let redis = redis.filter(|redis| redis.sequences == node.sequences && node.keys == 0);
        rows.push(vec![
            node.stage.title().to_owned(),
            count(node.sequences.into()),
            count(node.keys),
            count(node.connections.into()),
            number(node.mib),
            redis.map_or_else(String::new, |redis| quotient(node.mib, redis.mib)),
            number(node.peak_mib),
        ]);
    }
    let caption = "Resident memory of one node, as the highest of the 3 nodes. The peak is since the node started.";
    captioned(caption, &rows)
}
