//! The snapshot file format.
//!
//! The layout is `magic | length, header | length, piece | …`. Each length is a 32-bit
//! little-endian integer, and a piece is one encoded value or list of limited size. The sections
//! are, in order:
//!
//! - The header, which includes the nodes.
//! - The sequences, sorted by name.
//! - Each session and then the stored reply to each of its batches, one piece each.
//! - The idempotency keys, oldest first.
//! - The tokens.
//! - The restore steps and name shares, from feature level 3 on.
//! - The purged ranges, if there are any.
//! - The windows, up to the end of the file.
//!
//! The BLAKE3 hash of the whole file is stored in the superblock and sent with the snapshot.
//! Neither the writer nor the reader buffers more than a few pieces.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use highwater_common::sequence::{SequenceName, TokenName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::SnapshotError;
use super::header::{self, HeaderFormat, HeaderWithoutLevel, NodesFormat, TokensFormat};
use crate::codec;
use crate::store::disk::digest::{Digest, HashingStream};
use crate::table::{
    FeatureLevel, NameShare, Origin, RestoreStep, Sequence, Session, SessionId, StoredReply,
    StoredResult, Table, Token, Window,
};
use crate::types::SnapshotMeta;

/// The size of the write buffer. Hashing and writing both cost less per byte in large blocks.
pub(super) const BUFFER_BYTES: usize = 256 * 1024;
/// The maximum number of sequences in one piece.
/// Test: `largest_sequences_fit_piece_limit`.
const PIECE_SEQUENCES_MAX: usize = 256;
/// A sequence takes at most 256 bytes. A larger piece is treated as corruption.
/// Test: `oversized_header_or_piece_is_rejected_before_reading`.
const PIECE_BYTES_MAX: usize = PIECE_SEQUENCES_MAX * 256 + 8;
/// The size limit of a session without its replies. A larger one is treated as corruption.
/// Test: `oversized_header_or_piece_is_rejected_before_reading`.
const SESSION_BYTES_MAX: usize = 256;
/// A key takes at most 8 KiB: the stored reply to 256 leases.
/// Test: `largest_keys_fit_piece_limit`.
const PIECE_KEYS_MAX: usize = 16;
/// The size limit of a piece of keys. A larger one is corrupt.
/// Test: `oversized_header_or_piece_is_rejected_before_reading`.
const KEYS_BYTES_MAX: usize = PIECE_KEYS_MAX * 8 * 1024 + 8;
/// A token takes at most 3 KiB: 16 scopes with the longest names.
/// Test: `largest_tokens_fit_piece_limit`.
const PIECE_TOKENS_MAX: usize = 16;
/// The size limit of a piece of tokens. A larger one is corrupt.
/// Test: `largest_tokens_fit_piece_limit`.
const TOKENS_BYTES_MAX: usize = PIECE_TOKENS_MAX * 3 * 1024 + 8;
/// The reply to a batch is at most a few times the size of the batch. A larger one is treated as
/// corruption.
/// Test: `largest_batch_replies_fit_piece_limit`.
const ANSWER_BYTES_MAX: usize = 256 * 1024;
/// The size limit of a snapshot, far above any table that fits in a node's memory. A larger
/// transfer is rejected.
/// Test: `oversized_incoming_snapshot_is_rejected_and_removed`.
pub(crate) const SNAPSHOT_BYTES_MAX: u64 = 1 << 34;

/// The complete state of a state machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) meta: SnapshotMeta,
    pub(crate) table: Table,
}

type PieceFormat = Vec<(SequenceName, Sequence)>;

/// A session and the number of stored replies that follow it.
#[derive(Serialize, Deserialize)]
struct SessionFormat {
    id: SessionId,
    origin: Origin,
    ack: u64,
    answers: u64,
}

/// A batch number and its stored reply.
type AnswerFormat = (u64, StoredResult);

