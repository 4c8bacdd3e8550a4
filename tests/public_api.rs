//! The public Rust API of releases 0.1.0 to 0.10.1. If this file stops compiling, so do programs
//! written against them.
//!
//! Add to it, but do not change or remove a line. A new variant of an enum or a new field of a
//! struct listed here is a breaking change.

use std::error::Error;
use std::ffi::OsString;
use std::fmt::{Debug, Display};
use std::fs::File;
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroU64};
use std::ops::{Deref, RangeInclusive};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use rustix::process::Signal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use highwater::chaos::{
    ClaimedPort, ClusterSize, Connection, ConnectionFault, DiskAction, DiskFault, FaultyDisk, Flow,
    FlowFault, HarnessError, Link, LocalCluster, Network, ProcessUse, Program, Progress, Proxy,
    RawAnswer, Recorder, Worker, compile_faults, disk_use, monotonic_ns,
};
use highwater::client::{
    BlockingSequence, BuildError, ChangeStatus, Changes, Client, ClientBuilder, ClientError,
    Consistency, Created, DEADLINE_MAX, DEADLINE_MIN, Download, FakeCluster, FakeFault,
    FenceReason, Grant, IDEMPOTENCY_KEY_BYTES_MAX as CLIENT_KEY_BYTES_MAX,
    IdempotencyKey as ClientKey, IdempotencyKeyError as ClientKeyError, Ids, ListQuery,
    MemberChange, Members, NODES_MAX, NextError, NodeUrl, OpenError, Reads, ReserveError, Run,
    Sequence, SequenceBuilder, Setback, SetbackReason, Spread, Tokens, TrustError,
};
#[cfg(fuzzing)]
use highwater::fuzzing::{
    backups, bodies, frames, handshakes, history_lines, names, records, snapshots, strangers,
};
use highwater::history::{
    AdvanceOutcome, CheckError, Checker, GapRule, LINE_BYTES_MAX, LeaseOutcome, Line, LineError,
    Mark, Operation, ReadError, Report, Source, Verdict, Violation, ViolationKind, Witness,
    read_history,
};
use highwater::wire::{
    AdmitBody, AdmittedBody, AdmittedMemberBody, AdvanceBody, AdvancedBody, AlterBody, ClusterBody,
    Column, CreateBody, GrantBody, GrantsBody, IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey,
    IdempotencyKeyError, ImportBody, ImportResult, ImportedBody, ImportsBody, LeaseBody,
    LeasePartBody, MemberBody, MemberChangedBody, MemberDisk, MemberRole, MembersBody, NextBody,
    Number, Problem, ProblemOutcome, PurgeBody, PurgedBody, PutTokenBody, ReplaceBody,
    RevokedTokenBody, SequenceBody, SequenceStatusBody, SequenceStatusesBody, SequencesBody,
    TokenBody, TokensBody, TransferBody, TransferredBody,
};
use highwater::{
    AnyScope, IMPORT_PARTS_MAX, IdForm, NAME_LENGTH_MAX, NUMBER_SAFE_MAX, NameError, Range,
    RangeCount, RangeError, Scope, ScopeError, Scopes, ScopesError, SecretError, SequenceName,
    Settings, SettingsError, TimeLayout, TimeLayoutError, TokenLimits, TokenName, TokenNameError,
    TokenSecret, TokenSecretError, cli,
};

/// Stands in for a value of any type. The checks below are only compiled, never run.
#[expect(clippy::unreachable, reason = "never called")]
fn any<T>() -> T {
    unreachable!()
}

fn output_of<T>(_: impl Future<Output = T> + Send) -> T {
    any()
}

fn item_of<T>(_: impl Iterator<Item = T>) -> T {
    any()
}

/// Checks that each function accepts these arguments and returns this type.
macro_rules! functions {
    ($($($path:ident)::+ ($($argument:ty),*) -> $result:ty;)*) => {
        $(const _: fn() = || {
            let _result: $result = $($path)::+($(any::<$argument>()),*);
        };)*
    };
}

/// Checks functions that return an iterator or a `Send` future, by the type of the item or output.
macro_rules! functions_returning {
    ($unwrap:ident: $($($path:ident)::+ ($($argument:ty),*) -> $result:ty;)*) => {
        $(const _: fn() = || {
            let _result: $result = $unwrap($($path)::+($(any::<$argument>()),*));
        };)*
    };
}

/// Checks that each struct can be built from exactly these fields.
macro_rules! structs {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? })*) => {
        $(const _: fn() = || {
            let _value = $name { $($field: any::<$type>()),* };
        };)*
    };
}

/// Checks that each enum has exactly these variants, with exactly these fields.
macro_rules! enums {
    ($($name:ident { $($variant:ident $(($($item:ty),*))? $({ $($field:ident: $type:ty),* })?),* $(,)? })*) => {
        $(const _: fn($name) -> $name = |value| match value {
            $($name::$variant { .. } => $name::$variant $(($(any::<$item>()),*))? $({ $($field: any::<$type>()),* })?,)*
        };)*
    };
}

/// Checks that each type implements these traits.
macro_rules! traits {
    ($($type:ty: $($bound:path),*;)*) => {
        $(const _: fn() = {
            fn implements<T>() where $(T: $bound),* {}
            implements::<$type>
        };)*
    };
}

