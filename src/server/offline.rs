//! The operations that the command line uses without a running node: on data directories and
//! backups, and the OpenAPI document.

pub(crate) use super::api::OPENAPI;
pub(crate) use super::store::{
    Backup, BackupError, EntryView, InitError, InspectError, Inspection, RaisePolicy, RestoreError,
    RestoreSummary, Verdict, VoteView, init, inspect, restore, salvage,
};

#[cfg(test)]
pub(crate) use super::store::MarkGrowth;