/// Writes a snapshot.
pub(crate) fn write(state: &State, file: impl Write) -> io::Result<Digest> {
    let mut file = io::BufWriter::with_capacity(BUFFER_BYTES, HashingStream::new(file));
    let tokens = state.table.tokens();
    let has_purges = state.table.purged_ranges().len() > 0;
    let header = HeaderFormat {
        has_purges,
        level: state.table.header().level,
        rest: HeaderWithoutLevel {
            last_log_id: state.meta.last_log_id.map(Into::into),
            membership: (&state.meta.last_membership).into(),
            table: state.table.header().into(),
            nodes: NodesFormat::from_table(&state.table),
            sequences: count(state.table.len()),
            sessions: count(state.table.sessions().len()),
            keys: count(state.table.keys().len()),
        },
        tokens: TokensFormat {
            changes: tokens.changes(),
            count: count(tokens.len()),
        },
    };
    let has_name_rules = header.has_name_rules();
    header.write(&mut file)?;
    write_pieces(&mut file, state.table.iter(), PIECE_SEQUENCES_MAX)?;
    for (id, session) in state.table.sessions().iter() {
        write_session(&mut file, *id, session)?;
    }
    write_pieces(&mut file, state.table.keys().iter(), PIECE_KEYS_MAX)?;
    write_pieces(&mut file, tokens.iter(), PIECE_TOKENS_MAX)?;
    if has_name_rules {
        write_name_rules(&mut file, &state.table)?;
    }
    if has_purges {
        // A range takes fewer bytes than two sequences. The list ends with an empty piece.
        write_pieces(
            &mut file,
            state.table.purged_ranges(),
            PIECE_SEQUENCES_MAX / 2,
        )?;
        write_piece(&mut file, &Vec::<u8>::new())?;
    }
    // An empty list writes nothing, so the format is unchanged at feature level 1, which has no
    // windows.
    write_pieces(&mut file, state.table.windows(), PIECE_SEQUENCES_MAX)?;
    file.flush()?;
    Ok(file.get_ref().digest())
}

/// Decodes a whole snapshot. Returns its digest, which the caller must compare with the expected
/// checksum.
pub(crate) fn read(file: impl Read) -> Result<(State, Digest), SnapshotError> {
    let mut file = HashingStream::new(io::BufReader::new(file));
    let header = header::read(&mut file)?;
    let mut table = Table::with_header(header.table());
    let NodesFormat { next, known } = header.rest.nodes.clone();
    table.restore_nodes(next, known);
    read_sequences(&mut file, header.rest.sequences, &mut table)?;
    for _ in 0..header.rest.sessions {
        let (id, session) = read_session(&mut file)?;
        table.restore_session(id, session);
    }
    let mut keys = 0;
    while keys < header.rest.keys {
        let piece = read_required::<Vec<StoredReply>, KEYS_BYTES_MAX>(&mut file)?;
        if piece.is_empty() {
            return Err(SnapshotError::Length);
        }
        for stored in piece {
            table.restore_key(stored);
            keys += 1;
        }
    }
    if count(table.sessions().len()) != header.rest.sessions {
        return Err(SnapshotError::Length);
    }
    if count(table.keys().len()) != header.rest.keys {
        return Err(SnapshotError::Length);
    }
    read_tokens(&mut file, header.tokens, &mut table)?;
    if header.has_name_rules() {
        read_name_rules(&mut file, &mut table)?;
    }
    if header.has_purges {
        read_list(&mut file, |(from, before)| table.forbid(from, before))?;
    }
    read_windows(&mut file, &mut table)?;
    let state = State {
        meta: header.into_meta()?,
        table,
    };
    Ok((state, file.digest()))
}

/// Reads only the snapshot's metadata from its header.
pub(super) fn read_meta(file: impl Read) -> Result<SnapshotMeta, SnapshotError> {
    header::read(&mut io::BufReader::new(file))?.into_meta()
}

/// Returns the feature level of a snapshot in any format version, or `None` unless the file matches
/// `checksum`.
pub(super) fn level_if_intact(path: &Path, checksum: [u8; 32]) -> Option<FeatureLevel> {
    let mut file = HashingStream::new(io::BufReader::new(File::open(path).ok()?));
    let level = header::read_level(&mut file).ok()?;
    io::copy(&mut file, &mut io::sink()).ok()?;
    (file.digest().checksum == checksum).then_some(level)
}

