//! The operations that the command line uses without a running node: on data directories and
//! backups, and the OpenAPI document.

pub use crate::frontend::http::OPENAPI;
pub use crate::store::{
    AdvanceEstimator, Backup, BackupError, EntryView, Evidence, InitError, InspectError,
    Inspection, LowEstimates, MarkGrowth, MarkView, RaisePolicy, RestoreError, RestoreSummary,
    UnreadData, Verdict, VoteView, check_set_aside_marks, init, inspect, reset, restore, salvage,
    unread_data_advice, was_reset,
};
pub use crate::telemetry::audit::GrantLine;
