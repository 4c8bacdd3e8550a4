//! The errors and findings of the commands for shards.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt::{self, Display};

use highwater_client::ClientError;
use serde::Serialize;
use tokio_postgres::error::SqlState;

use crate::connection::ConnectError;

/// The reason why a command stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot connect to {shard}: {cause}")]
    Connect { shard: String, cause: ConnectError },
    /// A statement failed, or its connection did.
    #[error("{shard}: {message}")]
    Sql {
        shard: String,
        message: String,
        hint: Option<String>,
        /// `None` if the server has not reported the error.
        state: Option<SqlState>,
    },
    #[error(transparent)]
    Cluster(Box<ClientError>),
    /// The operator must fix these first.
    #[error("{}", join(.0))]
    Problems(Vec<Finding>),
}

impl Error {
    pub(super) fn sql(shard: impl Display, error: &tokio_postgres::Error) -> Self {
        let reported = error.as_db_error();
        let message = reported.map_or_else(|| error.to_string(), |it| it.message().to_owned());
        let detail = match reported {
            Some(reported) => reported.detail().map(str::to_owned),
            None => error.source().map(ToString::to_string),
        };
        let message = detail.map_or_else(|| message.clone(), |it| format!("{message}: {it}"));
        Self::Sql {
            shard: shard.to_string(),
            message: message.split_whitespace().collect::<Vec<_>>().join(" "),
            hint: reported.and_then(|it| it.hint()).map(str::to_owned),
            state: error.code().cloned(),
        }
    }

    pub(super) fn has_state(&self, states: &[SqlState]) -> bool {
        matches!(self, Self::Sql { state: Some(state), .. } if states.contains(state))
    }

    /// Returns whether another object depends on one that a statement would drop.
    pub(super) fn is_dependency(&self) -> bool {
        self.has_state(&[SqlState::DEPENDENT_OBJECTS_STILL_EXIST])
    }

    /// Fails if there are problems.
    pub(super) fn unless_empty(problems: Vec<Finding>) -> Result<(), Self> {
        if problems.is_empty() {
            return Ok(());
        }
        Err(Self::Problems(Finding::merge(problems)))
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        Self::Cluster(Box::new(error))
    }
}

impl From<Finding> for Error {
    fn from(problem: Finding) -> Self {
        Self::Problems(vec![problem])
    }
}

fn join(problems: &[Finding]) -> String {
    let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
    texts.join("; ")
}

/// A problem or a warning, with its fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Empty if the finding is about a sequence or the cluster.
    pub shards: Vec<String>,
    pub(crate) what: String,
    pub hint: String,
    #[serde(skip)]
    pub risk: Risk,
    /// `None` if the finding needs a fix of its own.
    #[serde(skip)]
    pub cause: Option<Box<Cause>>,
}

/// The harm of a finding, with the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    RepeatedIds,
    Other,
}

/// A cause that can affect many keys, sequences or shards, and the one that a finding is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    pub name: String,
    pub subject: String,
}

impl Finding {
    pub fn new(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            shards: Vec::new(),
            what: what.into(),
            hint: hint.into(),
            risk: Risk::Other,
            cause: None,
        }
    }

    pub fn risking(self, risk: Risk) -> Self {
        Self { risk, ..self }
    }

    /// Lets the text output combine the findings that have a cause of this name.
    pub fn caused_by(mut self, name: impl Display, subject: impl Display) -> Self {
        self.cause = Some(Box::new(Cause {
            name: name.to_string(),
            subject: subject.to_string(),
        }));
        self
    }

    pub fn on(mut self, shard: impl Display) -> Self {
        self.shards.push(shard.to_string());
        self
    }

    /// Combines the findings that differ only in their shard.
    pub(super) fn merge(findings: Vec<Self>) -> Vec<Self> {
        let mut merged: Vec<Self> = Vec::new();
        let mut positions = BTreeMap::new();
        for finding in findings {
            let text = (finding.what.clone(), finding.hint.clone());
            let position = *positions.entry(text).or_insert(merged.len());
            match merged.get_mut(position) {
                Some(same) => {
                    for shard in finding.shards {
                        if !same.shards.contains(&shard) {
                            same.shards.push(shard);
                        }
                    }
                }
                None => merged.push(finding),
            }
        }
        merged
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shards.as_slice() {
            [] => {}
            [only] => write!(f, "{only}: ")?,
            [first, second] => write!(f, "{first} and {second}: ")?,
            [first, others @ ..] => write!(f, "{first} and {} more shards: ", others.len())?,
        }
        f.write_str(&self.what)
    }
}