/// Reads the feature level of a snapshot in any format version.
pub(super) fn read_level(mut file: impl Read) -> Result<FeatureLevel, SnapshotError> {
    header::read_level(&mut file)
}

fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

fn read_sequences(
    file: &mut impl Read,
    expected: u64,
    table: &mut Table,
) -> Result<(), SnapshotError> {
    let mut found = 0;
    while found < expected {
        let piece = read_required::<PieceFormat, PIECE_BYTES_MAX>(file)?;
        if piece.is_empty() {
            return Err(SnapshotError::Count { found, expected });
        }
        for (name, sequence) in piece {
            // A repeated name would replace a mark, possibly with a lower one.
            if table.get(&name).is_some() {
                return Err(SnapshotError::Count { found, expected });
            }
            table.restore(name, sequence);
            found += 1;
        }
    }
    if found != expected {
        return Err(SnapshotError::Count { found, expected });
    }
    Ok(())
}

fn read_tokens(
    file: &mut impl Read,
    TokensFormat {
        changes,
        count: all,
    }: TokensFormat,
    table: &mut Table,
) -> Result<(), SnapshotError> {
    let mut tokens = Vec::new();
    while count(tokens.len()) < all {
        let piece = read_required::<Vec<(TokenName, Token)>, TOKENS_BYTES_MAX>(file)?;
        if piece.is_empty() {
            return Err(SnapshotError::Length);
        }
        tokens.extend(piece);
    }
    table.restore_tokens(changes, tokens);
    if count(table.tokens().len()) != all {
        return Err(SnapshotError::Length);
    }
    Ok(())
}

/// Writes the restore steps, then the name shares. Each list ends with an empty piece.
fn write_name_rules(file: &mut impl Write, table: &Table) -> io::Result<()> {
    let end: &[u8] = &[];
    // A step or a share takes fewer bytes than a sequence.
    write_pieces(file, table.restore_steps().iter(), PIECE_SEQUENCES_MAX)?;
    write_piece(file, &end)?;
    write_pieces(file, table.name_shares(), PIECE_SEQUENCES_MAX)?;
    write_piece(file, &end)
}

fn read_name_rules(file: &mut impl Read, table: &mut Table) -> Result<(), SnapshotError> {
    read_list(file, |(name, step): (Option<SequenceName>, RestoreStep)| {
        table.push_restore_step(name.as_ref(), step);
    })?;
    read_list(file, |(token, share): (TokenName, NameShare)| {
        table.set_name_share(&token, Some(share));
    })
}

/// Reads pieces up to the first empty one.
fn read_list<T: DeserializeOwned>(
    file: &mut impl Read,
    mut add: impl FnMut(T),
) -> Result<(), SnapshotError> {
    loop {
        let piece = read_required::<Vec<T>, PIECE_BYTES_MAX>(file)?;
        if piece.is_empty() {
            return Ok(());
        }
        piece.into_iter().for_each(&mut add);
    }
}

/// Reads windows up to the end of the file.
fn read_windows(file: &mut impl Read, table: &mut Table) -> Result<(), SnapshotError> {
    // A window takes fewer bytes than a sequence.
    while let Some(piece) = read_piece::<Vec<(SequenceName, Window)>, PIECE_BYTES_MAX>(file)? {
        for (name, window) in piece {
            if table.get(&name).is_none() || table.header().level < FeatureLevel::CACHES {
                return Err(SnapshotError::Length);
            }
            table.set_window(&name, Some(window));
        }
    }
    Ok(())
}

fn write_session(file: &mut impl Write, id: SessionId, session: &Session) -> io::Result<()> {
    let head = SessionFormat {
        id,
        origin: session.origin,
        ack: session.ack,
        answers: count(session.results.len()),
    };
    write_piece(file, &head)?;
    for (number, answer) in &session.results {
        write_piece(file, &(number, answer))?;
    }
    Ok(())
}

