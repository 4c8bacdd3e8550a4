//! The keys of a shard. clients/postgres/keys.sql decides what a key is.

use std::fmt::{self, Display};

use highwater_common::shell;
use serde::{Deserialize, Serialize};

use crate::sql::identifier;

/// The schema, the table and the column that identify a key across shards.
pub(crate) type KeyPath = [String; 3];

/// An integer column whose values are, or could be, generated. A sequence that belongs to no such
/// column is listed like a table with its name, and without a column.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Key {
    /// The qualified and quoted name of the table or partition.
    pub(crate) relation: String,
    pub(crate) relation_oid: u32,
    /// For a partition, these two name its partitioned table.
    pub(crate) schema: String,
    pub(crate) table: String,
    pub(crate) column: String,
    pub(crate) max_value: u64,
    pub(crate) is_inherited: bool,
    pub(crate) is_foreign: bool,
    pub(crate) is_partitioned: bool,
    pub(crate) owns_sequence: bool,
    /// Whether the key is a free sequence from which a default computes a value, such as an invoice number.
    pub(crate) is_in_expression: bool,
    #[serde(skip)]
    pub(crate) binding: Binding,
    /// The table's owner, if the connected role lacks its privileges.
    pub(crate) other_owner: Option<String>,
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Whether the column is part of a foreign key, so that its ids come from another table.
    #[serde(skip)]
    pub(crate) is_reference: bool,
    #[serde(skip)]
    pub(crate) narrow_references: Vec<Reference>,
    /// Whether only a scan of a large table finds the highest id.
    #[serde(skip)]
    pub(crate) needs_index: bool,
}

/// A column whose foreign key refers to a wider key, directly or through other keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) max_value: u64,
    pub(crate) name: String,
}

/// The way in which a key reaches its local sequence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Binding {
    #[default]
    Default,
    /// A migration has removed the default of a native key.
    Lost,
    /// Code calls the sequence by its name, so only a native one can replace it.
    Name,
}

/// The origin of a key's ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub(crate) enum Source {
    Highwater {
        sequence: String,
    },
    /// The key has lost the default that took its ids from this shared sequence.
    #[serde(skip)]
    Lost {
        sequence: String,
    },
    Local(LocalSequence),
    /// A local sequence that code calls by its name.
    Named(LocalSequence),
    /// The same, in a default such as `nextval('name'::text)`.
    LateBound(LocalSequence),
    /// A local sequence that cycles or descends.
    Unsupported(LocalSequence),
    Marked(LocalSequence),
    /// The table is marked as local, and the key has no sequence.
    MarkedTable,
    Migrations,
    Extension,
    Function,
    #[default]
    Application,
}

/// A sequence of the shard itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LocalSequence {
    /// The qualified and quoted name.
    #[serde(rename = "sequence")]
    pub(crate) relation: String,
    #[serde(rename = "sequence_schema")]
    pub(crate) schema: String,
    #[serde(rename = "sequence_name")]
    pub(crate) name: String,
    #[serde(rename = "sequence_oid")]
    pub(crate) oid: u32,
    #[serde(rename = "sequence_min")]
    pub(crate) min_value: i64,
    #[serde(rename = "sequence_start")]
    pub(crate) start: i64,
    #[serde(rename = "sequence_max")]
    pub(crate) max_value: i64,
    #[serde(rename = "sequence_increment")]
    pub(crate) increment: i64,
    /// The JSON with its kind, its type, its owner and its grants.
    #[serde(rename = "sequence_definition")]
    pub(crate) definition: Option<String>,
}

impl LocalSequence {
    /// Returns the argument of `--table` or `--skip` that selects the sequence, quoted for a shell.
    /// The name of its table would also select the table's other keys.
    pub(crate) fn argument(&self) -> String {
        shell::quote(&self.relation)
    }
}

impl Source {
    /// Returns the key's own sequence, if that can have a range.
    pub(crate) fn local_sequence(&self) -> Option<&LocalSequence> {
        match self {
            Self::Local(it) | Self::Named(it) | Self::LateBound(it) => Some(it),
            _ => None,
        }
    }

    /// Returns the key's own sequence, even if `convert` skips it.
    pub(crate) fn any_sequence(&self) -> Option<&LocalSequence> {
        match self {
            Self::Unsupported(it) | Self::Marked(it) => Some(it),
            _ => self.local_sequence(),
        }
    }

    /// Returns the reason why `convert` skips such a key, if it does.
    pub(crate) fn skip_reason(&self) -> Option<&'static str> {
        match self {
            Self::Highwater { .. } | Self::Lost { .. } | Self::Local(_) => None,
            Self::Unsupported(_) => Some("its sequence cycles or descends"),
            Self::Marked(_) | Self::MarkedTable => Some("it is marked as local"),
            Self::Migrations => Some("the table records a framework's migrations"),
            Self::Extension => Some("it belongs to an extension"),
            Self::Function => Some("its ids come from a function of its own"),
            Self::Named(_) => Some("a trigger or the application calls its sequence"),
            Self::LateBound(_) => Some("its default looks up its sequence by name"),
            Self::Application => Some("it has no default"),
        }
    }
}

impl Key {
    /// Returns what identifies the key across shards.
    pub(crate) fn path(&self) -> [&str; 3] {
        [&self.schema, &self.table, &self.column]
    }

    /// Returns the statement that gives the key the usual default for this sequence.
    pub(crate) fn bind_statement(&self, sequence: &LocalSequence) -> String {
        let column = identifier(&self.column);
        let name = sequence.relation.replace('\'', "''");
        format!(
            "ALTER TABLE {} ALTER {column} SET DEFAULT nextval('{name}')",
            self.relation
        )
    }

    /// Returns whether the key stands for a sequence that belongs to no column.
    pub(crate) fn is_free_sequence(&self) -> bool {
        self.column.is_empty()
    }

    pub(crate) fn owned_path(&self) -> KeyPath {
        self.path().map(str::to_owned)
    }

    /// Returns the name that the key's default has or should have, if it is converted.
    pub(crate) fn shared_sequence(&self) -> Option<&str> {
        match &self.source {
            Source::Highwater { sequence } | Source::Lost { sequence } => Some(sequence),
            _ => None,
        }
    }
}

impl Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.schema != "public" {
            write!(f, "{}.", self.schema)?;
        }
        f.write_str(&self.table)?;
        if !self.is_free_sequence() {
            write!(f, ".{}", self.column)?;
        }
        Ok(())
    }
}