#[test]
fn constants_keep_their_values() {
    assert_eq!(IMPORT_PARTS_MAX, 128_usize);
    assert_eq!(NAME_LENGTH_MAX, 128_usize);
    assert_eq!(NUMBER_SAFE_MAX, (1_u64 << 53) - 1);
    assert_eq!(RangeCount::ONE, const { RangeCount::constant(1) });
    assert_eq!(Settings::MAX_LEASE_DEFAULT.get(), 1_000_000);
    assert_eq!(IDEMPOTENCY_KEY_BYTES_MAX, 255_usize);
    assert_eq!(CLIENT_KEY_BYTES_MAX, 255_usize);
    assert_eq!(DEADLINE_MIN, Duration::from_millis(50));
    assert_eq!(DEADLINE_MAX, Duration::from_secs(60));
    assert_eq!(NODES_MAX, 64_usize);
    assert_eq!(LINE_BYTES_MAX, 65_536_u64);
    assert_eq!(Ok(TimeLayout::JS), TimeLayout::new(1_735_689_600_000, 12));
    assert_eq!(
        Ok(TimeLayout::SNOWFLAKE),
        TimeLayout::new(1_288_834_974_657, 22)
    );
    assert_eq!(Ok(TimeLayout::TSO), TimeLayout::new(0, 18));
}

// highwater

traits! {
    SecretError: Error, Send, Sync;
    TokenSecret: Clone, Eq, Debug, FromStr, Send, Sync;
    TokenSecretError: Copy, Eq, Error, Send, Sync;
    SequenceName: Clone, Hash, FromStr, TryFrom<String>, Ord, Serialize, DeserializeOwned, Into<String>, Display, Debug, Send, Sync;
    NameError: Clone, Eq, Error, Send, Sync;
    RangeCount: Debug, Copy, Ord, Hash, Serialize, DeserializeOwned, TryFrom<u64>, Display, Send, Sync;
    Range: Debug, Copy, Eq, Hash, Serialize, DeserializeOwned, Display, Send, Sync;
    RangeError: Clone, Eq, Error, Send, Sync;
    Settings: Debug, Copy, Eq, Serialize, DeserializeOwned, Default, Send, Sync;
    IdForm: Debug, Copy, Eq, Serialize, DeserializeOwned, Send, Sync;
    SettingsError: Clone, Eq, Error, Send, Sync;
    TokenName: Debug, Clone, Ord, Hash, Serialize, DeserializeOwned, FromStr, TryFrom<String>, Into<String>, Display, Send, Sync;
    TokenNameError: Clone, Eq, Error, Send, Sync;
    Scope: Debug, Clone, Eq, Serialize, DeserializeOwned, FromStr, TryFrom<String>, Into<String>, Display, Send, Sync;
    ScopeError: Clone, Eq, Error, From<NameError>, Send, Sync;
    Scopes: Debug, Clone, Eq, Serialize, DeserializeOwned, From<Scope>, TryFrom<Vec<Scope>>, Into<Vec<Scope>>, Display, Send, Sync;
    ScopesError: Clone, Eq, Error, Send, Sync;
    TokenLimits: Debug, Copy, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
}

structs! {
    TokenLimits {
        requests_per_second: Option<NonZeroU32>, ids_per_second: Option<NonZeroU64>, lease_max: Option<NonZeroU32>,
        connections: Option<NonZeroU32>,
    }
}

enums! {
    SecretError {
        Unreadable { path: PathBuf, source: io::Error }, Unwritable { path: PathBuf, source: io::Error },
        Open { path: PathBuf, mode: u32 }, NoToken { path: PathBuf, source: TokenSecretError },
    }
    TokenSecretError { Prefix, Check }
    NameError { Empty, TooLong { length: usize }, Character { found: char, at: usize } }
    RangeError { Count { count: u64 }, Bounds { first: u64, last: u64, increment: NonZeroU64 } }
    IdForm { Number, Text }
    SettingsError { Increment, Empty { start: u64, max_value: u64 } }
    Scope { Read, Lease(SequenceName), LeasePrefix(Option<SequenceName>), Admin }
    ScopeError { Unknown { text: String }, Name(NameError) }
}

functions! {
    TokenSecret::generate() -> TokenSecret;
    TokenSecret::reveal(&TokenSecret) -> &str;
    SequenceName::as_str(&SequenceName) -> &str;
    RangeCount::get(RangeCount) -> u32;
    RangeCount::constant(u32) -> RangeCount;
    Range::starting_at(u64, RangeCount, NonZeroU64) -> Option<Range>;
    Range::from_bounds(u64, u64, NonZeroU64) -> Result<Range, RangeError>;
    Range::first(&Range) -> u64;
    Range::last(&Range) -> u64;
    Range::increment(&Range) -> NonZeroU64;
    Range::count(&Range) -> u64;
    Settings::new(u64, u64, u64, RangeCount) -> Result<Settings, SettingsError>;
    Settings::with_cache(Settings, u64) -> Settings;
    Settings::start(&Settings) -> u64;
    Settings::increment(&Settings) -> NonZeroU64;
    Settings::max_value(&Settings) -> u64;
    Settings::cache(&Settings) -> u64;
    Settings::max_lease(&Settings) -> RangeCount;
    Settings::id_form(&Settings) -> IdForm;
    Settings::next_above(&Settings, Option<u64>) -> Option<u64>;
    Settings::remaining_above(&Settings, Option<u64>) -> u128;
    TokenName::as_str(&TokenName) -> &str;
    Scope::leases(&Scope, &SequenceName) -> bool;
    Scopes::administer(&Scopes) -> bool;
    Scopes::read(&Scopes) -> bool;
    Scopes::lease(&Scopes, &SequenceName) -> bool;
    cli::main() -> ExitCode;
}

functions_returning! {
    item_of:
    Range::values(&Range) -> u64;
    Scopes::iter(&Scopes) -> &Scope;
}

// highwater::client