fn read_session(file: &mut impl Read) -> Result<(SessionId, Session), SnapshotError> {
    let SessionFormat {
        id,
        origin,
        ack,
        answers,
    } = read_required::<_, SESSION_BYTES_MAX>(file)?;
    let mut session = Session {
        origin,
        ack,
        results: imbl::OrdMap::new(),
    };
    for _ in 0..answers {
        let (number, answer) = read_required::<AnswerFormat, ANSWER_BYTES_MAX>(file)?;
        session.results.insert(number, answer);
    }
    Ok((id, session))
}

/// Reads the next piece, and fails at the end of the file.
pub(super) fn read_required<T: DeserializeOwned, const LIMIT: usize>(
    file: &mut impl Read,
) -> Result<T, SnapshotError> {
    read_piece::<T, LIMIT>(file)?.ok_or(SnapshotError::Length)
}

/// Writes `items` in pieces of at most `piece_max` items.
pub(crate) fn write_pieces<T: Serialize>(
    file: &mut impl Write,
    items: impl Iterator<Item = T>,
    piece_max: usize,
) -> io::Result<()> {
    let mut items = items.peekable();
    while items.peek().is_some() {
        let piece: Vec<T> = items.by_ref().take(piece_max).collect();
        write_piece(file, &piece)?;
    }
    Ok(())
}

pub(crate) fn write_piece(file: &mut impl Write, piece: &impl Serialize) -> io::Result<()> {
    let bytes = codec::encode(piece);
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    file.write_all(&length.to_le_bytes())?;
    file.write_all(&bytes)
}

