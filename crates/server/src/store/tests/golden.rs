//! Golden tests that pin every stored format byte for byte.
//!
//! Do not update an expected value. Add a new format version, with a test that reads the old bytes.

use std::collections::BTreeMap;
use std::fs;

use highwater_common::sequence::{RangeCount, Settings};
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;

use super::fixture::*;
use crate::codec;
use crate::store::db::{MetaKey, WriteBatch, record};
use crate::store::disk::identity::{self, StoreState};
use crate::store::log::journal::JournalPosition;
use crate::store::log::superblock::{self, HardState, Owner};
use crate::store::snapshot::format::{self, State};
use crate::store::{FormationRecord, Identity};
use crate::table::testing::{at as at_entry, batch};
use crate::table::{
    BatchHash, BatchResult, Command, EntryId, FeatureLevel, KeyedReply, NodeInfo, Origin, Outcome,
    Refusal, RequestKey, Sequence, Session, SessionId, StoredReply, StoredResult, Table,
    TableHeader, TokenChange, TokenHash,
};
use crate::types::{
    ClusterId, Entry, Incarnation, Leadership, LogId, Member, Membership, NodeId, Payload,
    Proposal, SnapshotMeta, StoredMembership,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn assert_golden(bytes: &[u8], golden: &str) {
    let golden = golden.replace([' ', '\n'], "");
    assert_eq!(
        hex(bytes),
        golden,
        "the encoding differs from that of earlier versions"
    );
}

/// Builds an id by decoding it, because the id types have no constructor for a chosen value.
fn fixed<T: serde::de::DeserializeOwned>(number: u128) -> T {
    codec::decode::<T, 16>(&number.to_le_bytes()).unwrap()
}

fn at(term: u64, node: u64, index: u64) -> LogId {
    LogId::new(Leadership::new(term, NodeId::from(node)), index)
}

fn membership() -> Membership {
    let member = Member {
        api: "a:1".parse().unwrap(),
        peer: "p:2".parse().unwrap(),
        incarnation: fixed(9),
    };
    let nodes = BTreeMap::from([(NodeId::from(1), member)]);
    Membership::new(vec![[NodeId::from(1)].into()], nodes).unwrap()
}

const MEMBERSHIP: &str = "
    0100000000000000 0100000000000000 0100000000000000
    0100000000000000 0100000000000000
    0300000000000000 613a31 0300000000000000 703a32 09000000000000000000000000000000";

#[test]
fn record_format_is_stable() {
    let blank = Entry::new(at(1, 2, 0), Payload::Blank);
    let proposal = Proposal {
        elapsed_ms: 5,
        batches: vec![vec![0xaa, 0xbb].into()],
    };
    let proposal = Entry::new(at(1, 2, 3), Payload::Normal(proposal));
    let joined = Entry::new(at(1, 2, 4), Payload::Membership(membership()));

    for (entry, previous, golden) in [
        (
            blank,
            None,
            "01 0bcd7810 0100000000000000 0200000000000000 0000000000000000 00 00000000".to_owned(),
        ),
        (
            proposal,
            Some(at(1, 1, 2)),
            "01 bd21272e 0100000000000000 0200000000000000 0300000000000000
             01 0100000000000000 0100000000000000 0200000000000000
             01000000 05000000 0100000000000000 0200000000000000 aabb"
                .to_owned(),
        ),
        (
            joined,
            Some(at(1, 2, 3)),
            format!(
                "01 a12001f0 0100000000000000 0200000000000000 0400000000000000
                 01 0100000000000000 0200000000000000 0300000000000000
                 02000000 {MEMBERSHIP}"
            ),
        ),
    ] {
        let bytes = record::encode(&entry, previous).unwrap();

        assert_golden(&bytes, &golden);
        let read = record::decode(&bytes).unwrap();
        assert_eq!((read.entry, read.previous), (entry, previous));
    }
}

#[test]
fn journal_group_format_is_stable() {
    let mut changes = WriteBatch::default();
    changes.put_record(7, vec![0xaa, 0xbb].into());
    changes.put_meta(MetaKey::Vote, &3_u8);
    let hard_state = HardState {
        last: Some(at(5, 6, 7)),
        ..HardState::default()
    };

    let bytes = JournalPosition::first(8)
        .after(4096)
        .encode_group(&hard_state, &changes);

    let golden = "485767726f757001 9f8299e3 01000000 5d000000
        0800000000000000 0100000000000000
        00 01 0500000000000000 0600000000000000 0700000000000000 00 00
        0100000000000000 0700000000000000 0200000000000000 aabb
        0100000000000000 00 0600000000000000 01 511c93f1 03";
    let (used, rest) = bytes.split_at(golden.replace([' ', '\n'], "").len() / 2);
    assert_golden(used, golden);
    assert_eq!(bytes.len(), 4096);
    assert!(rest.iter().all(|byte| *byte == 0));
}

#[test]
fn slot_format_is_stable() {
    let owner = Owner {
        cluster: fixed(1),
        node: NodeId::from(2),
        incarnation: fixed(3),
    };
    let hard_state = HardState {
        vote: Some(vote(4)),
        last: Some(at(5, 6, 7)),
        purged: Some(at(1, 1, 2)),
        snapshot: Some(fixed_name()),
    };

    let bytes = superblock::slot(8, owner, &hard_state);

    let golden = "4857736c6f740002 b91050cf b600
        0800000000000000
        01000000000000000000000000000000 0200000000000000 03000000000000000000000000000000
        01 0400000000000000 0100000000000000 01
        01 0500000000000000 0600000000000000 0700000000000000
        01 0100000000000000 0100000000000000 0200000000000000
        01 01 0300000000000000 0400000000000000 0500000000000000 0600000000000000
        0707070707070707070707070707070707070707070707070707070707070707";
    let (used, rest) = bytes.split_at(golden.replace([' ', '\n'], "").len() / 2);
    assert_golden(used, golden);
    assert_eq!(bytes.len(), 4096);
    assert!(rest.iter().all(|byte| *byte == 0));
}

fn fixed_name() -> crate::store::snapshot::file::SnapshotName {
    let mut bytes = vec![1];
    for number in [3_u64, 4, 5, 6] {
        bytes.extend(number.to_le_bytes());
    }
    bytes.extend([7; 32]);
    codec::decode::<_, 128>(&bytes).unwrap()
}

#[test]
fn identity_format_is_stable() {
    let incarnation: Incarnation = fixed(9);
    let cluster: ClusterId = fixed(8);
    let member = Member {
        api: "a:1".parse().unwrap(),
        peer: "p:2".parse().unwrap(),
        incarnation,
    };
    let alone = Identity {
        incarnation,
        formation: None,
    };
    let adopted = Identity {
        incarnation,
        formation: Some(FormationRecord {
            cluster,
            node: NodeId::from(1),
            members: BTreeMap::from([(NodeId::from(1), member)]),
        }),
    };

    assert_golden(
        &identity::encode(&alone, StoreState::NeverCreated),
        "48576964656e7401 3b38264c 09000000000000000000000000000000 00 00",
    );
    assert_golden(
        &identity::encode(&adopted, StoreState::Created),
        "48576964656e7401 6d5814a5 09000000000000000000000000000000
         01 08000000000000000000000000000000 0100000000000000
         0100000000000000 0100000000000000
         0300000000000000 613a31 0300000000000000 703a32 09000000000000000000000000000000
         01",
    );
}

#[tokio::test]
async fn snapshot_format_is_stable() {
    let (_guard, mut store) = new_store();
    apply(&mut store, [grant(1, 0), grant(1, 1)]).await;
    let state = State {
        meta: SnapshotMeta {
            last_log_id: Some(at(1, 1, 1)),
            last_membership: StoredMembership::new(Some(at(1, 2, 0)), membership()),
        },
        table: store.tables.table(),
    };

    let mut bytes = Vec::new();
    let digest = format::write(&state, &mut bytes).unwrap();

    let golden = format!(
        "4857736e61700004 bc000000 01000000
         01 0100000000000000 0100000000000000 0100000000000000
         01 0100000000000000 0200000000000000 0000000000000000
         {MEMBERSHIP}
         0100000000000000 0200000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000 0000000000000000
         48000000
         0100000000000000
         0100000000000000 73
         0100000000000000 0100000000000000 ffffffffffff1f00 0000000000000000 40420f00
         01 0300000000000000 01 0100000000000000 00"
    );
    assert_golden(&bytes, &golden);
    assert_eq!(digest.checksum, *blake3::hash(&bytes).as_bytes());
    assert_eq!(format::read(&bytes[..]).unwrap(), (state, digest));
}

/// Asserts that a snapshot of `table` has the golden bytes and round-trips.
fn assert_snapshot_golden(table: Table, golden: &str) {
    let state = State {
        meta: SnapshotMeta::default(),
        table,
    };

    let mut bytes = Vec::new();
    format::write(&state, &mut bytes).unwrap();

    assert_golden(&bytes, golden);
    let (read, _) = format::read(&bytes[..]).unwrap();
    assert_eq!(read, state);
    assert_eq!(read.table.state_hash(), state.table.state_hash());
}

#[test]
fn snapshot_retired_sequence_format_is_stable() {
    let name: highwater_common::sequence::SequenceName = "ab".parse().unwrap();
    let sequence = Sequence {
        settings: Settings::new(0, 2, u64::MAX, RangeCount::constant(7)).unwrap(),
        high: Some(4),
        last_grant_index: None,
        retired: true,
        time: None,
    };
    let mut table = Table::with_header(TableHeader {
        epoch: 3,
        state_time_ms: 9,
        ..TableHeader::default()
    });
    table.restore(name, sequence);
    assert_snapshot_golden(
        table,
        "4857736e61700004
         4e000000 01000000
         00 00 0000000000000000 0000000000000000
         0300000000000000 0900000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000 0000000000000000
         41000000
         0100000000000000
         0200000000000000 6162
         0000000000000000 0200000000000000 ffffffffffffffff 0000000000000000 07000000
         01 0400000000000000 00 01",
    );
}

#[test]
fn snapshot_time_based_sequence_format_is_stable() {
    let sequence = Sequence {
        settings: Settings::new(0, 2, u64::MAX, RangeCount::constant(7)).unwrap(),
        high: Some(4),
        last_grant_index: None,
        retired: false,
        time: Some(highwater_common::sequence::TimeLayout::new(5, 18).unwrap()),
    };
    let mut table = Table::with_header(TableHeader {
        epoch: 3,
        state_time_ms: 9,
        ..TableHeader::default()
    });
    table.restore("ab".parse().unwrap(), sequence);
    assert_snapshot_golden(
        table,
        "4857736e61700004
         4e000000 01000000
         00 00 0000000000000000 0000000000000000
         0300000000000000 0900000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000 0000000000000000
         4a000000
         0100000000000000
         0200000000000000 6162
         0000000000000000 0200000000000000 ffffffffffffffff 0000000000000000 07000000
         01 0400000000000000 00 02 0500000000000000 12",
    );
}

#[test]
fn snapshot_session_format_is_stable() {
    let answered = BatchResult {
        entry: EntryId { term: 4, index: 5 },
        outcomes: vec![Outcome::Refused(Refusal::UnknownSequence)],
    };
    let hash = BatchHash([6; 16]);
    let session = Session {
        origin: Origin { node: 1, nonce: 2 },
        ack: 3,
        results: [(
            7_u64,
            StoredResult {
                hash,
                result: answered,
            },
        )]
        .into_iter()
        .collect(),
    };
    let mut table = Table::default();
    table.restore_session(SessionId::opened_at(8), session);
    assert_snapshot_golden(
        table,
        "4857736e61700004
         4e000000 01000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0000000000000000 0100000000000000 0000000000000000
         30000000
         0800000000000000 0100000000000000 02000000000000000000000000000000 0300000000000000
         0100000000000000
         38000000
         0700000000000000 06060606060606060606060606060606 0400000000000000 0500000000000000
         0100000000000000 03000000 00000000",
    );
}

#[test]
fn snapshot_idempotency_key_format_is_stable() {
    let stored_reply = |order, answer| StoredReply {
        key: RequestKey {
            id: order,
            request: 2,
        },
        order: 3 + u64::try_from(order).unwrap(),
        at_ms: 4,
        entry: EntryId { term: 5, index: 6 },
        reply: answer,
    };
    let mut table = Table::default();
    table.restore_key(stored_reply(0, KeyedReply::Granted(Vec::new())));
    table.restore_key(stored_reply(
        1,
        KeyedReply::Advanced {
            previous: None,
            high: Some(7),
            id_form: highwater_common::sequence::IdForm::Number,
        },
    ));
    assert_snapshot_golden(
        table,
        "4857736e61700004
         4e000000 01000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0000000000000000 0000000000000000 0200000000000000
         a6000000
         0200000000000000
         00000000000000000000000000000000 02000000000000000000000000000000 0300000000000000
         0400000000000000 0500000000000000 0600000000000000 00000000 0000000000000000
         01000000000000000000000000000000 02000000000000000000000000000000 0400000000000000
         0400000000000000 0500000000000000 0600000000000000 01000000
         00 01 0700000000000000 00000000",
    );
}

#[test]
fn snapshot_node_format_is_stable() {
    let node_info = |incarnation, api: &str| NodeInfo {
        incarnation,
        api: api.to_owned(),
        peer: "p".to_owned(),
    };
    let mut table = Table::default();
    table.set_members([(1, node_info(5, "a"))].into());
    let node = node_info(6, "bc");
    table.apply(at_entry(1), &[batch(vec![Command::Admit { node }])]);
    assert_snapshot_golden(
        table,
        "4857736e61700004
         a5000000 01000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0300000000000000 0200000000000000
         0100000000000000 05000000000000000000000000000000
         0100000000000000 61 0100000000000000 70 01
         0200000000000000 06000000000000000000000000000000
         0200000000000000 6263 0100000000000000 70 00
         0000000000000000 0000000000000000 0000000000000000",
    );
}

#[test]
fn snapshot_feature_level_format_is_stable() {
    let mut table = Table::default();
    let to = FeatureLevel::IMPORTS;
    table.apply(at_entry(1), &[batch(vec![Command::RaiseLevel { to }])]);
    assert_snapshot_golden(
        table,
        "4857736e61700004
         4e000000 02000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0000000000000000 0000000000000000 0000000000000000",
    );
}

#[test]
fn snapshot_window_format_is_stable() {
    let mut table = Table::default();
    let sequence: highwater_common::sequence::SequenceName = "ab".parse().unwrap();
    let settings = Settings::new(0, 2, 9, RangeCount::constant(7)).unwrap();
    let settings = settings.with_cache(3);
    let to = FeatureLevel::CACHES;
    let commands = vec![
        Command::RaiseLevel { to },
        Command::Create {
            sequence: sequence.clone(),
            settings,
        },
        Command::Reserve {
            sequence,
            count: RangeCount::ONE,
        },
    ];
    table.apply(at_entry(5), &[batch(commands)]);
    assert_snapshot_golden(
        table,
        "4857736e61700004
         4e000000 02000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000 0000000000000000
         49000000 0100000000000000
         0200000000000000 6162
         0000000000000000 0200000000000000 0900000000000000 0300000000000000 07000000
         01 0400000000000000 01 0500000000000000 00
         22000000 0100000000000000
         0200000000000000 6162 0500000000000000 0000000000000000",
    );
}

#[test]
fn snapshot_token_format_is_stable() {
    let name: highwater_common::sequence::TokenName = "w".parse().unwrap();
    let scopes = ["read", "lease:a*"].map(|scope| scope.parse().unwrap());
    let commands = vec![
        Command::Token(TokenChange::Create {
            name: name.clone(),
            hash: TokenHash([1; 32]),
            scopes: Vec::from(scopes).try_into().unwrap(),
            limits: highwater_common::sequence::TokenLimits {
                lease_max: 9.try_into().ok(),
                ..Default::default()
            },
            now_ms: 5,
            expires_ms: None,
        }),
        Command::Token(TokenChange::Rotate {
            name,
            hash: TokenHash([2; 32]),
            now_ms: 8,
            expires_ms: Some(7),
            former_until_ms: 6,
        }),
    ];
    let mut table = Table::default();
    table.apply(at_entry(5), &[batch(commands)]);
    assert_snapshot_golden(
        table,
        "4857736e61700005
         5e000000 01000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0000000000000000 0000000000000000 0000000000000000
         0200000000000000 0100000000000000
         b9000000 0100000000000000
         0100000000000000 77
         0200000000000000 0400000000000000 72656164 0800000000000000 6c656173653a612a
         00 00 01 09000000 00
         0500000000000000 00
         0200000000000000 0202020202020202020202020202020202020202020202020202020202020202
         0800000000000000 01 0700000000000000
         01
         0100000000000000 0101010101010101010101010101010101010101010101010101010101010101
         0500000000000000 01 0600000000000000",
    );
}

#[test]
fn snapshot_restore_step_and_name_share_format_is_stable() {
    use crate::table::{NameShare, RestoreStep, Skip};
    let mut table = Table::default();
    let step = |skip, floor| RestoreStep { skip, floor };
    table.push_restore_step(None, step(Skip::Percent, None));
    let name = "ab".parse().unwrap();
    table.push_restore_step(Some(&name), step(Skip::Distance(5), Some(6)));
    let share = NameShare {
        created: 7,
        limit: 8,
    };
    table.set_name_share(&"w".parse().unwrap(), Some(share));
    assert_snapshot_golden(
        table,
        "4857736e61700006
         5e000000 03000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0000000000000000 0000000000000000 0000000000000000
         0000000000000000 0000000000000000
         2e000000 0200000000000000
         00 01000000 00
         01 0200000000000000 6162 00000000 0500000000000000 01 0600000000000000
         08000000 0000000000000000
         21000000 0100000000000000
         0100000000000000 77 0700000000000000 0800000000000000
         08000000 0000000000000000",
    );
}

#[test]
fn snapshot_has_version_7_only_with_a_purged_range() {
    let mut table = Table::with_header(TableHeader {
        level: FeatureLevel::PURGES,
        ..TableHeader::default()
    });
    let common = "5e000000 04000000
         00 00 0000000000000000 0000000000000000
         0100000000000000 0000000000000000
         0100000000000000 0000000000000000
         0000000000000000 0000000000000000 0000000000000000
         0000000000000000 0000000000000000
         08000000 0000000000000000
         08000000 0000000000000000";
    assert_snapshot_golden(table.clone(), &format!("4857736e61700006 {common}"));

    table.forbid("a".parse().unwrap(), "b".parse().unwrap());

    let ranges = "1a000000 0100000000000000 0100000000000000 61 0100000000000000 62
         08000000 0000000000000000";
    assert_snapshot_golden(table, &format!("4857736e61700007 {common} {ranges}"));
}

#[tokio::test]
async fn log_metadata_format_is_stable() {
    let (guard, mut store) = new_store();
    use openraft::storage::RaftLogStorage;
    store.log.save_vote(&vote(4)).await.unwrap();
    store.log.purge(at(1, 1, 2)).await.unwrap();
    wait_for_writer(&mut store).await;
    let database = &store.log.shared().database;

    assert_golden(
        &database.raw_meta(MetaKey::Vote).unwrap(),
        "01 c99d66ba 0400000000000000 0100000000000000 01",
    );
    assert_golden(
        &database.raw_meta(MetaKey::Purged).unwrap(),
        "01 2341bee9 0100000000000000 0100000000000000 0200000000000000",
    );
    let files: Vec<_> = fs::read_dir(guard.path().join("sled/blobs"))
        .unwrap()
        .collect();
    assert!(files.is_empty());
}
