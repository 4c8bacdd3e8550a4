//! The batcher's request queue. It cuts batches that stay within the limits on commands and bytes,
//! using an upper bound on each command's encoded size.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::request::PendingRequest;
use crate::table::{Command, TokenChange};
use crate::types::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX};

/// Encoded size of a batch without its commands: session, number, ack, hash and length.
const ENVELOPE_BYTES: usize = 8 + 8 + 8 + 16 + 8;
/// Encoded size of a grant without its sequence name: tag, name length and count. Grants make up
/// most batches, so this size is exact.
const GRANT_BYTES: usize = 4 + 8 + 4;
/// Maximum encoded size of any other command, without its names.
const COMMAND_BYTES: usize = 64;
/// Maximum encoded size of a command with an idempotency key, without its names.
const KEYED_BYTES: usize = COMMAND_BYTES + 32;
/// Encoded size of a token id.
const TOKEN_ID_BYTES: usize = 8;
/// Maximum encoded size of a token change without its names and scopes: tags, hash, limits and
/// times.
const TOKEN_CHANGE_BYTES: usize = 160;
/// Maximum encoded size of a scope without its text, or of one recorded token use.
const TOKEN_PART_BYTES: usize = 16;
/// Encoded size of one part of a multi-sequence lease without its name: name length and count.
const PART_BYTES: usize = 8 + 4;
/// Encoded size of a part with values taken from a window. It adds the option tag, the reservation
/// index, and the range's first, last and increment.
const TAKEN_PART_BYTES: usize = PART_BYTES + 1 + 8 + 24;
/// Encoded size of one imported sequence without its name: name length, settings, flags for the
/// specified settings, and mark.
const IMPORT_PART_BYTES: usize = 8 + 36 + 5 + 8;

/// Requests in arrival order.
#[derive(Debug)]
pub(super) struct Queue {
    receiver: mpsc::Receiver<PendingRequest>,
    /// Requests to serve before the channel: one that did not fit into the last batch, or those
    /// returned by a batch whose session ended.
    held: VecDeque<PendingRequest>,
}

impl Queue {
    pub(super) fn new(receiver: mpsc::Receiver<PendingRequest>) -> Self {
        Self {
            receiver,
            held: VecDeque::new(),
        }
    }

    /// Waits for the oldest request. Returns `None` once all senders are dropped. This method is
    /// cancel safe.
    pub(super) async fn next(&mut self) -> Option<PendingRequest> {
        match self.held.pop_front() {
            Some(held) => Some(held),
            None => self.receiver.recv().await,
        }
    }

    /// Forms a batch from `first` and as many queued requests as fit.
    pub(super) fn fill(&mut self, first: PendingRequest) -> Vec<PendingRequest> {
        let mut room = BATCH_BYTES_MAX - ENVELOPE_BYTES;
        let mut waiting = Vec::new();
        let mut next = Some(first);
        while let Some(pending) = next {
            let size = size(&pending.command);
            if room < size {
                self.held.push_front(pending);
                break;
            }
            room -= size;
            waiting.push(pending);
            if waiting.len() == BATCH_COMMANDS_MAX {
                break;
            }
            next = self.try_next();
        }
        waiting
    }

    /// Returns the oldest queued request without waiting.
    pub(super) fn try_next(&mut self) -> Option<PendingRequest> {
        let held = self.held.pop_front();
        held.or_else(|| self.receiver.try_recv().ok())
    }

    /// Requeues the requests of a batch that was never applied.
    pub(super) fn put_back(&mut self, waiting: Vec<PendingRequest>) {
        self.held.extend(waiting);
    }
}

