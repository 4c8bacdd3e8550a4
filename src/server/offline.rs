//! What is done where no node runs: with directories and backups, and to tell of the API.

pub(crate) use super::api::OPENAPI;
pub(crate) use super::store::{
    Backup, BackupError, EntryView, InitError, InspectError, Inspection, RaisePolicy, RestoreError,
    RestoreSummary, Verdict, VoteView, init, inspect, restore, salvage,
};

#[cfg(test)]
pub(crate) use super::store::MarkGrowth;