traits! {
    TrustError: Error, Send, Sync;
    Download: Debug, Send, Sync;
    Spread: Debug, Copy, Default, Eq, Send, Sync;
    ClientBuilder: Debug, Clone, Default, Send, Sync;
    BuildError: Error, From<SecretError>, From<TrustError>, Send, Sync;
    Run: Debug, Copy, Eq, Send, Sync;
    Changes<'static>: Debug, Copy, Send, Sync;
    ClientError: Clone, Error, Send, Sync;
    Setback: Debug, Clone, Eq, Display, Send, Sync;
    SetbackReason: Debug, Clone, Eq, Send, Sync;
    FakeFault: Debug, Copy, Default, Eq, Send, Sync;
    FakeCluster: Debug, Clone, Default, Send, Sync;
    FenceReason: Clone, Eq, Error, Send, Sync;
    Grant: Debug, Clone, Eq, Send, Sync;
    Created: Debug, Clone, PartialEq, Send, Sync;
    Members<'static>: Debug, Copy, Send, Sync;
    Client: Debug, Clone, Send, Sync;
    NodeUrl: Debug, Clone, Eq, FromStr, Display, Send, Sync;
    Consistency: Debug, Copy, Default, Eq, Send, Sync;
    ListQuery: Debug, Clone, Default, Eq, Send, Sync;
    Reads<'static>: Debug, Copy, Send, Sync;
    BlockingSequence<'static>: Debug, Copy, Send, Sync;
    NextError: Clone, Error, From<ClientError>, Send, Sync;
    OpenError: Error, From<NameError>, From<BuildError>, Send, Sync;
    Ids<'static>: Stream<Item = Result<u64, NextError>>, Debug, Send;
    Sequence: Debug, Send, Sync;
    Tokens<'static>: Debug, Copy, Send, Sync;
    ClientKey: Into<IdempotencyKey>;
    ClientKeyError: Into<IdempotencyKeyError>;
}

structs! {
    Setback { node: NodeUrl, reason: SetbackReason }
    Created { fresh: bool, sequence: SequenceBody }
    ListQuery { prefix: Option<SequenceName>, after: Option<SequenceName>, limit: Option<NonZeroU32>, near_end: bool }
}