/// Returns an upper bound on the command's encoded size.
pub(super) fn size(command: &Command) -> usize {
    match command {
        Command::Grant { sequence, .. } => GRANT_BYTES + sequence.as_str().len(),
        Command::Create { sequence, .. }
        | Command::Advance { sequence, .. }
        | Command::Alter { sequence, .. }
        | Command::Widen { sequence, .. }
        | Command::Retire { sequence }
        | Command::Reserve { sequence, .. } => COMMAND_BYTES + sequence.as_str().len(),
        Command::AdvanceKeyed { sequence, .. } | Command::CreateWithToken { sequence, .. } => {
            KEYED_BYTES + sequence.as_str().len()
        }
        Command::OpenSession { .. } | Command::RaiseLevel { .. } | Command::FinishRestore => {
            COMMAND_BYTES
        }
        Command::LimitNames { token, .. } => COMMAND_BYTES + token.as_str().len(),
        Command::Purge { names } => {
            COMMAND_BYTES + names.from.as_str().len() + names.before.as_str().len()
        }
        Command::Admit { node } => COMMAND_BYTES + node.api.len() + node.peer.len(),
        Command::GrantAll { parts, .. } | Command::GrantAllKeyed { parts, .. } => {
            let sizes = parts.iter().map(|part| part.sequence.as_str().len());
            KEYED_BYTES + sizes.map(|length| PART_BYTES + length).sum::<usize>()
        }
        Command::GrantWithToken { sequence, .. } => {
            GRANT_BYTES + TOKEN_ID_BYTES + sequence.as_str().len()
        }
        Command::Token(change) => TOKEN_CHANGE_BYTES + token_size(change),
        Command::GrantFromWindows { parts, .. } | Command::GrantAllWithToken { parts, .. } => {
            let sizes = parts.iter().map(|part| part.part.sequence.as_str().len());
            KEYED_BYTES
                + TOKEN_ID_BYTES
                + sizes.map(|length| TAKEN_PART_BYTES + length).sum::<usize>()
        }
        Command::Import { parts } => {
            let sizes = parts.iter().map(|part| part.sequence.as_str().len());
            COMMAND_BYTES
                + sizes
                    .map(|length| IMPORT_PART_BYTES + length)
                    .sum::<usize>()
        }
    }
}

