//! The binary codec for stored and sent data: bincode's legacy layout, byte-identical to bincode
//! 1.3.
//!
//! Only this module uses bincode, which is no longer maintained (RUSTSEC-2025-0141). The layout is
//! small, fixed and documented, so another implementation can replace bincode without changing the
//! stored format.

use bincode::config::{self, Configuration, Fixint, Limit, LittleEndian};
use bincode::enc::write::SizeWriter;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The error for bytes that are not exactly one value of the expected type.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input exceeds the size limit.
    #[error("{length} bytes exceed the limit of {limit}")]
    TooLong { length: usize, limit: usize },
    /// The bytes do not follow the type's layout.
    #[error("invalid encoding")]
    Layout(#[source] bincode::error::DecodeError),
    /// Extra bytes follow the value.
    #[error("{trailing} trailing bytes after the value")]
    Trailing { trailing: usize },
}

/// Encodes a value.
#[expect(
    clippy::expect_used,
    reason = "encoding to memory fails only for types of unknown length, which are not used"
)]
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, config::legacy())
        .expect("every encoded type has a known length")
}

/// Returns the length of a value's encoding, without allocating.
pub(crate) fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut writer = SizeWriter::default();
    let encoded = bincode::serde::encode_into_writer(value, &mut writer, config::legacy());
    encoded.map_or(usize::MAX, |()| writer.bytes_written)
}