enums! {
    TrustError { Unreadable { path: PathBuf, source: io::Error }, NoCertificate { path: PathBuf } }
    Spread { Sticky, RoundRobin }
    BuildError {
        NoNodes, TooManyNodes { count: usize }, Node(_), Deadline { deadline: Duration }, Token(SecretError),
        Authorities(TrustError), Tls { source: rustls::Error }, Http { source: reqwest::Error },
    }
    Run { Real, Dry }
    ClientError {
        Refused { problem: Box<Problem> }, Unavailable { deadline: Duration, attempts: u32, last: Box<Setback> },
        Unknown { last: Box<Setback>, way_out: &'static str }, Fenced { grant: Box<Grant>, reason: FenceReason },
    }
    SetbackReason {
        NotConnected { cause: String }, Lost { cause: String }, Elapsed, Problem(Box<Problem>), Foreign { status: u16 },
    }
    FakeFault { None, Unreachable, AnswersLost, NotAnswered }
    FenceReason { NotAbove { highest: u64 }, OldEpoch { seen: u64 }, OtherCluster { seen: String } }
    Consistency { Linearizable, Local }
    NextError { Client(ClientError), Closed, Forked { parent: u32 } }
    OpenError {
        Name(NameError), Sizes { smallest: u32, largest: u32 }, Build(BuildError), Thread { source: io::Error },
    }
}

functions! {
    Download::node(&Download) -> &NodeUrl;
    ClientBuilder::nodes(ClientBuilder, Vec<&str>) -> ClientBuilder;
    ClientBuilder::deadline(ClientBuilder, Duration) -> ClientBuilder;
    ClientBuilder::spread(ClientBuilder, Spread) -> ClientBuilder;
    ClientBuilder::token(ClientBuilder, TokenSecret) -> ClientBuilder;
    ClientBuilder::token_file(ClientBuilder, &str) -> ClientBuilder;
    ClientBuilder::ca_certificate(ClientBuilder, &str) -> ClientBuilder;
    ClientBuilder::build(ClientBuilder) -> Result<Client, BuildError>;
    ClientError::outcome(&ClientError) -> ProblemOutcome;
    ClientError::what(&ClientError) -> String;
    ClientError::why(&ClientError) -> String;
    ClientError::way_out(&ClientError) -> &str;
    ClientError::problem(&ClientError) -> Option<&Problem>;
    ClientError::position(&ClientError) -> Option<usize>;
    ClientError::node(&ClientError) -> Option<&NodeUrl>;
    FakeCluster::new() -> FakeCluster;
    FakeCluster::client_builder(&FakeCluster) -> ClientBuilder;
    FakeCluster::set_fault(&FakeCluster, FakeFault) -> ();
    FakeCluster::leases(&FakeCluster) -> u64;
    Grant::range(&Grant) -> Range;
    Grant::first(&Grant) -> u64;
    Grant::last(&Grant) -> u64;
    Grant::increment(&Grant) -> u64;
    Grant::count(&Grant) -> u32;
    Grant::id_form(&Grant) -> IdForm;
    Grant::epoch(&Grant) -> u64;
    Grant::cluster(&Grant) -> &str;
    Grant::term(&Grant) -> u64;
    Grant::index(&Grant) -> u64;
    Grant::node(&Grant) -> Option<u64>;
    Grant::body(&Grant) -> &GrantBody;
    Client::builder() -> ClientBuilder;
    Client::nodes(&Client) -> Vec<NodeUrl>;
    Client::sequence(&Client, &str) -> Result<Sequence, OpenError>;
    Client::sequence_sized(&Client, &str, RangeInclusive<u32>) -> Result<Sequence, OpenError>;
    Client::changes(&Client, Run) -> Changes<'_>;
    Client::reads(&Client, Consistency) -> Reads<'_>;
    Client::members(&Client) -> Members<'_>;
    BlockingSequence::next_id(BlockingSequence<'_>) -> Result<u64, NextError>;
    BlockingSequence::next_ids(BlockingSequence<'_>, u32) -> Result<Vec<u64>, NextError>;
    BlockingSequence::lease(BlockingSequence<'_>, RangeCount) -> Result<Grant, NextError>;
    BlockingSequence::close(BlockingSequence<'_>) -> Vec<Range>;
    Sequence::name(&Sequence) -> &SequenceName;
    Sequence::try_next_id(&Sequence) -> Option<u64>;
    Sequence::ids(&Sequence) -> Ids<'_>;
    Sequence::blocking(&Sequence) -> BlockingSequence<'_>;
    Sequence::id_form(&Sequence) -> IdForm;
    Sequence::remaining(&Sequence) -> u64;
    Client::tokens(&Client) -> Tokens<'_>;
}

functions_returning! {
    output_of:
    Client::backup(&Client) -> Result<Download, ClientError>;
    Download::piece(&mut Download) -> Result<Option<Bytes>, ClientError>;
    Changes::create_sequence(Changes<'_>, &SequenceName, &CreateBody) -> Result<Created, ClientError>;
    Changes::alter_sequence(Changes<'_>, &SequenceName, &AlterBody) -> Result<SequenceBody, ClientError>;
    Changes::retire_sequence(Changes<'_>, &SequenceName) -> Result<SequenceBody, ClientError>;
    Changes::advance(Changes<'_>, &SequenceName, u64) -> Result<AdvancedBody, ClientError>;
    Changes::import(Changes<'_>, &[ImportBody]) -> Result<Vec<ImportedBody>, ClientError>;
    Members::list(Members<'_>) -> Result<Vec<MemberBody>, ClientError>;
    Members::admit(Members<'_>, &AdmitBody) -> Result<AdmittedBody, ClientError>;
    Members::promote(Members<'_>, u64) -> Result<bool, ClientError>;
    Members::demote(Members<'_>, u64) -> Result<bool, ClientError>;
    Members::remove(Members<'_>, u64) -> Result<bool, ClientError>;
    Members::replace(Members<'_>, u64, u64) -> Result<bool, ClientError>;
    Client::learn_members(&Client) -> Result<(), ClientError>;
    Client::lease(&Client, &SequenceName, RangeCount) -> Result<Grant, ClientError>;
    Client::lease_keyed(&Client, &SequenceName, RangeCount, &IdempotencyKey) -> Result<Grant, ClientError>;
    Client::lease_all(&Client, &[(SequenceName, RangeCount)]) -> Result<Vec<Grant>, ClientError>;
    Client::create_sequence(&Client, &SequenceName, &CreateBody) -> Result<Created, ClientError>;
    Client::alter_sequence(&Client, &SequenceName, &AlterBody) -> Result<SequenceBody, ClientError>;
    Client::retire_sequence(&Client, &SequenceName) -> Result<SequenceBody, ClientError>;
    Client::advance(&Client, &SequenceName, u64) -> Result<AdvancedBody, ClientError>;
    Client::import(&Client, &[ImportBody]) -> Result<Vec<ImportedBody>, ClientError>;
    Client::show_sequence(&Client, &SequenceName) -> Result<SequenceBody, ClientError>;
    Client::list_sequences(&Client, &ListQuery) -> Result<SequencesBody, ClientError>;
    Client::transfer_leader(&Client, Option<u64>) -> Result<TransferredBody, ClientError>;
    Client::cluster(&Client) -> Result<ClusterBody, ClientError>;
    Reads::sequence(Reads<'_>, &SequenceName) -> Result<SequenceBody, ClientError>;
    Reads::list_sequences(Reads<'_>, &ListQuery) -> Result<SequencesBody, ClientError>;
    Sequence::next_id(&Sequence) -> Result<u64, NextError>;
    Sequence::next_ids(&Sequence, u32) -> Result<Vec<u64>, NextError>;
    Sequence::lease(&Sequence, RangeCount) -> Result<Grant, NextError>;
    Sequence::close(&Sequence) -> Vec<Range>;
    Tokens::list(Tokens<'_>) -> Result<Vec<TokenBody>, ClientError>;
    Tokens::get(Tokens<'_>, &TokenName) -> Result<TokenBody, ClientError>;
    Tokens::put(Tokens<'_>, &TokenName, &PutTokenBody) -> Result<TokenBody, ClientError>;
    Tokens::revoke(Tokens<'_>, &TokenName) -> Result<RevokedTokenBody, ClientError>;
}

functions_returning! {
    item_of:
    BlockingSequence::ids(BlockingSequence<'_>) -> Result<u64, NextError>;
}

// highwater::wire

traits! {
    CreateBody: Debug, Clone, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
    AlterBody: Debug, Clone, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
    SequenceBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, Send, Sync;
    SequencesBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, Send, Sync;
    LeaseBody: Debug, Clone, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
    LeasePartBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    GrantsBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    GrantBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    NextBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    AdvanceBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    AdvancedBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    ProblemOutcome: Debug, Copy, Eq, Serialize, DeserializeOwned, Send, Sync;
    Problem: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    ClusterBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, Send, Sync;
    MemberBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, Send, Sync;
    TransferBody: Debug, Clone, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
    TransferredBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    MembersBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, Send, Sync;
    AdmitBody: Debug, Clone, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
    AdmittedBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    AdmittedMemberBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    ReplaceBody: Debug, Clone, Default, Eq, Serialize, DeserializeOwned, Send, Sync;
    MemberChangedBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    MemberRole: Debug, Copy, Eq, Serialize, DeserializeOwned, Send, Sync;
    MemberDisk: Debug, Copy, Eq, Serialize, DeserializeOwned, Send, Sync;
    Column: Debug, Copy, Eq, Serialize, DeserializeOwned, Send, Sync;
    ImportBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    ImportResult: Debug, Copy, Eq, Serialize, DeserializeOwned, Send, Sync;
    ImportedBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    ImportsBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    IdempotencyKey: Debug, Clone, Eq, Hash, FromStr, Display, Send, Sync;
    IdempotencyKeyError: Copy, Eq, Error, Send, Sync;
    Number: Debug, Copy, Eq, Display, From<u64>, Serialize, DeserializeOwned, Send, Sync;
    PutTokenBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    TokenBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    TokensBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    RevokedTokenBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
}

structs! {
    CreateBody {
        start: Option<Number>, increment: Option<Number>, max_value: Option<Number>, column: Option<Column>,
        cache: Option<Number>, max_lease: Option<Number>,
    }
    AlterBody {
        start: Option<Number>, increment: Option<Number>, max_value: Option<Number>, column: Option<Column>,
        cache: Option<Number>, max_lease: Option<Number>,
    }
    SequenceBody {
        sequence: SequenceName, start: Number, increment: Number, max_value: Number, cache: u64, max_lease: u32,
        high: Option<Number>, next: Option<Number>, remaining: Number, used_ratio: f64, ids_per_second: Option<f64>,
        exhausted_in_seconds: Option<u64>, retired: bool, index: Option<u64>,
    }
    SequencesBody { sequences: Vec<SequenceBody>, next: Option<SequenceName> }
    LeaseBody { count: Option<Number> }
    LeasePartBody { sequence: String, count: Option<Number> }
    GrantsBody { grants: Vec<GrantBody> }
    GrantBody {
        sequence: SequenceName, first: Number, last: Number, count: u32, increment: Number, epoch: u64, cluster: String,
        term: u64, index: u64, cached: bool,
    }
    NextBody { sequence: SequenceName, ids: Vec<Number> }
    AdvanceBody { to: Number }
    AdvancedBody { sequence: SequenceName, previous: Option<Number>, high: Option<Number>, changed: bool }
    Problem {
        kind: String, title: String, status: u16, detail: String, position: Option<u32>, code: String,
        outcome: ProblemOutcome, retryable: bool, request_id: String, hint: String,
    }
    ClusterBody {
        cluster: String, epoch: u64, node: u64, leader: Option<u64>, term: u64, members: Vec<MemberBody>,
        tolerates_loss_of: Option<u64>, feature_level: u32,
    }
    MemberBody {
        id: u64, role: MemberRole, incarnation: String, api: String, peer: String, reachable: Option<bool>,
        match_index: Option<u64>, lag: Option<u64>, version: Option<String>, feature_level_max: Option<u32>,
        insecure: Option<bool>, applied_index: Option<u64>, state_hash: Option<String>, log_entries: Option<u64>,
        log_bytes: Option<u64>, log_bytes_appended: Option<u64>, snapshot_index: Option<u64>, disk: Option<MemberDisk>,
        sync_ms: Option<f64>, uptime_seconds: Option<u64>, grants_per_second: Option<u64>, ids_per_second: Option<u64>,
        refusals_per_second: Option<u64>, p50_ms: Option<f64>, p99_ms: Option<f64>,
    }
    TransferBody { to: Option<u64> }
    TransferredBody { leader: u64 }
    MembersBody { members: Vec<MemberBody> }
    AdmitBody { incarnation: String, api: String, peer: String, feature_level_max: Option<u32> }
    AdmittedBody { id: u64, cluster: String, members: Vec<AdmittedMemberBody> }
    AdmittedMemberBody { id: u64, incarnation: String, api: String, peer: String }
    ReplaceBody { with: u64 }
    MemberChangedBody { changed: bool }
    ImportBody {
        sequence: String, at_least: Number, start: Option<Number>, increment: Option<Number>, max_value: Option<Number>,
        cache: Option<Number>, max_lease: Option<Number>,
    }
    ImportedBody {
        sequence: String, result: ImportResult, changed: bool, previous: Option<Number>, high: Option<Number>,
        problem: Option<Problem>,
    }
    ImportsBody { sequences: Vec<ImportedBody> }
    PutTokenBody {
        hash: String, scopes: Option<Scopes>, limits: Option<TokenLimits>, expires_in_seconds: Option<u64>,
        overlap_seconds: Option<u64>,
    }
    TokenBody {
        name: TokenName, scopes: Scopes, limits: TokenLimits, created_at: u64, expires_at: Option<u64>,
        former_expires_at: Option<u64>, last_used_at: Option<u64>, unconfirmed: Vec<u64>,
    }
    TokensBody { tokens: Vec<TokenBody> }
    RevokedTokenBody { name: TokenName, unconfirmed: Vec<u64> }
}

enums! {
    ProblemOutcome { NotApplied, Unknown }
    MemberRole { Leader, Follower, Learner }
    MemberDisk { Fit, Full, Stuck }
    Column { Int4, Js, Int8 }
    ImportResult { Created, Advanced, Unchanged, Refused }
}

functions! {
    Column::max_value(Column) -> u64;
    ImportBody::new(&str, u64) -> ImportBody;
    ImportBody::settings(&ImportBody) -> CreateBody;
    IdempotencyKey::random() -> IdempotencyKey;
    IdempotencyKey::as_str(&IdempotencyKey) -> &str;
    Number::new(u64, IdForm) -> Number;
    Number::get(Number) -> Option<u64>;
    Number::form(Number) -> IdForm;
}

// highwater::history

traits! {
    Checker: Debug;
    CheckError: Error, Send, Sync;
    GapRule: Debug, Copy, Eq, Send, Sync;
    Line: Debug, Clone, Eq, Send, Sync;
    Operation: Debug, Clone, Eq, Send, Sync;
    Mark: Debug, Copy, Default, Eq, Send, Sync;
    LeaseOutcome: Debug, Copy, Eq, Send, Sync;
    AdvanceOutcome: Debug, Copy, Eq, Send, Sync;
    LineError: Error, Send, Sync;
    ReadError: Error, Send, Sync;
    Verdict: Debug, Copy, Eq, Serialize, Send, Sync;
    Report: Debug, Clone, Default, Eq, Send, Sync;
    Violation: Debug, Clone, Eq, Display, Send, Sync;
    ViolationKind: Debug, Copy, Eq, Serialize, Send, Sync;
    Witness: Debug, Clone, Eq, Display, Send, Sync;
    Source: Debug;
}

structs! {
    Line {
        worker: String, node: Option<u64>, sequence: SequenceName, sent_ns: u64, received_ns: u64, operation: Operation,
    }
    Mark { high: Option<u64>, start: Option<u64>, cached: bool }
    Report {
        sequences: u64, grants: u64, replays: u64, reads: u64, advances: u64, not_applied: u64, unknown: u64,
        overlaps: u64, order_violations: u64, lost: u64, key_conflicts: u64, read_violations: u64, malformed: u64,
        gaps: u64, gaps_unexplained: u64, gaps_undecided: u64, violations: Vec<Violation>,
    }
    Violation { kind: ViolationKind, sequence: SequenceName, text: String, witnesses: Vec<Witness> }
    Witness { source: String, number: u64, line: Line }
}

enums! {
    CheckError {
        Open { name: String, source: io::Error }, Read { name: String, source: ReadError },
        Aside { directory: PathBuf, source: io::Error },
    }
    GapRule { MustBeExplained, Allowed }
    Operation {
        Lease { count: RangeCount, key: Option<String>, outcome: LeaseOutcome }, Read(Mark), FinalRead(Mark),
        Advance { to: u64, outcome: AdvanceOutcome },
    }
    LeaseOutcome { Granted { first: u64, last: u64, increment: u64 }, NotApplied, Unknown }
    AdvanceOutcome { Advanced { previous: Option<u64>, high: u64 }, NotApplied, Unknown }
    LineError {
        Syntax { source: serde_json::Error }, Version { found: String }, Operation { found: String }, RangeMissing,
        RangeGiven, MarksMissing, MarksGiven, StartMissing, Clock { sent_ns: u64, received_ns: u64 },
    }
    ReadError {
        Io { number: u64, source: io::Error }, TooLong { number: u64 }, Changed { number: u64 },
        Line { number: u64, source: LineError },
    }
    Verdict { Holds, Violated }
    ViolationKind { Overlap, Order, Lost, Key, Read, Malformed, Gap }
}

functions! {
    Checker::new(GapRule) -> Checker;
    Checker::memory_bytes(Checker, usize) -> Checker;
    Checker::source(Checker, Source) -> Checker;
    Checker::check(Checker) -> Result<Report, CheckError>;
    Checker::check_telling(Checker, &dyn Fn(u64)) -> Result<Report, CheckError>;
    Line::parse(&str) -> Result<Line, LineError>;
    Line::to_json(&Line) -> String;
    Line::lease(&Line) -> Option<LeaseOutcome>;
    Line::is_grant(&Line) -> bool;
    Report::verdict(&Report) -> Verdict;
    Report::witnesses(&Report) -> Vec<&Witness>;
    Source::file(&Path) -> Source;
    Source::stream(&str, File) -> Source;
    Source::text(&str, &str) -> Source;
    Source::name(&Source) -> &str;
}

functions_returning! {
    item_of:
    read_history(&[u8]) -> Result<(u64, Line), ReadError>;
}

// highwater::chaos

traits! {
    LocalCluster: Debug, Send, Sync;
    Connection: Debug, Send, Sync;
    RawAnswer: Debug, Clone, Eq, Send, Sync;
    HarnessError: Error, From<BuildError>, From<CheckError>, Send, Sync;
    FlowFault: Debug, Copy, Eq, Send, Sync;
    Flow: Debug, Clone, Send, Sync;
    Network: Debug, Send, Sync;
    Program: Debug, Clone, Send, Sync;
    ClaimedPort: Debug, Send, Sync;
    DiskAction: Debug, Copy, Eq, Send, Sync;
    DiskFault<'static>: Debug, Copy, Eq, Send, Sync;
    FaultyDisk: Debug, Clone, Send, Sync;
    ProcessUse: Debug, Copy, Default, Eq, Send, Sync;
    Link: Debug, Clone, Send, Sync;
    Proxy: Debug, Send, Sync;
    Progress: Debug, Default, Send, Sync;
    Recorder: Debug, Send, Sync;
    Worker: Debug, Send, Sync;
    ClusterSize: Debug, Copy, Eq, Send, Sync;
}

structs! {
    RawAnswer { status: u16, head: String, body: Vec<u8> }
    Program { path: PathBuf, arguments: Vec<OsString> }
    DiskFault { call: &str, path: &str, nth: u32, action: DiskAction }
    ProcessUse { memory: u64, memory_peak: u64, written: u64 }
    Link { requests: Flow, answers: Flow }
}

enums! {
    HarnessError {
        File { path: PathBuf, action: &'static str, source: io::Error },
        Ports { wanted: usize, from: u16, to: u16, source: io::Error }, Proxy { source: io::Error }, NoNetwork,
        NoNode { node: u64 }, Process { node: u64, action: &'static str, source: io::Error },
        Died { node: u64, status: ExitStatus, last_line: String, log: PathBuf },
        NotReady { node: u64, within: Duration, last_line: String, log: PathBuf },
        NotEnded { node: u64, within: Duration, log: PathBuf }, NoLeader { within: Duration, logs: PathBuf },
        Call { step: &'static str, source: ClientError }, Client(BuildError), Check(CheckError),
        NotHere { kind: &'static str, why: &'static str }, NeverHappened { kinds: Vec<&'static str> }, Interrupted,
    }
    FlowFault {
        None, Hold, Delay(Duration), Throttle { bytes_per_second: NonZeroU64 }, HalfClose, LoseEvery(NonZeroU64), Cut,
    }
    DiskAction { Fail(i32), FailLate(i32, u32), FailAll(i32), Hang, Slow(u32) }
    ClusterSize { One, Three, Five }
}

functions! {
    LocalCluster::create(&Path, ClusterSize, Program) -> Result<LocalCluster, HarnessError>;
    LocalCluster::network(&LocalCluster) -> Option<&Network>;
    LocalCluster::serve_with(&mut LocalCluster, &[&str]) -> ();
    LocalCluster::show_token(&mut LocalCluster, &TokenSecret) -> Result<(), HarnessError>;
    LocalCluster::directory(&LocalCluster) -> &Path;
    LocalCluster::urls(&LocalCluster) -> Vec<String>;
    LocalCluster::url(&LocalCluster, u64) -> Option<String>;
    LocalCluster::urls_without(&LocalCluster, u64) -> Vec<String>;
    LocalCluster::ids(&LocalCluster) -> Vec<u64>;
    LocalCluster::data_dir(&LocalCluster, u64) -> Option<&Path>;
    LocalCluster::peer_address(&LocalCluster, u64) -> Option<SocketAddr>;
    LocalCluster::pid(&LocalCluster, u64) -> Option<u32>;
    LocalCluster::start_all(&mut LocalCluster) -> Result<(), HarnessError>;
    LocalCluster::start(&mut LocalCluster, &[u64]) -> Result<(), HarnessError>;
    LocalCluster::signal(&LocalCluster, u64, Signal) -> Result<(), HarnessError>;
    LocalCluster::thaw(&LocalCluster, u64) -> Result<(), HarnessError>;
    LocalCluster::check_alive(&mut LocalCluster) -> Result<(), HarnessError>;
    RawAnswer::header(&RawAnswer, &str) -> Option<&str>;
    Flow::set(&Flow, FlowFault) -> ();
    Flow::lost(&Flow) -> u64;
    Flow::hits(&Flow) -> u64;
    Network::flows(&Network) -> Vec<Flow>;
    Network::set_all(&Network, FlowFault) -> ();
    Network::set_from(&Network, u64, FlowFault) -> ();
    Network::set_to(&Network, u64, FlowFault) -> ();
    Network::split(&Network, &[&[u64]]) -> ();
    Network::heal(&Network) -> ();
    Program::found() -> Program;
    ClaimedPort::claim(usize) -> Result<Vec<ClaimedPort>, HarnessError>;
    ClaimedPort::address(&ClaimedPort) -> SocketAddr;
    FaultyDisk::new(PathBuf) -> FaultyDisk;
    FaultyDisk::variable(&FaultyDisk) -> (OsString, OsString);
    FaultyDisk::plant(&FaultyDisk, DiskFault<'_>) -> io::Result<()>;
    FaultyDisk::lift(&FaultyDisk) -> io::Result<()>;
    FaultyDisk::is_hit(&FaultyDisk) -> bool;
    ProcessUse::of(u32) -> io::Result<ProcessUse>;
    Link::set(&Link, FlowFault) -> ();
    Proxy::url(&Proxy) -> String;
    Proxy::link(&Proxy) -> &Link;
    Progress::grants(&Progress) -> u64;
    Progress::unknown(&Progress) -> u64;
    Recorder::create(&Path) -> Result<(Recorder, mpsc::Sender<Line>), HarnessError>;
    Recorder::progress(&Recorder) -> Arc<Progress>;
    Worker::new(String, (u64, &[String]), &SequenceName, &mpsc::Sender<Line>) -> Result<Worker, HarnessError>;
    LocalCluster::start_by(&mut LocalCluster, Program) -> ();
    ClusterSize::nodes(ClusterSize) -> u64;
    ClusterSize::losses(ClusterSize) -> usize;
    LocalCluster::call_over_tls(&mut LocalCluster, &Path) -> Result<(), HarnessError>;
    monotonic_ns() -> u64;
    compile_faults(&Path) -> Result<PathBuf, HarnessError>;
    disk_use(&Path) -> io::Result<u64>;
}

functions_returning! {
    output_of:
    LocalCluster::create_with_network(&Path, ClusterSize, Program) -> Result<LocalCluster, HarnessError>;
    LocalCluster::all_ready(&mut LocalCluster, Duration) -> Result<(), HarnessError>;
    LocalCluster::freeze(&LocalCluster, u64, Duration) -> Result<(), HarnessError>;
    LocalCluster::kill(&mut LocalCluster, &[u64]) -> Result<(), HarnessError>;
    LocalCluster::stop_all(&mut LocalCluster, Duration) -> Result<(), HarnessError>;
    LocalCluster::terminate_all(&mut LocalCluster, Duration) -> Result<Vec<ExitStatus>, HarnessError>;
    LocalCluster::terminate(&mut LocalCluster, &[u64], Duration) -> Result<Vec<ExitStatus>, HarnessError>;
    LocalCluster::leader(&mut LocalCluster, Duration) -> Result<u64, HarnessError>;
    Connection::open(&str) -> io::Result<Connection>;
    Connection::send(&mut Connection, &str, &str, &str) -> io::Result<()>;
    Connection::receive(&mut Connection) -> io::Result<RawAnswer>;
    Connection::ask(&mut Connection, &str, &str, &str) -> io::Result<RawAnswer>;
    Proxy::start(SocketAddr) -> Result<Proxy, HarnessError>;
    Recorder::run(Recorder) -> Result<(), HarnessError>;
    Worker::run(Worker, CancellationToken) -> Result<(), HarnessError>;
    Worker::lease(&Worker, RangeCount) -> Result<Grant, ClientError>;
    Worker::read(&Worker) -> Result<Mark, ClientError>;
    Worker::read_finally(&Worker) -> Result<Mark, ClientError>;
    LocalCluster::join(&mut LocalCluster, Duration) -> Result<u64, HarnessError>;
    LocalCluster::relocate(&mut LocalCluster, u64) -> Result<(), HarnessError>;
    LocalCluster::swap_addresses(&mut LocalCluster, u64, u64) -> Result<(), HarnessError>;
    LocalCluster::left(&mut LocalCluster, u64, Duration) -> Result<Option<(ExitStatus, String)>, HarnessError>;
}

// Added in release 0.2.0

traits! {
    AnyScope: Debug, Clone, Eq, Serialize, DeserializeOwned, FromStr, TryFrom<String>, Into<String>, Display, Send, Sync;
    PurgeBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    PurgedBody: Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync;
    Line: Serialize;
    DiskAction: Display;
    FlowFault: Display;
}

structs! {
    PurgeBody { prefix: SequenceName, before: SequenceName }
    PurgedBody {
        from: SequenceName, before: SequenceName, sequences: u64, first: Option<SequenceName>, last: Option<SequenceName>,
        complete: bool,
    }
}

// `AnyScope` is not exhaustive, so it may gain variants.
const _: AnyScope = AnyScope::Backup;

functions! {
    AnyScope::Basic(Scope) -> AnyScope;
    Scopes::new(Vec<AnyScope>) -> Result<Scopes, ScopesError>;
    Scopes::all(&Scopes) -> Vec<AnyScope>;
    Scopes::back_up(&Scopes) -> bool;
    ClientBuilder::cluster_id(ClientBuilder, &str) -> ClientBuilder;
    Client::discard(&Client, &SequenceName) -> Vec<Range>;
    Sequence::discard(&Sequence) -> Vec<Range>;
    Worker::with_client(String, (u64, ClientBuilder), &SequenceName, &mpsc::Sender<Line>) -> Result<Worker, HarnessError>;
}

functions_returning! {
    output_of:
    Changes::widen_sequence(Changes<'_>, &SequenceName, &AlterBody) -> Result<SequenceBody, ClientError>;
    Changes::purge_sequences(Changes<'_>, &PurgeBody) -> Result<PurgedBody, ClientError>;
    Client::widen_sequence(&Client, &SequenceName, &AlterBody) -> Result<SequenceBody, ClientError>;
}

// Added in release 0.3.0

traits! {
    TimeLayout: Debug, Copy, Eq, Serialize, DeserializeOwned, FromStr<Err = TimeLayoutError>, Display, Send, Sync;
    TimeLayoutError: Clone, Eq, Error, Send, Sync;
    SequenceStatusBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, From<SequenceBody>, Deref<Target = SequenceBody>, Send, Sync;
    SequenceStatusesBody: Debug, Clone, PartialEq, Serialize, DeserializeOwned, Send, Sync;
}

structs! {
    SequenceStatusBody { body: SequenceBody, time: Option<TimeLayout>, ahead_ms: Option<u64> }
    SequenceStatusesBody { sequences: Vec<SequenceStatusBody>, next: Option<SequenceName> }
}

functions! {
    TimeLayout::new(u64, u8) -> Result<TimeLayout, TimeLayoutError>;
    TimeLayout::since_ms(TimeLayout) -> u64;
    TimeLayout::shift(TimeLayout) -> u8;
    TimeLayout::unix_ms(TimeLayout, u64) -> u64;
    Changes::with_time(Changes<'_>, TimeLayout) -> Changes<'_>;
    Changes::with_time(Changes<'_>, Option<TimeLayout>) -> Changes<'_>;
}

functions_returning! {
    output_of:
    Reads::status(Reads<'_>, &SequenceName) -> Result<SequenceStatusBody, ClientError>;
    Reads::list_statuses(Reads<'_>, &ListQuery) -> Result<SequenceStatusesBody, ClientError>;
}

// Added in release 0.4.0

traits! {
    SequenceBuilder<'static>: Debug, Clone, Send, Sync;
}

functions! {
    Client::sequence_builder(&Client, &str) -> SequenceBuilder<'_>;
    SequenceBuilder::sizes(SequenceBuilder<'_>, RangeInclusive<u32>) -> SequenceBuilder<'_>;
    SequenceBuilder::max_age(SequenceBuilder<'_>, Duration) -> SequenceBuilder<'_>;
    SequenceBuilder::open(SequenceBuilder<'_>) -> Result<Sequence, OpenError>;
}

// Added in release 0.6.0

traits! {
    ChangeStatus: Debug, Copy, Eq, Send, Sync;
    MemberChange: Debug, Copy, Eq, Send, Sync;
}

enums! {
    ChangeStatus { Made, NotNeeded, Uncertain }
}

// `MemberChange` is not exhaustive, so it may gain variants.
const _: fn(u64, u64) -> MemberChange = |node, with| MemberChange::Replace { node, with };

functions! {
    ChangeStatus::is_made(ChangeStatus) -> bool;
    MemberChange::Promote(u64) -> MemberChange;
    MemberChange::Demote(u64) -> MemberChange;
    MemberChange::Remove(u64) -> MemberChange;
}

functions_returning! {
    output_of:
    Changes::create(Changes<'_>, &SequenceName, &CreateBody) -> Result<(ChangeStatus, SequenceStatusBody), ClientError>;
    Changes::import_with_status(Changes<'_>, &[ImportBody]) -> Result<(ChangeStatus, Vec<ImportedBody>), ClientError>;
    Members::apply(Members<'_>, MemberChange) -> Result<ChangeStatus, ClientError>;
}

// Added in release 0.7.0

traits! {
    ReserveError: Error, From<OpenError>, Send, Sync;
}

// `ReserveError` is not exhaustive, so it may gain variants.
const _: ReserveError = ReserveError::MaxAge;

functions! {
    ReserveError::Open(OpenError) -> ReserveError;
    ClientBuilder::reserve(ClientBuilder, Duration) -> ClientBuilder;
    SequenceBuilder::open_with_reserve(SequenceBuilder<'_>, Duration) -> Result<Sequence, ReserveError>;
    Sequence::remaining_time(&Sequence) -> Option<Duration>;
}

// Added in release 0.8.0

traits! {
    ConnectionFault: Copy, Debug, Display, Eq, Send, Sync;
}

// `ConnectionFault` is not exhaustive, so it may gain variants.
const _: [ConnectionFault; 2] = [ConnectionFault::Drop, ConnectionFault::Reject];

functions! {
    Network::block(&Network, u64, u64, ConnectionFault) -> ();
    Network::block_to(&Network, u64, ConnectionFault) -> ();
}
