//! A hash of the whole table. Nodes that have applied the same log have the same hash, so comparing
//! hashes detects divergence (determinism, I8).
//!
//! Each part of the table is hashed separately, and the table's hash is the sum. Changing a
//! sequence therefore costs two hashes regardless of the table's size, and insertion order does not
//! matter. The hashed bytes are laid out by hand, so that a change to another format cannot look
//! like a change of state.
//!
//! The function is XXH3, whose output is fixed by its specification. It has to detect a faulty
//! node, not a malicious one. It also has to be fast: with many sequences, every node computes two
//! hashes for almost every grant.
//!
//! The hash includes state time, so every entry changes it, even if all its commands are rejected.

use std::fmt;

use highwater_common::sequence::{SequenceName, TokenLimits, TokenName};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use super::state::{
    Credential, KnownNode, NameShare, NodeInfo, RestoreStep, Sequence, Session, Skip, StoredReply,
    TableHeader, Token,
};
use super::{BatchHash, BatchResult, SessionId, Window};

/// A 128-bit hash of the table, displayed as 32 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct StateHash(u128);

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A part of the table that is hashed separately.
#[derive(Debug, Clone, Copy)]
pub(super) enum Part<'a> {
    Sequence(&'a SequenceName, &'a Sequence),
    /// A session, without its stored results.
    Session(SessionId, &'a Session),
    /// The stored result of one batch of a session.
    BatchResult(SessionId, u64, &'a BatchHash, &'a BatchResult),
    /// An idempotency key.
    Key(&'a StoredReply),
    /// A node and its id.
    Node(u64, &'a KnownNode),
    /// A sequence's window.
    Window(&'a SequenceName, &'a Window),
    Token(&'a TokenName, &'a Token),
    /// The number of token changes. It is included only if it is not 0.
    TokenChanges(u64),
    /// A restore step at this position, for one name or for all others.
    RestoreStep(Option<&'a SequenceName>, usize, RestoreStep),
    /// A token's share of the name table.
    NameShare(&'a TokenName, NameShare),
    /// A purged range: its first name and the first name after it.
    PurgedRange(&'a SequenceName, &'a SequenceName),
}

/// The wrapping sum of the hashes of all parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PartsSum(u128);

impl PartsSum {
    /// Adds a part to the sum.
    pub(super) fn add(&mut self, part: Part<'_>) {
        self.0 = self.0.wrapping_add(part.hash());
    }

    /// Removes a part from the sum. The part must have the value with which it was added.
    pub(super) fn remove(&mut self, part: Part<'_>) {
        self.0 = self.0.wrapping_sub(part.hash());
    }

    /// Combines the sum with the table's header and the next node id into the state hash.
    pub(super) fn finish(self, header: TableHeader, next_node: u64) -> StateHash {
        let TableHeader {
            epoch,
            state_time_ms,
            level,
        } = header;
        let mut layout = Layout::new(b'H');
        layout.number(epoch);
        layout.number(state_time_ms);
        layout.number(next_node);
        layout.number(level.get().into());
        StateHash(self.0.wrapping_add(layout.hash()))
    }
}

impl Part<'_> {
    fn hash(self) -> u128 {
        match self {
            Self::Sequence(name, sequence) => sequence_hash(name, sequence),
            Self::Session(id, session) => session_hash(id, session),
            Self::BatchResult(id, number, hash, result) => {
                batch_result_hash(id, number, hash, result)
            }
            Self::Key(stored) => key_hash(stored),
            Self::Node(id, node) => node_hash(id, node),
            Self::Window(name, window) => window_hash(name, window),
            Self::Token(name, token) => token_hash(name, token),
            Self::TokenChanges(changes) => {
                let mut layout = Layout::new(b'C');
                layout.number(changes);
                layout.hash()
            }
            Self::RestoreStep(name, position, RestoreStep { skip, floor }) => {
                let mut layout = Layout::new(b'R');
                layout.text(name.map_or("", SequenceName::as_str));
                layout.number(position as u64);
                layout.optional(match skip {
                    Skip::Distance(distance) => Some(distance),
                    Skip::Percent => None,
                });
                layout.optional(floor);
                layout.hash()
            }
            Self::NameShare(token, NameShare { created, limit }) => {
                let mut layout = Layout::new(b'L');
                layout.text(token.as_str());
                layout.number(created);
                layout.number(limit);
                layout.hash()
            }
            Self::PurgedRange(from, before) => {
                let mut layout = Layout::new(b'P');
                layout.text(from.as_str());
                layout.text(before.as_str());
                layout.hash()
            }
        }
    }
}

// These functions destructure exhaustively, so a new field does not compile until it is handled
// here.
fn sequence_hash(name: &SequenceName, sequence: &Sequence) -> u128 {
    let Sequence {
        settings,
        high,
        last_grant_index,
        retired,
        time,
    } = sequence;
    let mut layout = Layout::new(b'S');
    layout.text(name.as_str());
    for number in settings.numbers() {
        layout.number(number);
    }
    layout.optional(*high);
    layout.optional(*last_grant_index);
    layout.byte(u8::from(*retired));
    // A counter's hash has no such field, because it must be the same at every feature level.
    if let Some(time) = time {
        layout.number(time.since_ms());
        layout.byte(time.shift());
    }
    layout.hash()
}

fn session_hash(id: SessionId, session: &Session) -> u128 {
    let Session {
        origin,
        ack,
        results: _,
    } = session;
    let mut layout = Layout::new(b'O');
    layout.number(id.get());
    layout.number(origin.node);
    layout.bytes(&origin.nonce.to_le_bytes());
    layout.number(*ack);
    layout.hash()
}

/// Hashes a stored batch result. The outcomes are omitted: they follow from the commands, which the
/// batch hash covers, and from the table at that entry.
fn batch_result_hash(id: SessionId, number: u64, hash: &BatchHash, result: &BatchResult) -> u128 {
    let BatchResult { entry, outcomes: _ } = result;
    let mut layout = Layout::new(b'A');
    layout.number(id.get());
    layout.number(number);
    layout.bytes(&hash.0);
    layout.number(entry.term);
    layout.number(entry.index);
    layout.hash()
}

/// Hashes an idempotency key. The reply is omitted: it follows from the request and from the table
/// at that entry.
fn key_hash(stored: &StoredReply) -> u128 {
    let StoredReply {
        key,
        order,
        at_ms,
        entry,
        reply: _,
    } = stored;
    let mut layout = Layout::new(b'K');
    layout.bytes(&key.id.to_le_bytes());
    layout.bytes(&key.request.to_le_bytes());
    for number in [*order, *at_ms, entry.term, entry.index] {
        layout.number(number);
    }
    layout.hash()
}

fn node_hash(id: u64, node: &KnownNode) -> u128 {
    let KnownNode {
        info: NodeInfo {
            incarnation,
            api,
            peer,
        },
        member,
    } = node;
    let mut layout = Layout::new(b'N');
    layout.number(id);
    layout.bytes(&incarnation.to_le_bytes());
    layout.text(api);
    layout.text(peer);
    layout.byte(u8::from(*member));
    layout.hash()
}

fn window_hash(name: &SequenceName, window: &Window) -> u128 {
    let Window { index, first } = window;
    let mut layout = Layout::new(b'W');
    layout.text(name.as_str());
    layout.number(*index);
    layout.number(*first);
    layout.hash()
}

fn token_hash(name: &TokenName, token: &Token) -> u128 {
    let Token {
        scopes,
        limits:
            TokenLimits {
                requests_per_second,
                ids_per_second,
                lease_max,
                connections,
            },
        made_ms,
        used_ms,
        credential,
        former,
    } = token;
    let mut layout = Layout::new(b'T');
    layout.text(name.as_str());
    layout.text(&scopes.to_string());
    layout.optional(requests_per_second.map(|limit| limit.get().into()));
    layout.optional(ids_per_second.map(|limit| limit.get()));
    layout.optional(lease_max.map(|limit| limit.get().into()));
    layout.optional(connections.map(|limit| limit.get().into()));
    layout.number(*made_ms);
    layout.optional(*used_ms);
    layout.byte(u8::from(former.is_some()));
    for Credential {
        id,
        hash,
        made_ms,
        expires_ms,
    } in std::iter::once(credential).chain(former)
    {
        layout.number(id.get());
        layout.bytes(&hash.0);
        layout.number(*made_ms);
        layout.optional(*expires_ms);
    }
    layout.hash()
}

/// An unambiguous byte encoding of a part. Numbers take 8 bytes, strings have a length prefix, and
/// options have a presence flag.
struct Layout(Vec<u8>);

impl Layout {
    /// The initial capacity, enough for a sequence with the longest name.
    const BYTES: usize = 256;

    /// Starts an encoding with the tag byte for the kind of part.
    fn new(kind: u8) -> Self {
        let mut layout = Self(Vec::with_capacity(Self::BYTES));
        layout.byte(kind);
        layout
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.bytes(text.as_bytes());
    }

    fn optional(&mut self, number: Option<u64>) {
        self.byte(u8::from(number.is_some()));
        self.number(number.unwrap_or(0));
    }

    fn number(&mut self, number: u64) {
        self.bytes(&number.to_le_bytes());
    }

    fn byte(&mut self, byte: u8) {
        self.bytes(&[byte]);
    }

    /// Appends raw bytes, whose length the reader must be able to infer.
    fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn hash(&self) -> u128 {
        XxHash3_128::oneshot(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_common::sequence::{RangeCount, Settings};

    use super::*;
    use crate::table::{FeatureLevel, Table};

    fn sequence() -> Sequence {
        Sequence {
            settings: Settings::new(1, 2, 1000, RangeCount::constant(50)).unwrap(),
            high: Some(7),
            last_grant_index: Some(9),
            retired: false,
            time: None,
        }
    }

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    fn table_of(sequences: &[(&str, Sequence)], header: TableHeader) -> Table {
        let mut table = Table::with_header(header);
        for (text, sequence) in sequences {
            table.restore(name(text), sequence.clone());
        }
        table
    }

    /// Pins the layout byte for byte. If it changed, nodes of two versions would appear to diverge
    /// despite having the same state.
    #[test]
    fn state_hash_matches_golden_layout() {
        let header = TableHeader {
            epoch: 3,
            state_time_ms: 4,
            level: FeatureLevel::from_number(5).unwrap(),
        };
        let golden = [
            "48 0300000000000000 0400000000000000 0100000000000000 0500000000000000",
            "53 0200000000000000 6162 \
             0100000000000000 0200000000000000 e803000000000000 0000000000000000 3200000000000000 \
             01 0700000000000000 01 0900000000000000 00",
        ];
        let hash = |text: &str| {
            let digits = text.replace(' ', "");
            let bytes = (0..digits.len()).step_by(2);
            let bytes: Vec<u8> = bytes
                .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
                .collect();
            XxHash3_128::oneshot(&bytes)
        };

        let table = table_of(&[("ab", sequence())], header);

        let sum = golden.map(hash).into_iter().fold(0, u128::wrapping_add);
        assert_eq!(table.state_hash(), StateHash(sum));
        assert_eq!(table.state_hash().to_string(), format!("{sum:032x}"));
    }

    /// Returns headers that each differ from the default in one field.
    fn other_headers() -> [TableHeader; 3] {
        let header = TableHeader::default();
        [
            TableHeader { epoch: 2, ..header },
            TableHeader {
                state_time_ms: 1,
                ..header
            },
            TableHeader {
                level: FeatureLevel::from_number(2).unwrap(),
                ..header
            },
        ]
    }

    #[test]
    fn every_sequence_and_header_field_affects_hash() {
        let settings = |start, increment, max_value, max_lease| Sequence {
            settings: Settings::new(start, increment, max_value, RangeCount::constant(max_lease))
                .unwrap(),
            ..sequence()
        };
        let others = [
            settings(2, 2, 1000, 50),
            settings(1, 3, 1000, 50),
            settings(1, 2, 1001, 50),
            settings(1, 2, 1000, 51),
            Sequence {
                settings: sequence().settings.with_cache(1),
                ..sequence()
            },
            Sequence {
                high: Some(8),
                ..sequence()
            },
            Sequence {
                high: None,
                ..sequence()
            },
            Sequence {
                high: Some(0),
                ..sequence()
            },
            Sequence {
                last_grant_index: Some(10),
                ..sequence()
            },
            Sequence {
                last_grant_index: None,
                ..sequence()
            },
            Sequence {
                retired: true,
                ..sequence()
            },
        ];
        let header = TableHeader::default();
        let mut tables = vec![
            table_of(&[], header),
            table_of(&[("p", sequence())], header),
            table_of(&[("q", sequence())], header),
            table_of(&[("p", sequence()), ("q", sequence())], header),
        ];
        tables.extend(other_headers().map(|header| table_of(&[("p", sequence())], header)));
        tables.extend(others.map(|other| table_of(&[("p", other)], header)));

        let mut known: BTreeMap<String, &Table> = BTreeMap::new();
        for table in &tables {
            let same = known.insert(table.state_hash().to_string(), table);
            assert_eq!(
                same, None,
                "I8: two different tables have the same hash; one is {table:?}"
            );
        }
    }

    #[test]
    fn hash_is_independent_of_insertion_order() {
        let other = Sequence {
            high: None,
            ..sequence()
        };
        let header = TableHeader::default();

        let forward = table_of(&[("a", sequence()), ("b", other.clone())], header);
        let reverse = table_of(&[("b", other.clone()), ("a", sequence())], header);
        let twice = table_of(
            &[("a", other.clone()), ("b", other), ("a", sequence())],
            header,
        );

        assert_eq!(forward.state_hash(), reverse.state_hash());
        assert_eq!(forward.state_hash(), twice.state_hash());
    }
}