/// Decodes exactly one value from at most `LIMIT` bytes.
pub(crate) fn decode<T: DeserializeOwned, const LIMIT: usize>(
    bytes: &[u8],
) -> Result<T, DecodeError> {
    if bytes.len() > LIMIT {
        return Err(DecodeError::TooLong {
            length: bytes.len(),
            limit: LIMIT,
        });
    }
    let limited: Configuration<LittleEndian, Fixint, Limit<LIMIT>> =
        config::legacy().with_limit::<LIMIT>();
    let (value, read) =
        bincode::serde::decode_from_slice(bytes, limited).map_err(DecodeError::Layout)?;
    match bytes.len() - read {
        0 => Ok(value),
        trailing => Err(DecodeError::Trailing { trailing }),
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{Range, RangeCount, Settings};

    use super::*;
    use crate::table::{
        Batch, BatchHash, Changes, Command, GrantPart, GrantParts, ImportPart, NamedSettings,
        NodeInfo, Origin, RequestKey, SessionId, WindowPart, WindowRange,
    };

    fn batch() -> Batch {
        let sequence: highwater_common::sequence::SequenceName = "ab".parse().unwrap();
        Batch {
            session: SessionId::NONE,
            number: 2,
            ack: 1,
            hash: BatchHash([9; 16]),
            commands: vec![
                Command::Grant {
                    sequence: sequence.clone(),
                    count: RangeCount::constant(3),
                },
                Command::Create {
                    sequence: sequence.clone(),
                    settings: Settings::default(),
                },
                Command::Advance { sequence, to: 5 },
            ],
        }
    }

    /// The batch format, byte for byte. A mismatch needs a new format version; do not just update
    /// this value.
    const BATCH_GOLDEN: &str = "\
        0000000000000000 0200000000000000 0100000000000000 09090909090909090909090909090909 \
        0300000000000000 \
        00000000 0200000000000000 6162 03000000 \
        01000000 0200000000000000 6162 0100000000000000 0100000000000000 ffffffffffff1f00 \
        0000000000000000 40420f00 \
        02000000 0200000000000000 6162 0500000000000000";

    /// Returns a batch with the commands `Alter`, `Retire` and `GrantAll`.
    fn later_batch() -> Batch {
        let sequence: highwater_common::sequence::SequenceName = "ab".parse().unwrap();
        let part = GrantPart {
            sequence: sequence.clone(),
            count: RangeCount::constant(3),
        };
        Batch {
            commands: vec![
                Command::Alter {
                    sequence: sequence.clone(),
                    changes: Changes {
                        start: None,
                        increment: Some(1),
                        max_value: Some(5),
                        cache: Some(0),
                        max_lease: Some(RangeCount::constant(7)),
                    },
                },
                Command::Retire { sequence },
                Command::GrantAll {
                    parts: part.clone().into(),
                    create: None,
                },
                Command::GrantAll {
                    parts: part.into(),
                    create: Some(Settings::default()),
                },
            ],
            ..batch()
        }
    }

    const LATER_BATCH_GOLDEN: &str = "\
        0000000000000000 0200000000000000 0100000000000000 09090909090909090909090909090909 \
        0400000000000000 \
        03000000 0200000000000000 6162 00 01 0100000000000000 01 0500000000000000 \
        01 0000000000000000 01 07000000 \
        04000000 0200000000000000 6162 \
        05000000 0100000000000000 0200000000000000 6162 03000000 00 \
        05000000 0100000000000000 0200000000000000 6162 03000000 01 \
        0100000000000000 0100000000000000 ffffffffffff1f00 0000000000000000 40420f00";

    /// Returns a batch with the commands for idempotency keys, sessions and nodes.
    fn session_batch() -> Batch {
        let sequence: highwater_common::sequence::SequenceName = "ab".parse().unwrap();
        let part = GrantPart {
            sequence: sequence.clone(),
            count: RangeCount::constant(3),
        };
        let key = RequestKey { id: 1, request: 2 };
        Batch {
            session: SessionId::opened_at(3),
            commands: vec![
                Command::GrantAllKeyed {
                    key,
                    parts: part.into(),
                    create: None,
                },
                Command::AdvanceKeyed {
                    key,
                    sequence,
                    to: 5,
                },
                Command::OpenSession {
                    origin: Origin { node: 4, nonce: 6 },
                },
                Command::Admit {
                    node: NodeInfo {
                        incarnation: 7,
                        api: "a".to_owned(),
                        peer: "bc".to_owned(),
                    },
                },
            ],
            ..batch()
        }
    }

    const SESSION_BATCH_GOLDEN: &str = "\
        0300000000000000 0200000000000000 0100000000000000 09090909090909090909090909090909 \
        0400000000000000 \
        06000000 01000000000000000000000000000000 02000000000000000000000000000000 \
        0100000000000000 0200000000000000 6162 03000000 00 \
        07000000 01000000000000000000000000000000 02000000000000000000000000000000 \
        0200000000000000 6162 0500000000000000 \
        08000000 0400000000000000 06000000000000000000000000000000 \
        09000000 07000000000000000000000000000000 0100000000000000 61 0200000000000000 6263";

    /// Returns a batch with an import.
    fn import_batch() -> Batch {
        let part = ImportPart {
            sequence: "ab".parse().unwrap(),
            settings: Settings::default(),
            named: NamedSettings([false, true, false, false, true]),
            at_least: 5,
        };
        let parts = vec![part].try_into().unwrap();
        Batch {
            commands: vec![Command::Import { parts }],
            ..batch()
        }
    }

    const IMPORT_BATCH_GOLDEN: &str = "\
        0000000000000000 0200000000000000 0100000000000000 09090909090909090909090909090909 \
        0100000000000000 \
        0a000000 0100000000000000 0200000000000000 6162 \
        0100000000000000 0100000000000000 ffffffffffff1f00 0000000000000000 40420f00 \
        0001000001 0500000000000000";

    /// Returns a batch with the commands for windows.
    fn window_batch() -> Batch {
        let sequence: highwater_common::sequence::SequenceName = "ab".parse().unwrap();
        let part = GrantPart {
            sequence: sequence.clone(),
            count: RangeCount::constant(3),
        };
        let taken = WindowRange {
            index: 4,
            range: Range::from_bounds(5, 7, 1.try_into().unwrap()).unwrap(),
        };
        let parts = [None, Some(taken)].map(|taken| WindowPart {
            part: part.clone(),
            taken,
        });
        Batch {
            commands: vec![
                Command::Reserve {
                    sequence,
                    count: RangeCount::constant(3),
                },
                Command::GrantFromWindows {
                    key: Some(RequestKey { id: 1, request: 2 }),
                    parts: Vec::from(parts).try_into().unwrap(),
                    create: None,
                },
            ],
            ..batch()
        }
    }

    const WINDOW_BATCH_GOLDEN: &str = "\
        0000000000000000 0200000000000000 0100000000000000 09090909090909090909090909090909 \
        0200000000000000 \
        0c000000 0200000000000000 6162 03000000 \
        0d000000 01 01000000000000000000000000000000 02000000000000000000000000000000 \
        0200000000000000 0200000000000000 6162 03000000 00 \
        0200000000000000 6162 03000000 01 0400000000000000 \
        0500000000000000 0700000000000000 0100000000000000 00";

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn batch_encoding_matches_golden_bytes() {
        for (batch, golden) in [
            (batch(), BATCH_GOLDEN),
            (later_batch(), LATER_BATCH_GOLDEN),
            (session_batch(), SESSION_BATCH_GOLDEN),
            (import_batch(), IMPORT_BATCH_GOLDEN),
            (window_batch(), WINDOW_BATCH_GOLDEN),
        ] {
            let bytes = encode(&batch);

            assert_eq!(hex(&bytes), golden.replace(' ', ""));
            assert_eq!(decode::<Batch, 1024>(&bytes).unwrap(), batch);
        }
    }

    #[test]
    fn level_3_commands_match_golden_bytes() {
        let token = "w".parse().unwrap();
        let commands = (
            Command::FinishRestore,
            Command::LimitNames { token, limit: 5 },
        );

        let golden = "11000000 12000000 0100000000000000 77 0500000000000000";
        assert_eq!(hex(&encode(&commands)), golden.replace(' ', ""));
    }

    #[test]
    fn level_4_command_and_scope_match_golden_bytes() {
        use highwater_common::sequence::{Scope, Scopes};

        let widen = Command::Widen {
            sequence: "w".parse().unwrap(),
            changes: Changes {
                max_value: Some(u64::MAX),
                ..Changes::default()
            },
        };
        let scopes = Scopes::new(vec![Scope::Backup]).unwrap();

        let golden = "13000000 0100000000000000 77 00 00 01ffffffffffffffff 00 00 \
                      0100000000000000 0600000000000000 6261636b7570";
        assert_eq!(hex(&encode(&(widen, scopes))), golden.replace(' ', ""));
    }

    #[test]
    fn purge_command_matches_golden_bytes() {
        let from = "a".parse().unwrap();
        let before = "b".parse().unwrap();
        let names = crate::table::NameRange { from, before };

        let golden = "14000000 0100000000000000 61 0100000000000000 62";
        assert_eq!(
            hex(&encode(&Command::Purge { names })),
            golden.replace(' ', "")
        );
    }

    #[test]
    fn level_5_command_matches_golden_bytes() {
        let golden = "15000000 0700000000000000 0100000000000000 61 \
                      0100000000000000 0100000000000000 ffffffffffff1f00 0000000000000000 40420f00";
        let command = Command::CreateWithToken {
            token: decode::<_, 8>(&encode(&7_u64)).unwrap(),
            sequence: "a".parse().unwrap(),
            settings: Settings::default(),
        };

        assert_eq!(hex(&encode(&command)), golden.replace(' ', ""));
    }

    #[test]
    fn time_commands_match_golden_bytes() {
        let layout = highwater_common::sequence::TimeLayout::TSO;
        let commands = (
            Command::Clock { unix_ms: 9 },
            Command::CreateTimeBased {
                sequence: "a".parse().unwrap(),
                settings: Settings::default(),
                layout,
            },
            Command::MakeTimeBased {
                sequence: "a".parse().unwrap(),
                changes: Changes::default(),
                layout,
                widens: true,
            },
        );

        let golden = "16000000 0900000000000000 \
                      17000000 0100000000000000 61 \
                      0100000000000000 0100000000000000 ffffffffffff1f00 0000000000000000 40420f00 \
                      0000000000000000 12 \
                      18000000 0100000000000000 61 00 00 00 00 00 0000000000000000 12 01";
        assert_eq!(hex(&encode(&commands)), golden.replace(' ', ""));
    }

    #[test]
    fn oversized_truncated_or_trailing_input_is_rejected() {
        let mut bytes = encode(&batch());

        let error = decode::<Batch, 64>(&bytes).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("{} bytes exceed the limit of 64", bytes.len())
        );
        let error = decode::<Batch, 1024>(&bytes[..bytes.len() - 1]).unwrap_err();
        assert_eq!(error.to_string(), "invalid encoding");
        bytes.push(0);
        let error = decode::<Batch, 1024>(&bytes).unwrap_err();
        assert_eq!(error.to_string(), "1 trailing bytes after the value");
    }

    #[test]
    fn decoding_validates_values() {
        let bytes = encode(&("../x", 3_u32));

        assert!(
            decode::<(highwater_common::sequence::SequenceName, RangeCount), 64>(&bytes).is_err()
        );
        assert!(
            decode::<(highwater_common::sequence::SequenceName, RangeCount), 64>(&encode(&(
                "x", 0_u32
            )))
            .is_err()
        );
        for (length, decodes) in [(0, false), (1, true), (256, true), (257, false)] {
            let parts = encode(&vec![("x", 1_u32); length]);
            assert_eq!(decode::<GrantParts, 4096>(&parts).is_ok(), decodes);
        }
    }
}