/// Reads the next piece, or returns `None` at the end of the file.
pub(crate) fn read_piece<T: DeserializeOwned, const LIMIT: usize>(
    file: &mut impl Read,
) -> Result<Option<T>, SnapshotError> {
    let mut length = Vec::new();
    file.take(4)
        .read_to_end(&mut length)
        .map_err(SnapshotError::Read)?;
    if length.is_empty() {
        return Ok(None);
    }
    let length: [u8; 4] = length
        .try_into()
        .map_err(|_short| SnapshotError::Read(io::ErrorKind::UnexpectedEof.into()))?;
    let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
    if length > LIMIT {
        return Err(SnapshotError::TooLong {
            length,
            limit: LIMIT,
        });
    }
    let mut bytes = vec![0; length];
    file.read_exact(&mut bytes).map_err(SnapshotError::Read)?;
    codec::decode::<T, LIMIT>(&bytes)
        .map(Some)
        .map_err(SnapshotError::Content)
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, Scope, Settings, TokenLimits};

    use super::*;
    use crate::store::snapshot::header::MAGIC;
    use crate::table::testing::{at, batch};
    use crate::table::{
        Batch, Command, GRANT_PARTS_MAX, GrantPart, Origin, RequestKey, TokenChange, TokenHash,
    };
    use crate::types::BATCH_BYTES_MAX;

    fn read_error(bytes: &[u8]) -> String {
        read(bytes).unwrap_err().to_string()
    }

    #[test]
    fn oversized_header_or_piece_is_rejected_before_reading() {
        let mut header = MAGIC.to_vec();
        header.extend(u32::MAX.to_le_bytes());
        let beyond = |announced: &str, limit: usize| {
            let mut bytes = Vec::new();
            write(&State::default(), &mut bytes).unwrap();
            // The header ends with the counts of sequences, sessions and keys.
            let at = bytes.len()
                - match announced {
                    "sequences" => 24,
                    "sessions" => 16,
                    _ => 8,
                };
            bytes[at] = 1;
            bytes.extend(u32::try_from(limit + 1).unwrap().to_le_bytes());
            read_error(&bytes)
        };

        assert_eq!(
            read_error(&header),
            "a chunk of 4294967295 bytes exceeds the limit of 131072"
        );
        assert_eq!(
            beyond("sequences", PIECE_BYTES_MAX),
            "a chunk of 65545 bytes exceeds the limit of 65544"
        );
        assert_eq!(
            beyond("sessions", SESSION_BYTES_MAX),
            "a chunk of 257 bytes exceeds the limit of 256"
        );
        assert_eq!(
            beyond("keys", KEYS_BYTES_MAX),
            "a chunk of 131081 bytes exceeds the limit of 131080"
        );
    }

    #[test]
    fn largest_sequences_fit_piece_limit() {
        // These would far exceed the size limit in a single piece.
        let count = 4 * PIECE_SEQUENCES_MAX + 1;
        let create = |number: usize| Command::Create {
            sequence: format!("{number:0>128}").parse().unwrap(),
            settings: Settings::default(),
        };
        let mut table = Table::default();
        table.apply(at(u64::MAX), &[batch((0..count).map(create).collect())]);
        let state = State {
            table,
            ..State::default()
        };

        assert_round_trips(state);
    }

    #[test]
    fn largest_purged_ranges_fit_piece_limit() {
        let mut table = Table::default();
        let to = FeatureLevel::PURGES;
        table.apply(at(1), &[batch(vec![Command::RaiseLevel { to }])]);
        let name = |number: usize| format!("{number:0>128}").parse().unwrap();
        for number in 0..=PIECE_SEQUENCES_MAX {
            table.forbid(name(2 * number), name(2 * number + 1));
        }

        assert_round_trips(State {
            table,
            ..State::default()
        });
    }

    fn assert_round_trips(state: State) {
        let mut bytes = Vec::new();
        write(&state, &mut bytes).unwrap();

        assert_eq!(read(&*bytes).unwrap().0, state);
    }

    /// Returns a command with the maximum number of leases, each with the shortest name.
    fn leases(key: u128) -> Command {
        let part = GrantPart {
            sequence: "p".parse().unwrap(),
            count: RangeCount::ONE,
        };
        Command::GrantAllKeyed {
            key: RequestKey {
                id: key,
                request: 0,
            },
            parts: vec![part; GRANT_PARTS_MAX].try_into().unwrap(),
            create: Some(Settings::default()),
        }
    }

    #[test]
    fn largest_batch_replies_fit_piece_limit() {
        let mut table = Table::default();
        let origin = Origin { node: 1, nonce: 2 };
        table.apply(at(1), &[batch(vec![Command::OpenSession { origin }])]);
        let sent = |number, keys: std::ops::Range<u128>| Batch {
            session: SessionId::opened_at(1),
            number,
            ..batch(keys.map(leases).collect())
        };
        let in_one = (1..).find(|count| {
            let bytes = codec::encode(&sent(1, 0..count + 1)).len();
            bytes > BATCH_BYTES_MAX
        });
        let in_one = in_one.unwrap();

        // The first batch is granted, and the second replays the same keys.
        table.apply(at(2), &[sent(1, 0..in_one), sent(2, 0..in_one)]);

        let sessions = table.sessions().iter();
        let answers: usize = sessions.map(|(_, session)| session.results.len()).sum();
        assert_eq!(answers, 2);
        assert_round_trips(State {
            table,
            ..State::default()
        });
    }

    #[test]
    fn largest_tokens_fit_piece_limit() {
        let scope = format!(
            "lease:{}*",
            "x".repeat(highwater_common::sequence::NAME_LENGTH_MAX)
        );
        let scopes: Vec<Scope> = vec![scope.parse().unwrap(); 16];
        let mut table = Table::default();
        for number in 0..=PIECE_TOKENS_MAX {
            let create = TokenChange::Create {
                name: format!("{number:0>64}").parse().unwrap(),
                hash: TokenHash([u8::try_from(number).unwrap(); 32]),
                scopes: scopes.clone().try_into().unwrap(),
                limits: TokenLimits::default(),
                now_ms: u64::MAX,
                expires_ms: Some(u64::MAX),
            };
            table.apply(at(u64::MAX), &[batch(vec![Command::Token(create)])]);
        }
        assert_eq!(table.tokens().len(), PIECE_TOKENS_MAX + 1);

        assert_round_trips(State {
            table,
            ..State::default()
        });
    }

    #[test]
    fn largest_keys_fit_piece_limit() {
        let mut table = Table::default();
        for key in 0..=PIECE_KEYS_MAX as u128 {
            table.apply(at(u64::MAX), &[batch(vec![leases(key)])]);
        }
        assert_eq!(table.keys().len(), PIECE_KEYS_MAX + 1);

        assert_round_trips(State {
            table,
            ..State::default()
        });
    }
}