fn token_size(change: &TokenChange) -> usize {
    match change {
        TokenChange::Create { name, scopes, .. } => {
            let scopes = scopes
                .all()
                .into_iter()
                .map(|scope| scope.to_string().len());
            name.as_str().len()
                + scopes
                    .map(|length| TOKEN_PART_BYTES + length)
                    .sum::<usize>()
        }
        TokenChange::Rotate { name, .. } | TokenChange::Revoke { name } => name.as_str().len(),
        TokenChange::RecordUses { uses } => uses.len() * TOKEN_PART_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::sync::Arc;

    use futures::FutureExt as _;
    use highwater_common::sequence::{
        IMPORT_PARTS_MAX, NAME_LENGTH_MAX, Range, RangeCount, Scope, SequenceName, Settings,
        TokenLimits, TokenName,
    };
    use tokio::sync::{Semaphore, oneshot};

    use super::*;
    use crate::batcher::forwarder::{BatchHeader, encode};
    use crate::codec;
    use crate::table::{
        Batch, BatchHash, Changes, GRANT_PARTS_MAX, GrantPart, ImportPart, NamedSettings, NodeInfo,
        Origin, RequestKey, SessionId, TokenHash, TokenId, WindowPart, WindowRange,
    };
    use crate::types::ADDRESS_BYTES_MAX;

    /// Returns a command with the most leases and the longest names.
    fn largest_lease() -> Command {
        let part = GrantPart {
            sequence: "x".repeat(NAME_LENGTH_MAX).parse().unwrap(),
            count: RangeCount::ONE,
        };
        Command::GrantAllKeyed {
            key: KEY,
            parts: vec![part; GRANT_PARTS_MAX].try_into().unwrap(),
            create: Some(Settings::default()),
        }
    }

    /// Returns a command with the most leases and the longest names, all taken from windows.
    fn largest_taken() -> Command {
        let part = WindowPart {
            part: GrantPart {
                sequence: "x".repeat(NAME_LENGTH_MAX).parse().unwrap(),
                count: RangeCount::ONE,
            },
            taken: Some(WindowRange {
                index: u64::MAX,
                range: Range::starting_at(1, RangeCount::ONE, NonZeroU64::MIN).unwrap(),
            }),
        };
        Command::GrantFromWindows {
            key: Some(KEY),
            parts: vec![part; GRANT_PARTS_MAX].try_into().unwrap(),
            create: Some(Settings::default()),
        }
    }

    /// Returns an import with the most sequences and the longest names.
    fn largest_import() -> Command {
        let part = ImportPart {
            sequence: "x".repeat(NAME_LENGTH_MAX).parse().unwrap(),
            settings: Settings::default(),
            named: NamedSettings([true; 5]),
            at_least: u64::MAX,
        };
        Command::Import {
            parts: vec![part; IMPORT_PARTS_MAX].try_into().unwrap(),
        }
    }

    fn token() -> TokenId {
        codec::decode::<TokenId, 8>(&[u8::MAX; 8]).unwrap()
    }

    /// Returns each kind of token change, with the longest names and the most scopes.
    fn token_changes() -> [Command; 4] {
        let name: TokenName = "w".repeat(64).parse().unwrap();
        let scope: Scope = format!("lease:{}*", "x".repeat(NAME_LENGTH_MAX))
            .parse()
            .unwrap();
        let all = std::num::NonZeroU32::new(u32::MAX);
        let changes = [
            TokenChange::Create {
                name: name.clone(),
                hash: TokenHash([0; 32]),
                scopes: vec![scope; 16].try_into().unwrap(),
                limits: TokenLimits {
                    requests_per_second: all,
                    ids_per_second: NonZeroU64::new(u64::MAX),
                    lease_max: all,
                    connections: all,
                },
                now_ms: u64::MAX,
                expires_ms: Some(u64::MAX),
            },
            TokenChange::Rotate {
                name: name.clone(),
                hash: TokenHash([0; 32]),
                now_ms: u64::MAX,
                expires_ms: Some(u64::MAX),
                former_until_ms: u64::MAX,
            },
            TokenChange::Revoke { name },
            TokenChange::RecordUses {
                uses: vec![(token(), u64::MAX); 2_048],
            },
        ];
        changes.map(Command::Token)
    }

    fn largest_create() -> Command {
        Command::CreateWithToken {
            token: token(),
            sequence: "x".repeat(NAME_LENGTH_MAX).parse().unwrap(),
            settings: Settings::default(),
        }
    }

    fn largest_name_limit() -> Command {
        Command::LimitNames {
            token: "x".repeat(64).parse().unwrap(),
            limit: u64::MAX,
        }
    }

    const KEY: RequestKey = RequestKey {
        id: u128::MAX,
        request: u128::MAX,
    };

    #[test]
    fn size_is_an_upper_bound_on_encoded_size() {
        let sequence: SequenceName = "x".repeat(NAME_LENGTH_MAX).parse().unwrap();
        let commands = [
            Command::Grant {
                sequence: sequence.clone(),
                count: RangeCount::ONE,
            },
            Command::Create {
                sequence: sequence.clone(),
                settings: Settings::default(),
            },
            Command::Advance {
                sequence: sequence.clone(),
                to: u64::MAX,
            },
            Command::Alter {
                sequence: sequence.clone(),
                changes: Changes {
                    start: Some(u64::MAX),
                    increment: Some(u64::MAX),
                    max_value: Some(u64::MAX),
                    cache: Some(u64::MAX),
                    max_lease: Some(RangeCount::ONE),
                },
            },
            Command::Retire {
                sequence: sequence.clone(),
            },
            Command::Reserve {
                sequence: sequence.clone(),
                count: RangeCount::ONE,
            },
            Command::OpenSession {
                origin: Origin {
                    node: u64::MAX,
                    nonce: u128::MAX,
                },
            },
            Command::Admit {
                node: NodeInfo {
                    incarnation: u128::MAX,
                    api: "x".repeat(ADDRESS_BYTES_MAX),
                    peer: "x".repeat(ADDRESS_BYTES_MAX),
                },
            },
            Command::AdvanceKeyed {
                key: KEY,
                sequence,
                to: u64::MAX,
            },
            largest_name_limit(),
            largest_create(),
            largest_lease(),
            largest_taken(),
            largest_import(),
            largest_taken().with_token(Some(token())),
            grant().with_token(Some(token())),
        ]
        .into_iter()
        .chain(token_changes());
        for command in commands {
            assert!(
                codec::encode(&command).len() <= size(&command),
                "{command:?}"
            );
        }
        let authorized = largest_taken().with_token(Some(token()));
        for largest in [largest_lease(), authorized, largest_import()] {
            assert!(ENVELOPE_BYTES + size(&largest) <= BATCH_BYTES_MAX);
        }
    }

    fn grant() -> Command {
        Command::Grant {
            sequence: "p".parse().unwrap(),
            count: RangeCount::ONE,
        }
    }

    fn pending(command: Command) -> PendingRequest {
        let room = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        PendingRequest {
            command,
            _permit: room,
            deadline: tokio::time::Instant::now(),
            send_state: Arc::default(),
            traced: None,
            reply: oneshot::channel().0,
        }
    }

    /// Returns the batches that form if all `commands` are queued beforehand.
    async fn batches(commands: &[Command]) -> Vec<Vec<PendingRequest>> {
        let (sender, receiver) = mpsc::channel(commands.len());
        for command in commands {
            sender.try_send(pending(command.clone())).unwrap();
        }
        drop(sender);
        let mut queue = Queue::new(receiver);
        let mut batches = Vec::new();
        while let Some(first) = queue.next().await {
            batches.push(queue.fill(first));
        }
        batches
    }

    #[tokio::test]
    async fn oversized_batch_is_split_in_order() {
        let pattern = [grant(), largest_lease(), grant(), largest_lease(), grant()];
        let commands: Vec<Command> = pattern.iter().cycle().take(500).cloned().collect();

        let batches = batches(&commands).await;

        for batch in &batches {
            let commands = batch.iter().map(|pending| pending.command.clone());
            let header = BatchHeader {
                session: SessionId::NONE,
                number: 1,
                ack: 0,
            };
            assert!(encode(commands.collect(), header).len() <= BATCH_BYTES_MAX);
            let large = batch
                .iter()
                .filter(|pending| matches!(pending.command, Command::GrantAllKeyed { .. }));
            assert!(large.count() <= 1);
        }
        let sent: Vec<Command> = batches
            .into_iter()
            .flatten()
            .map(|pending| pending.command)
            .collect();
        assert!(sent == commands, "requests were dropped or reordered");
    }

    // The batcher calls `next` in `select!`, which drops the future if another branch is ready
    // first.
    #[tokio::test]
    async fn next_is_cancel_safe_for_a_held_request() {
        let (sender, receiver) = mpsc::channel(2);
        for _ in 0..2 {
            sender.try_send(pending(largest_lease())).unwrap();
        }
        let mut queue = Queue::new(receiver);
        let first = queue.next().await.unwrap();
        assert_eq!(
            queue.fill(first).len(),
            1,
            "the second request must not fit in the batch"
        );

        let mut waits = std::iter::repeat_with(|| queue.next().now_or_never().flatten());

        let found = waits.by_ref().take(10).flatten().count();
        assert_eq!(found, 1, "a request was dropped without a response");
    }

    #[tokio::test]
    async fn batch_is_limited_in_commands() {
        let batches = batches(&vec![grant(); 2 * BATCH_COMMANDS_MAX + 1]).await;

        let sizes: Vec<usize> = batches.iter().map(Vec::len).collect();
        assert_eq!(sizes, [BATCH_COMMANDS_MAX, BATCH_COMMANDS_MAX, 1]);
    }

    #[test]
    fn envelope_size_matches_the_encoding() {
        let batch = Batch {
            session: SessionId::NONE,
            number: u64::MAX,
            ack: u64::MAX,
            hash: BatchHash([0; 16]),
            commands: Vec::new(),
        };

        assert_eq!(codec::encode(&batch).len(), ENVELOPE_BYTES);
    }
}
