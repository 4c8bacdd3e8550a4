//! Reads the keys of the shards. clients/postgres/keys.sql decides what a key is.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use serde::Deserialize;

use super::buffer::{self, Buffer};
use super::error::Error;
use super::shard::{Shard, each};
use super::sql;

/// An integer column whose values are, or could be, generated.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Key {
    /// The qualified and quoted name of the table or partition.
    pub(super) relation: String,
    /// For a partition, these two name its partitioned table.
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) column: String,
    pub(super) max_value: u64,
    pub(super) is_inherited: bool,
    pub(super) is_foreign: bool,
    /// The table's owner, if the connected role lacks its privileges.
    pub(super) other_owner: Option<String>,
    #[serde(flatten)]
    pub(super) source: Source,
}

/// The origin of a key's ids.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub(super) enum Source {
    Highwater {
        sequence: String,
    },
    Local(LocalSequence),
    /// A local sequence that cycles or descends.
    Unsupported(LocalSequence),
    Marked,
    Migrations,
    Extension,
    Function,
    UnusedSequence,
    Application,
}

/// A sequence of the shard itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct LocalSequence {
    /// The qualified and quoted name.
    #[serde(rename = "sequence")]
    pub(super) relation: String,
    #[serde(rename = "sequence_schema")]
    pub(super) schema: String,
    #[serde(rename = "sequence_name")]
    pub(super) name: String,
}

impl LocalSequence {
    /// Returns the advice for a key that should keep this sequence.
    pub(super) fn mark_hint(&self) -> String {
        let relation = &self.relation;
        format!("to keep it local, run COMMENT ON SEQUENCE {relation} IS 'highwater: local';")
    }
}

impl Source {
    /// Returns the reason why `convert` skips such a key, if it does.
    pub(super) fn skip_reason(&self) -> Option<&'static str> {
        match self {
            Self::Highwater { .. } | Self::Local(_) => None,
            Self::Unsupported(_) => Some("its sequence cycles or descends"),
            Self::Marked => Some("it is marked as local"),
            Self::Migrations => Some("the table records a framework's migrations"),
            Self::Extension => Some("it belongs to an extension"),
            Self::Function => Some("its ids come from a function of its own"),
            Self::UnusedSequence => Some("a trigger or the application calls its sequence"),
            Self::Application => Some("it has no default"),
        }
    }
}

impl Key {
    /// Returns what identifies the key across shards.
    pub(super) fn path(&self) -> [&str; 3] {
        [&self.schema, &self.table, &self.column]
    }

    /// Returns the name in the key's default, if it is converted.
    pub(super) fn shared_sequence(&self) -> Option<&str> {
        match &self.source {
            Source::Highwater { sequence } => Some(sequence),
            _ => None,
        }
    }
}

impl Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.schema != "public" {
            write!(f, "{}.", self.schema)?;
        }
        write!(f, "{}.{}", self.table, self.column)
    }
}

/// A shard with its keys and buffers.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(super) shard: Shard,
    pub(super) keys: Vec<Key>,
    pub(super) buffers: BTreeMap<String, Buffer>,
}

impl Survey {
    pub(crate) async fn read_all(shards: Vec<Shard>) -> Result<Vec<Self>, Error> {
        each(shards, Self::read).await
    }

    pub(crate) async fn read(shard: Shard) -> Result<Self, Error> {
        let keys = shard.read(&sql::keys()).await?;
        let buffers = buffer::read(&shard).await?;
        Ok(Self {
            shard,
            keys,
            buffers,
        })
    }

    /// Returns the converted keys, each with the name of its sequence.
    pub(super) fn converted(&self) -> impl Iterator<Item = (&Key, &str)> {
        (self.keys.iter()).filter_map(|key| Some((key, key.shared_sequence()?)))
    }

    /// Returns the local sequences that could be converted, each with the keys that it supplies.
    pub(super) fn counters(&self) -> BTreeMap<&LocalSequence, Vec<&Key>> {
        let mut counters: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in &self.keys {
            if let Source::Local(sequence) = &key.source {
                counters.entry(sequence).or_default().push(key);
            }
        }
        counters
    }
}
