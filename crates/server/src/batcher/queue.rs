//! The batcher's request queue. It cuts batches that stay within the limits on commands and bytes.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::request::PendingRequest;
use crate::types::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX};

/// Encoded size of a batch without its commands: session, number, ack, hash and length.
const ENVELOPE_BYTES: usize = 8 + 8 + 8 + 16 + 8;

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
        let mut slots = BATCH_COMMANDS_MAX;
        let mut waiting = Vec::new();
        let mut next = Some(first);
        while let Some(pending) = next {
            let size = pending.permit.num_permits();
            let commands = pending.commands().count();
            if room < size || slots < commands {
                self.held.push_front(pending);
                break;
            }
            room -= size;
            slots -= commands;
            waiting.push(pending);
            if slots == 0 {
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

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::sync::Arc;

    use futures::FutureExt as _;
    use highwater_common::sequence::{
        IMPORT_PARTS_MAX, NAME_LENGTH_MAX, Range, RangeCount, Scope, Settings, TokenLimits,
        TokenName,
    };
    use tokio::sync::{Semaphore, oneshot};

    use super::*;
    use crate::batcher::forwarder::{BatchHeader, encode};
    use crate::codec;
    use crate::table::{
        Batch, BatchHash, Command, GRANT_PARTS_MAX, GrantPart, ImportPart, NamedSettings,
        RequestKey, SessionId, TokenChange, TokenHash, TokenId, WindowPart, WindowRange,
    };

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

    const KEY: RequestKey = RequestKey {
        id: u128::MAX,
        request: u128::MAX,
    };

    #[test]
    fn largest_commands_fit_in_a_batch() {
        let authorized = largest_taken().with_token(Some(token()));
        let commands = [largest_lease(), authorized, largest_import()];
        for command in commands.into_iter().chain(token_changes()) {
            let size = codec::encoded_len(&command);
            assert_eq!(size, codec::encode(&command).len(), "{command:?}");
            assert!(ENVELOPE_BYTES + size <= BATCH_BYTES_MAX, "{command:?}");
        }
    }

    fn grant() -> Command {
        Command::Grant {
            sequence: "p".parse().unwrap(),
            count: RangeCount::ONE,
        }
    }

    fn pending(command: Command) -> PendingRequest {
        let size = codec::encoded_len(&command);
        let budget = Arc::new(Semaphore::new(size));
        PendingRequest {
            command,
            follow_up: None,
            permit: budget
                .try_acquire_many_owned(size.try_into().unwrap())
                .unwrap(),
            deadline: tokio::time::Instant::now(),
            send_state: Arc::default(),
            traced: None,
            reply: oneshot::channel().0,
        }
    }

    #[test]
    fn follow_up_stays_with_its_command_and_counts_toward_the_limit() {
        let (_sender, receiver) = mpsc::channel(1);
        let mut queue = Queue::new(receiver);
        let pair = |_| PendingRequest {
            follow_up: Some(Box::new(grant())),
            ..pending(grant())
        };
        queue.put_back((0..BATCH_COMMANDS_MAX).map(pair).collect());

        let batch = queue.fill(pending(grant()));

        let commands = batch.iter().flat_map(PendingRequest::commands);
        assert_eq!(commands.count(), BATCH_COMMANDS_MAX - 1);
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
