//! The JSON request and response bodies of the HTTP API, shared by the server and the client.
//!
//! Fields that can span a sequence's whole id range (`first`, `last`, `start`, `increment`,
//! `max_value`, `high`, `next`, `remaining`, `previous`, `to`, `at_least`) have the type
//! [`Number`]. Responses write them as JSON numbers or strings, depending on the sequence. Requests
//! may use either form.

pub use highwater_common::wire::{
    AdmitBody, AdmittedBody, AdmittedMemberBody, AdvanceBody, AdvancedBody, AlterBody, ClusterBody,
    Column, CreateBody, GrantBody, GrantsBody, HealthBody, HealthProblemBody, HealthProblemKind,
    HealthVerdict, HostWarningBody, IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError,
    ImportBody, ImportResult, ImportedBody, ImportsBody, LeaseBody, LeasePartBody, MemberBody,
    MemberChangedBody, MemberDisk, MemberRatesBody, MemberRole, MembersBody, NextBody, Number,
    OutdatedNode, PeerConnectionFailureBody, PeerTlsFailureBody, Problem, ProblemOutcome,
    PurgeBody, PurgedBody, PutTokenBody, ReplaceBody, RestoreBody, RevokedTokenBody, SequenceBody,
    SequencesBody, TokenBody, TokensBody, TransferBody, TransferredBody,
};
