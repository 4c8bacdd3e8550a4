//! Golden encodings of every peer protocol message. A change here requires a new protocol version,
//! not just new expected bytes.

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
use highwater_common::sequence::{IdForm, Range, RangeCount, SequenceName, Settings};
use openraft::entry::RaftEntry;
use openraft::raft::TransferLeaderError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::codec;
use crate::consensus::peer::append::{Append, AppendReply};
use crate::consensus::peer::messages::{
    CachedLease, CachedReplies, CachedReply, Call, Connectivity, DurablePosition, ForwardReply,
    Hello, HelloReply, LeaderReport, LeaderTransferRefusal, LeaderTransferReply, LevelRefusal,
    LevelReply, MemberReply, MemberView, PROTOCOL_VERSION, PeerHello, PeerIdentity, PeerRefusal,
    PositionsReply, Probe, ProbeReply, Purpose, Reply, ValueUse,
};
use crate::consensus::peer::pings::PauseMessage;
use crate::consensus::peer::snapshot_transfer::{SnapshotHeader, SnapshotReply};
use crate::consensus::{ClusterView, MemberChange, MemberChangeOutcome, MemberRefusal};
use crate::table::{
    Batch, BatchHash, BatchResult, Changes, Command, EntryId, FeatureLevel, Grant, GrantPart,
    ImportOutcome, KeyedReply, Origin, Outcome, Refusal as TableRefusal, Reservation, SessionId,
    Table, TokenChange, TokenId, testing,
};
use crate::telemetry::metrics::RequestRates;
use crate::telemetry::warnings::Warning;
use crate::types::{Entry, Leadership, Membership, Payload, Proposal, StoredMembership};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Asserts that the message encodes to the hex string `bytes` and decodes back. Whitespace in
/// `bytes` is ignored.
#[track_caller]
fn assert_encoding<T: Serialize + DeserializeOwned + PartialEq + Debug>(message: &T, bytes: &str) {
    let encoded = codec::encode(message);

    assert_eq!(hex(&encoded), bytes.replace([' ', '\n'], ""), "{message:?}");
    assert_eq!(codec::decode::<T, 4096>(&encoded).unwrap(), *message);
}

fn two_members() -> Membership {
    let members = [1, 2].map(|n| {
        let address = SocketAddr::from(([10, 0, 0, 1], 72));
        (id(n), member(n, address))
    });
    let members = BTreeMap::from(members);
    let voters = vec![BTreeSet::from([id(1), id(2)])];
    Membership::new(voters, members).unwrap()
}

#[test]
fn protocol_version_is_11() {
    assert_eq!(PROTOCOL_VERSION, 11);
}

#[test]
fn handshake_encoding_is_stable() {
    let peer = |node| PeerIdentity {
        node: id(node),
        incarnation: incarnation(node),
    };
    let hello = |purpose| {
        Hello::Peer(PeerHello {
            purpose,
            cluster: cluster_id(),
            from: peer(1),
            to: peer(2),
            boot_info: BootInfo {
                process: 0xb1,
                position: DurablePosition::new(Some(vote(3, 2)), Some(log_id(2, 1, 90))),
            },
        })
    };
    assert_encoding(
        &hello(Purpose::Calls),
        "\
        00000000 00000000c1000000 0000000000000000 0000000001000000 00000000a1000000 \
        0000000000000000 0000000002000000 00000000a2000000 0000000000000000 00000000b1000000 \
        0000000001030000 0000000000020000 0000000000010200 0000000000000100 000000000000\
        5a000000 00000000",
    );
    assert_encoding(
        &hello(Purpose::Append),
        "\
        00000000 01000000c1000000 0000000000000000 0000000001000000 00000000a1000000 \
        0000000000000000 0000000002000000 00000000a2000000 0000000000000000 00000000b1000000 \
        0000000001030000 0000000000020000 0000000000010200 0000000000000100 000000000000\
        5a000000 00000000",
    );
    assert_encoding(
        &hello(Purpose::Snapshot),
        "\
        00000000 02000000c1000000 0000000000000000 0000000001000000 00000000a1000000 \
        0000000000000000 0000000002000000 00000000a2000000 0000000000000000 00000000b1000000 \
        0000000001030000 0000000000020000 0000000000010200 0000000000000100 000000000000\
        5a000000 00000000",
    );
    assert_encoding(
        &HelloReply::Accepted(BootInfo::default()),
        "00000000 0000000000000000 0000",
    );
}

#[test]
fn comparison_encoding_is_stable() {
    use crate::consensus::peer::messages::{
        CommitPoint, Comparison, HistoryConflict, NodeHistory, Verdict,
    };
    let last = Some(log_id(2, 1, 90).into());
    let commit_point = CommitPoint {
        last,
        digest: Some([7; 32]),
        membership_index: Some(4),
    };
    let sides = [(id(1), last), (id(2), None)].map(|(node, last)| NodeHistory { node, last });
    let comparison = Comparison {
        boot_info: BootInfo::default(),
        commit_point,
        verdict: Verdict::Conflict(HistoryConflict::Members(sides)),
    };
    assert_encoding(
        &HelloReply::Compared(comparison),
        "\
        03000000 0000000000000000 0000 01 0200000000000000 0100000000000000 5a00000000000000 \
        01 0707070707070707 0707070707070707 0707070707070707 0707070707070707 01 0400000000000000 \
        02000000 00000000 0100000000000000 01 0200000000000000 0100000000000000 5a00000000000000 \
        0200000000000000 00",
    );
    assert_encoding(&Verdict::Outgrown, "01000000");
}

#[test]
fn probe_encoding_is_stable() {
    let probe = Probe {
        from: id(1),
        to: id(2),
        incarnation: incarnation(1),
        file_hash: [7; 32],
    };
    assert_encoding(
        &Hello::Probe(probe),
        "\
        01000000 0100000000000000 0200000000000000 a100000000000000 0000000000000000 \
        0707070707070707 0707070707070707 0707070707070707 0707070707070707",
    );
    let record = FormationRecord {
        cluster: cluster_id(),
        node: id(2),
        members: BTreeMap::from([(id(1), member(1, SocketAddr::from(([10, 0, 0, 1], 72))))]),
    };
    let reply = ProbeReply {
        node: id(2),
        incarnation: incarnation(2),
        file_hash: [7; 32],
        record: Some(record),
    };
    assert_encoding(
        &HelloReply::Probed(reply),
        "\
        02000000 0200000000000000 a200000000000000 0000000000000000 0707070707070707 \
        0707070707070707 0707070707070707 0707070707070707 01c1000000000000 0000000000000000 \
        0002000000000000 0001000000000000 0001000000000000 000b000000000000 0031302e302e302e \
        313a37320b000000 0000000031302e30 2e302e313a3732a1 0000000000000000 00000000000000",
    );
}

#[test]
fn refusal_encoding_is_stable() {
    let refused = |refusal, bytes| assert_encoding(&HelloReply::Refused(refusal), bytes);
    refused(
        PeerRefusal::OtherVersion {
            remote: 1,
            local: 2,
        },
        "01000000 0000000001000200",
    );
    refused(PeerRefusal::NotFormed, "01000000 01000000");
    refused(PeerRefusal::Starting, "01000000 02000000");
    refused(
        PeerRefusal::OtherCluster {
            remote: fixed(0xc1),
            local: fixed(0xc2),
        },
        "01000000 03000000c1000000 0000000000000000 00000000c2000000 0000000000000000 00000000",
    );
    refused(
        PeerRefusal::OtherNode {
            remote: id(1),
            requested: id(2),
        },
        "01000000 0400000001000000 0000000002000000 00000000",
    );
    refused(
        PeerRefusal::SameNode { node: id(1) },
        "01000000 0500000001000000 00000000",
    );
    refused(
        PeerRefusal::OtherIncarnation {
            node: id(1),
            known: fixed(0xa1),
            given: fixed(0xb1),
        },
        "\
        01000000 0600000001000000 00000000a1000000 0000000000000000 00000000b1000000 \
        0000000000000000 00000000",
    );
    let promised = DurablePosition::new(Some(vote(3, 2)), None);
    refused(
        PeerRefusal::RolledBack {
            node: id(1),
            promised,
        },
        "01000000 0800000001000000 0000000001030000 0000000000020000 000000000000",
    );
    refused(PeerRefusal::TooManyConnections, "01000000 07000000");
    refused(
        PeerRefusal::Removed { node: id(4) },
        "01000000 09000000 0400000000000000",
    );
    refused(
        PeerRefusal::DuplicateProcess {
            node: id(1),
            running: SocketAddr::from(([127, 0, 0, 1], 0x0102)),
            given: SocketAddr::from(([127, 0, 0, 2], 0x0304)),
        },
        "01000000 0a00000001000000 00000000000000007f000001 0201 000000007f000002 0403",
    );
}

#[test]
fn call_encoding_is_stable() {
    let request = VoteRequest {
        vote: vote(4, 1),
        last_log_id: Some(log_id(3, 2, 8)),
        leadership_transfer_from: Some(vote(4, 1)),
    };
    assert_encoding(
        &Call::Vote(request.clone().into()),
        "\
        00000000 0400000000000000 0100000000000000 0001030000000000 0000020000000000 \
        0000080000000000 000001",
    );
    assert_encoding(
        &Call::PreVote(request.into()),
        "\
        01000000 0400000000000000 0100000000000000 0001030000000000 0000020000000000 \
        0000080000000000 000001",
    );
    let transfer = TransferLeaderRequest::new(vote(4, 1), id(2), None);
    assert_encoding(
        &Call::TransferLeader(transfer.into()),
        "02000000 0400000000000000 0100000000000000 0002000000000000 0000",
    );
    let batch = Bytes::from_static(b"abc");
    let span = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse();
    let span = span.unwrap();
    assert_encoding(
        &Call::Forward {
            batch,
            left_ms: 500,
            traced: vec![span],
        },
        "03000000 0300000000000000 616263f4010000 \
         0100000000000000 36470e0e9d92cea3a64db377352ff94b b702a90baa67f000",
    );
    assert_encoding(&Call::ReadIndex { left_ms: 500 }, "04000000 f4010000");
    assert_encoding(&Call::Status, "05000000");
}

#[test]
fn reply_encoding_is_stable() {
    let response = VoteResponse::new(vote(4, 1), None, true);
    assert_encoding(
        &Reply::Vote(response.clone().into()),
        "00000000 0400000000000000 0100000000000000 000001",
    );
    assert_encoding(
        &Reply::PreVote(response.into()),
        "01000000 0400000000000000 0100000000000000 000001",
    );
    let transfer = |response: TransferLeaderResponse<TypeConfig>, bytes| {
        assert_encoding(&Reply::TransferLeader(response.into()), bytes);
    };
    transfer(Ok(()), "02000000 00000000");
    transfer(
        Err(TransferLeaderError::VoteChanged {
            expected: vote(1, 1),
            actual: vote(2, 3),
        }),
        "\
        02000000 0100000001000000 0000000001000000 0000000000020000 0000000000030000 \
        000000000000",
    );
    transfer(
        Err(TransferLeaderError::LogNotFlushed {
            expected: Some(log_id(1, 1, 8)),
            actual: None,
        }),
        "02000000 0200000001010000 0000000000010000 0000000000080000 000000000000",
    );
    let read = LogIdFormat::from(log_id(1, 2, 3));
    assert_encoding(
        &Reply::ReadIndex(ReadIndexReply::Confirmed { read }),
        "04000000 0000000001000000 0000000002000000 0000000003000000 00000000",
    );
    assert_encoding(
        &Reply::ReadIndex(ReadIndexReply::NotLeader { leader: None }),
        "04000000 0100000000",
    );
    assert_encoding(
        &Reply::ReadIndex(ReadIndexReply::Unconfirmed),
        "04000000 02000000",
    );
    let reason = "no".to_owned();
    assert_encoding(&Reply::Failed { reason }, "07000000 0200000000000000 6e6f");
}

#[test]
fn node_status_encoding_is_stable() {
    let read = LogIdFormat::from(log_id(1, 2, 3));
    let status = NodeStatus {
        version: "1.2.3".to_owned(),
        applied: Some(read),
        last_log_index: None,
        state_hash: fixed(12),
        checkpoints: vec![(64, fixed(13))],
        disk: DiskState::Stuck,
        log: LogStatus {
            entries: 1,
            bytes: 2,
            appended_bytes: 3,
            snapshot_index: Some(4),
        },
        level_max: FeatureLevel::from_number(5).unwrap(),
        insecure: true,
        load: Load {
            uptime_seconds: 1,
            grants_per_second: 2,
            ids_per_second: 3,
            refusals_per_second: 4,
            p50_us: Some(5),
            p99_us: None,
            sync_us: Some(6),
        },
    };
    assert_encoding(
        &Reply::Status(status),
        "\
        05000000 0500000000000000 312e322e33010100 0000000000000200 0000000000000300 \
        000000000000000c 0000000000000000 00000000000000 0100000000000000 \
        4000000000000000 0d00000000000000 0000000000000000 02000000 \
        0100000000000000 0200000000000000 0300000000000000 010400000000000000 05000000 01 \
        0100000000000000 0200000000000000 0300000000000000 0400000000000000 \
        01 0500000000000000 00 01 0600000000000000",
    );
}

#[test]
fn leader_transfer_encoding_is_stable() {
    assert_encoding(&Call::RequestLeaderTransfer { to: None }, "07000000 00");
    let to = Some(id(3));
    assert_encoding(
        &Call::RequestLeaderTransfer { to },
        "07000000 01 0300000000000000",
    );
    let reason = || "r".to_owned();
    for (reply, bytes) in [
        (
            LeaderTransferReply::Done(id(3)),
            "08000000 00000000 0300000000000000",
        ),
        (LeaderTransferReply::NotLeader, "08000000 01000000"),
        (
            LeaderTransferReply::Refused(LeaderTransferRefusal::NotVoter { to: id(9) }),
            "08000000 02000000 00000000 0900000000000000",
        ),
        (
            LeaderTransferReply::Refused(LeaderTransferRefusal::NoEligibleVoter {
                reason: reason(),
            }),
            "08000000 02000000 01000000 0100000000000000 72",
        ),
        (
            LeaderTransferReply::Unknown { reason: reason() },
            "08000000 03000000 0100000000000000 72",
        ),
    ] {
        assert_encoding(&Reply::RequestLeaderTransfer(reply), bytes);
    }
}

#[test]
fn member_change_encoding_is_stable() {
    let call = |change| Call::ChangeMember { change, left_ms: 5 };
    let member = two_members().get_node(&id(1)).unwrap().clone();
    let node = id(4);
    let announce = Call::Announce {
        node,
        member: member.clone(),
        left_ms: 5,
    };
    let bytes = "09000000 0400000000000000 0b00000000000000 31302e302e302e313a3732 \
                 0b00000000000000 31302e302e302e313a3732 a1000000000000000000000000000000 05000000";
    assert_encoding(&announce, bytes);
    assert_encoding(&Reply::Announce { done: true }, "0a000000 01");
    for (change, bytes) in [
        (MemberChange::Promote { node }, "00000000 0400000000000000"),
        (
            MemberChange::AutoPromote { node },
            "05000000 0400000000000000",
        ),
        (MemberChange::Demote { node }, "01000000 0400000000000000"),
        (MemberChange::Remove { node }, "02000000 0400000000000000"),
        (
            MemberChange::Replace {
                old: id(3),
                new: node,
            },
            "03000000 0300000000000000 0400000000000000",
        ),
        (
            MemberChange::Move { node, member },
            "04000000 0400000000000000 0b00000000000000 31302e302e302e313a3732 \
             0b00000000000000 31302e302e302e313a3732 a1000000000000000000000000000000",
        ),
    ] {
        assert_encoding(&call(change), &format!("08000000 {bytes} 05000000"));
    }
}

#[test]
fn member_change_reply_encoding_is_stable() {
    let node = id(4);
    let refused = MemberReply::Refused;
    for (reply, bytes) in [
        (
            MemberReply::Done(MemberChangeOutcome::Unchanged),
            "00000000 00000000",
        ),
        (
            MemberReply::Done(MemberChangeOutcome::Changed),
            "00000000 01000000",
        ),
        (MemberReply::NotLeader, "01000000"),
        (
            refused(MemberRefusal::NotMember { node }),
            "02000000 00000000 0400000000000000",
        ),
        (
            refused(MemberRefusal::HasLeft { node }),
            "02000000 01000000 0400000000000000",
        ),
        (
            refused(MemberRefusal::OtherIncarnation { node }),
            "02000000 02000000 0400000000000000",
        ),
        (
            refused(MemberRefusal::NotCaughtUp { node, lag: Some(9) }),
            "02000000 03000000 0400000000000000 01 0900000000000000",
        ),
        (
            refused(MemberRefusal::LosesQuorum {
                voters: vec![id(1)],
                answering: 2,
                needed: 3,
                silent: vec![id(4)],
            }),
            "02000000 04000000 0100000000000000 0100000000000000 0200000000000000 \
             0300000000000000 0100000000000000 0400000000000000",
        ),
        (
            refused(MemberRefusal::LeaderTransferFailed {
                node,
                reason: "r".to_owned(),
            }),
            "02000000 05000000 0400000000000000 0100000000000000 72",
        ),
        (refused(MemberRefusal::Busy), "02000000 06000000"),
        (
            refused(MemberRefusal::VoterUnavailable { voter: node }),
            "02000000 07000000 0400000000000000",
        ),
        (
            MemberReply::Unknown {
                reason: "r".to_owned(),
            },
            "03000000 0100000000000000 72",
        ),
        (MemberReply::Started, "04000000"),
    ] {
        assert_encoding(&Reply::ChangeMember(reply), &format!("09000000 {bytes}"));
    }
}

#[test]
fn level_check_encoding_is_stable() {
    let level = FeatureLevel::from_number(2).unwrap();
    let call = Call::CheckLevel { level, left_ms: 5 };
    assert_encoding(&call, "0a000000 02000000 05000000");
    let lacking = [(id(2), Some(FeatureLevel::FIRST)), (id(3), None)].into();
    for (reply, bytes) in [
        (LevelReply::Done(()), "00000000"),
        (LevelReply::NotLeader, "01000000"),
        (
            LevelReply::Refused(LevelRefusal { level, lacking }),
            "02000000 02000000 0200000000000000 0200000000000000 01 01000000 0300000000000000 00",
        ),
    ] {
        assert_encoding(&Reply::CheckLevel(reply), &format!("0b000000 {bytes}"));
    }
}

#[test]
fn cached_lease_encoding_is_stable() {
    let leases = [ValueUse::Response, ValueUse::Command].map(|value_use| CachedLease {
        part: GrantPart {
            sequence: "ab".parse().unwrap(),
            count: RangeCount::constant(3),
        },
        value_use,
        token: None,
    });
    assert_encoding(
        &Call::LeaseCached {
            leases: leases.into(),
            left_ms: 5,
        },
        "0b000000 0200000000000000 0200000000000000 6162 03000000 00000000 00 \
         0200000000000000 6162 03000000 01000000 00 05000000",
    );
    let range = Range::from_bounds(4, 6, 1.try_into().unwrap()).unwrap();
    let id_form = IdForm::Number;
    let entry = EntryId { term: 1, index: 2 };
    let per_lease = vec![
        CachedReply::Granted(Grant { range, id_form }, entry),
        CachedReply::NotCached,
        CachedReply::Refused(TableRefusal::WindowClosed),
        CachedReply::NotTaken,
        CachedReply::DiskFull,
        CachedReply::Unconfirmed,
    ];
    assert_encoding(
        &Reply::LeaseCached(CachedReplies {
            per_lease,
            leadership_to_confirm: Some(Leadership::new(3, 4.into()).into()),
        }),
        "0c000000 0600000000000000 \
         00000000 0400000000000000 0600000000000000 0100000000000000 00000000 0100000000000000 0200000000000000 \
         01000000 02000000 0e000000 03000000 04000000 05000000 \
         01 0300000000000000 0400000000000000",
    );
    let max_lease = RangeCount::constant(7);
    let reserved = Reservation {
        range,
        id_form,
        max_lease,
    };
    assert_encoding(
        &Outcome::Reserved(reserved),
        "0d000000 0400000000000000 0600000000000000 0100000000000000 00000000 07000000",
    );
}

#[test]
fn leadership_query_encoding_is_stable() {
    assert_encoding(&Call::LatestLeadership, "0c000000");
    let reply = Reply::LatestLeadership(Leadership::new(3, 4.into()).into());
    assert_encoding(&reply, "0d000000 0300000000000000 0400000000000000");
}

#[test]
fn leader_priority_encoding_is_stable() {
    assert_encoding(&Call::LeaderPriority, "0d000000");
    assert_encoding(&Reply::LeaderPriority(7), "0e000000 07000000");
}

#[test]
fn sentinel_query_encoding_is_stable() {
    assert_encoding(&Call::Sentinel, "0e000000");
    assert_encoding(&Reply::Sentinel(None), "0f000000 00");
    let reply = Reply::Sentinel(Some(crate::types::SentinelAddresses {
        redis: "a:1".parse().unwrap(),
        sentinel: "a:2".parse().unwrap(),
    }));
    let expected = "0f000000 01 0300000000000000 613a31 0300000000000000 613a32";
    assert_encoding(&reply, expected);
}

#[test]
fn clock_query_encoding_is_stable() {
    assert_encoding(&Call::Clock, "0f000000");
    assert_encoding(&Reply::Clock { unix_ms: 7 }, "10000000 0700000000000000");
}

#[test]
fn positions_query_encoding_is_stable() {
    let call = Call::Positions {
        sequences: vec!["p".parse().unwrap()],
        left_ms: 5,
    };
    assert_encoding(
        &call,
        "10000000 0100000000000000 0100000000000000 70 05000000",
    );
    assert_encoding(
        &Reply::Positions(PositionsReply::Known(vec![Some(7), None])),
        "11000000 00000000 0200000000000000 01 0700000000000000 00",
    );
    assert_encoding(
        &Reply::Positions(PositionsReply::Unconfirmed),
        "11000000 01000000",
    );
    assert_encoding(
        &Reply::Positions(PositionsReply::DiskFull),
        "11000000 02000000",
    );
}

#[test]
fn connectivity_encoding_is_stable() {
    assert_encoding(&Call::Connectivity, "11000000");
    let connectivity = Connectivity {
        is_connected_to_quorum: true,
        unreachable: [id(3)].into(),
    };
    assert_encoding(
        &Reply::Connectivity(connectivity),
        "12000000 01 0100000000000000 0300000000000000",
    );
}

#[test]
fn pause_encoding_is_stable() {
    assert_encoding(&PauseMessage::Accepted, "00000000");
    assert_encoding(&PauseMessage::Request { millis: 5 }, "01000000 0500");
}

#[test]
fn warnings_encoding_is_stable() {
    assert_encoding(&Call::Warnings, "12000000");
    let warning = Warning {
        source: "a".to_owned(),
        message: "b".to_owned(),
    };
    assert_encoding(
        &Reply::Warnings(vec![warning]),
        "13000000 0100000000000000 0100000000000000 61 0100000000000000 62",
    );
}

#[test]
fn leader_report_encoding_is_stable() {
    assert_encoding(&Call::LeaderReport, "13000000");
    let report = LeaderReport {
        stalled: [id(3)].into(),
        lagging: [id(4)].into(),
        is_commit_stalled: true,
        failed_connections: [(id(2), [id(1)].into())].into(),
    };
    assert_encoding(
        &Reply::LeaderReport(report),
        "\
        14000000 0100000000000000 0300000000000000 0100000000000000 0400000000000000 01 \
        0100000000000000 0200000000000000 0100000000000000 0100000000000000",
    );
}

#[test]
fn has_given_way_encoding_is_stable() {
    assert_encoding(&Call::HasGivenWay, "14000000");
    assert_encoding(&Reply::HasGivenWay(true), "15000000 01");
}

#[test]
fn rates_encoding_is_stable() {
    let rates = RequestRates::estimate(Load {
        grants_per_second: 1,
        ids_per_second: 2,
        refusals_per_second: 3,
        ..Load::default()
    });
    let rates = RequestRates {
        lease_errors: RequestRates::default().lease_errors,
        ..rates
    };
    assert_encoding(&Call::Rates, "15000000");
    assert_encoding(
        &Reply::Rates(rates),
        "16000000 e803000000000000 d007000000000000 b80b000000000000 0000000000000000",
    );
}

#[test]
fn election_age_encoding_is_stable() {
    assert_encoding(&Call::ElectionAge { term: 7 }, "16000000 0700000000000000");
    assert_encoding(
        &Reply::ElectionAge { age_ms: Some(5) },
        "17000000 01 0500000000000000",
    );
}

#[test]
fn cluster_status_encoding_is_stable() {
    assert_encoding(&Call::Cluster { left_ms: 5 }, "06000000 05000000");
    let member = MemberView {
        member: Member::default(),
        votes: true,
        reachable: Some(true),
        matched: Some(3),
        leader_last: Some(4),
        status: None,
    };
    let view = ClusterView {
        leader: Some(id(1)),
        term: 2,
        members: BTreeMap::from([(id(1), member)]),
        report: LeaderReport::default(),
    };
    assert_encoding(
        &Reply::Cluster(view),
        "\
        06000000 0101000000000000 0002000000000000 0001000000000000 0001000000000000 \
        0009000000000000 00302e302e302e30 3a30090000000000 0000302e302e302e 303a300000000000 \
        0000000000000000 0000000101010103 0000000000000001 0400000000000000 00",
    );
}

#[test]
fn forward_reply_encoding_is_stable() {
    let forward = |reply, bytes| assert_encoding(&Reply::Forward(reply), bytes);
    forward(
        ForwardReply::Applied(BatchResult {
            entry: EntryId { term: 1, index: 3 },
            outcomes: vec![Outcome::Refused(TableRefusal::UnknownSequence)],
        }),
        "\
        03000000 0000000001000000 0000000003000000 0000000001000000 0000000003000000 \
        00000000",
    );
    let leader = Some(id(3));
    forward(
        ForwardReply::NotLeader { leader },
        "03000000 0100000001030000 0000000000",
    );
    forward(ForwardReply::Overloaded, "03000000 02000000");
    forward(ForwardReply::Expired, "03000000 03000000");
    forward(ForwardReply::Unknown, "03000000 04000000");
    forward(ForwardReply::DiskFull, "03000000 05000000");
    forward(ForwardReply::Stale, "03000000 06000000");
}

#[test]
fn outcome_encoding_is_stable() {
    let sequence: SequenceName = "ab".parse().unwrap();
    let settings = Settings::new(1, 1, 100, RangeCount::constant(50)).unwrap();
    let create = |settings: &Settings| Command::Create {
        sequence: sequence.clone(),
        settings: *settings,
    };
    let grant = |count| Command::Grant {
        sequence: sequence.clone(),
        count: RangeCount::constant(count),
    };
    let advance = |to| Command::Advance {
        sequence: sequence.clone(),
        to,
    };
    let batch = Batch {
        session: SessionId::NONE,
        number: 1,
        ack: 0,
        hash: BatchHash([0; 16]),
        commands: vec![
            create(&settings),
            create(&Settings::default()),
            grant(3),
            grant(51),
            advance(70),
            advance(101),
            grant(40),
        ],
    };
    let applied = Table::default().apply(testing::at(9), &[batch]);

    let golden = [
        "01000000 0101000000000000 0001000000000000 0064000000000000 0000000000000000 \
         0032000000000000",
        "03000000 01000000",
        "00000000 0100000000000000 0300000000000000 0100000000000000 00000000",
        "03000000 0200000033000000 32000000",
        "02000000 0103000000000000 0001460000000000 000000000000",
        "03000000 0400000065000000 0000000064000000 00000000",
        "03000000 0300000028000000 1e000000",
    ];
    let outcomes = testing::outcomes(applied).concat();
    assert_eq!(outcomes.len(), golden.len());
    for (outcome, bytes) in outcomes.into_iter().zip(golden) {
        assert_encoding(&outcome, bytes);
    }
}

fn later_commands() -> Vec<Command> {
    let name = |text: &str| text.parse::<SequenceName>().unwrap();
    let create = |text, start, max_value| Command::Create {
        sequence: name(text),
        settings: Settings::new(start, 1, max_value, RangeCount::constant(50)).unwrap(),
    };
    let alter = |text, changes| Command::Alter {
        sequence: name(text),
        changes,
    };
    let bound = |max_value| Changes {
        max_value: Some(max_value),
        ..Changes::default()
    };
    let grant_all = |parts: &[(&str, u32)]| {
        let part = |(text, count): &(&str, u32)| GrantPart {
            sequence: name(text),
            count: RangeCount::constant(*count),
        };
        let parts: Vec<GrantPart> = parts.iter().map(part).collect();
        Command::GrantAll {
            parts: parts.try_into().unwrap(),
            create: None,
        }
    };
    let smaller = Changes {
        max_lease: Some(RangeCount::constant(40)),
        ..bound(80)
    };
    let other_start = Changes {
        start: Some(2),
        ..Changes::default()
    };
    vec![
        create("ab", 1, 100),
        create("cd", 10, 20),
        alter("ab", smaller),
        grant_all(&[("ab", 3), ("ab", 2)]),
        grant_all(&[("ab", 1), ("none", 1)]),
        alter("ab", other_start),
        alter("ab", bound(1 << 53)),
        alter("ab", bound(4)),
        alter("cd", bound(9)),
        Command::Retire {
            sequence: name("ab"),
        },
        alter("ab", bound(90)),
    ]
}

#[test]
fn later_command_outcome_encoding_is_stable() {
    let applied = Table::default().apply(testing::at(9), &[testing::batch(later_commands())]);

    let golden = [
        "04000000 0100000000000000 0100000000000000 5000000000000000 0000000000000000 28000000 \
         00 00 00",
        "06000000 0200000000000000 \
         0100000000000000 0300000000000000 0100000000000000 00000000 \
         0400000000000000 0500000000000000 0100000000000000 00000000",
        "07000000 01000000 00000000",
        "03000000 06000000 00000000 0100000000000000 0200000000000000",
        "03000000 07000000 0000000000002000 00000000",
        "03000000 08000000 0400000000000000 0500000000000000",
        "03000000 09000000 0900000000000000 0a00000000000000",
        "05000000 0100000000000000 0100000000000000 5000000000000000 0000000000000000 28000000 \
         01 0500000000000000 01 0900000000000000 01",
        "03000000 05000000",
    ];
    let outcomes = testing::outcomes(applied).concat();
    assert_eq!(outcomes.len(), 2 + golden.len());
    for (outcome, bytes) in outcomes.into_iter().skip(2).zip(golden) {
        assert_encoding(&outcome, bytes);
    }
    let full = TableRefusal::TooManySequences { limit: 1_000_000 };
    assert_encoding(
        &Outcome::Refused(full),
        "03000000 0a000000 40420f0000000000",
    );
    let opened = Command::OpenSession {
        origin: Origin { node: 1, nonce: 2 },
    };
    let applied = Table::default().apply(testing::at(9), &[testing::batch(vec![opened; 2])]);
    for outcome in testing::outcomes(applied).concat() {
        assert_encoding(&outcome, "09000000 01 0900000000000000");
    }
    let other = Outcome::Opened { session: None };
    assert_encoding(&other, "09000000 00");
    let replayed = |answer| Outcome::Replayed {
        entry: EntryId { term: 1, index: 3 },
        reply: answer,
    };
    assert_encoding(
        &replayed(KeyedReply::Granted(Vec::new())),
        "08000000 0100000000000000 0300000000000000 00000000 0000000000000000",
    );
    let advanced = KeyedReply::Advanced {
        previous: None,
        high: Some(7),
        id_form: IdForm::Text,
    };
    assert_encoding(
        &replayed(advanced),
        "08000000 0100000000000000 0300000000000000 01000000 00 01 0700000000000000 01000000",
    );
    assert_encoding(
        &Outcome::Refused(TableRefusal::KeyReused),
        "03000000 0b000000",
    );
    let keys = TableRefusal::TooManyKeys {
        limit: 1,
        seconds: 2,
    };
    assert_encoding(
        &Outcome::Refused(keys),
        "03000000 0c000000 0100000000000000 0200000000000000",
    );
    assert_encoding(
        &Outcome::Refused(TableRefusal::TooManyNodes { limit: 16 }),
        "03000000 0d000000 1000000000000000",
    );
    assert_encoding(&Outcome::Admitted { id: 4 }, "0a000000 0400000000000000");
}

#[test]
fn import_outcome_encoding_is_stable() {
    let done = ImportOutcome::Done {
        fresh: true,
        previous: None,
        high: Some(7),
        id_form: IdForm::Text,
    };
    assert_encoding(
        &Outcome::Imported {
            parts: vec![done, ImportOutcome::Refused(TableRefusal::Retired)],
        },
        "0b000000 0200000000000000 00000000 01 00 01 0700000000000000 01000000 01000000 05000000",
    );
}

#[test]
fn raise_level_encoding_is_stable() {
    let level = FeatureLevel::from_number(2).unwrap();
    assert_encoding(&Command::RaiseLevel { to: level }, "0b000000 02000000");
    assert_encoding(&Outcome::LevelRaised { level }, "0c000000 02000000");
}

#[test]
fn token_command_encoding_is_stable() {
    let token = codec::decode::<TokenId, 8>(&7_u64.to_le_bytes()).unwrap();
    let sequence: SequenceName = "ab".parse().unwrap();
    let count = RangeCount::constant(3);
    let lease = Command::Grant {
        sequence: sequence.clone(),
        count,
    };
    let several = Command::GrantAll {
        parts: GrantPart { sequence, count }.into(),
        create: None,
    };
    for (command, bytes) in [
        (
            lease.with_token(Some(token)),
            "0f000000 0700000000000000 0200000000000000 6162 03000000",
        ),
        (
            several.with_token(Some(token)),
            "10000000 0700000000000000 00 0100000000000000 0200000000000000 6162 03000000 00 00",
        ),
        (
            Command::Token(TokenChange::Revoke {
                name: "w".parse().unwrap(),
            }),
            "0e000000 02000000 0100000000000000 77",
        ),
        (
            Command::Token(TokenChange::RecordUses {
                uses: vec![(token, 5)],
            }),
            "0e000000 03000000 0100000000000000 0700000000000000 0500000000000000",
        ),
    ] {
        assert_encoding(&command, bytes);
    }
    assert_encoding(&Outcome::TokensChanged, "0e000000");
    assert_encoding(
        &Outcome::Refused(TableRefusal::Revoked),
        "03000000 0f000000",
    );
    assert_encoding(
        &Outcome::Refused(TableRefusal::TooManyTokens { limit: 9 }),
        "03000000 13000000 0900000000000000",
    );
}

#[test]
fn append_encoding_is_stable() {
    let proposal = Proposal {
        elapsed_ms: 5,
        batches: vec![Bytes::from_static(b"abc"), Bytes::from_static(b"de")],
    };
    let request = AppendEntriesRequest {
        vote: Vote::from_leader_id(Leadership::new(4, id(1)), true),
        prev_log_id: Some(log_id(3, 2, 8)),
        entries: vec![
            Entry::new(log_id(4, 1, 9), Payload::Blank),
            Entry::new(log_id(4, 1, 10), Payload::Normal(proposal)),
            Entry::new(log_id(4, 1, 11), Payload::Membership(two_members())),
        ],
        leader_commit: None,
    };
    assert_encoding(
        &Append::new(6, &request),
        "\
        06000000 0000000004000000 0000000001000000 0000000001010300 0000000000000200 \
        0000000000000800 0000000000000003 0000000000000004 0000000000000001 0000000000000009 \
        0000000000000000 0000000400000000 0000000100000000 0000000a00000000 0000000100000005 \
        0000000200000000 0000000300000000 0000006162630200 0000000000006465 0400000000000000 \
        0100000000000000 0b00000000000000 0200000001000000 0000000002000000 0000000001000000 \
        0000000002000000 0000000002000000 0000000001000000 000000000b000000 0000000031302e30 \
        2e302e313a37320b 0000000000000031 302e302e302e313a 3732a10000000000 0000000000000000 \
        0000020000000000 00000b0000000000 000031302e302e30 2e313a37320b0000 000000000031302e \
        302e302e313a3732 a200000000000000 0000000000000000",
    );
    assert_encoding(
        &AppendReply::Matching(Some(log_id(4, 1, 11).into())),
        "00000000 0104000000000000 0001000000000000 000b000000000000 00",
    );
    assert_encoding(
        &AppendReply::Conflict(log_id(3, 2, 8).into()),
        "01000000 0300000000000000 0200000000000000 0800000000000000",
    );
    assert_encoding(
        &AppendReply::HigherVote(vote(5, 3).into()),
        "02000000 0500000000000000 0300000000000000 00",
    );
    assert_encoding(&AppendReply::Stopped, "03000000");
}

#[test]
fn snapshot_encoding_is_stable() {
    let membership = StoredMembership::new(Some(log_id(4, 1, 2)), two_members());
    assert_encoding(
        &SnapshotHeader {
            vote: vote(5, 1).into(),
            last_log_id: Some(log_id(4, 1, 11).into()),
            membership: (&membership).into(),
            length: 3,
            checksum: [9; 32],
        },
        "\
        05000000 0000000001000000 0000000000010400 0000000000000100 0000000000000b00 \
        0000000000000104 0000000000000001 0000000000000002 0000000000000001 0000000000000002 \
        0000000000000001 0000000000000002 0000000000000002 0000000000000001 000000000000000b \
        0000000000000031 302e302e302e313a 37320b0000000000 000031302e302e30 2e313a3732a10000 \
        0000000000000000 0000000000020000 00000000000b0000 000000000031302e 302e302e313a3732 \
        0b00000000000000 31302e302e302e31 3a3732a200000000 0000000000000000 0000000300000000 \
        0000000909090909 0909090909090909 0909090909090909 0909090909090909 090909",
    );
    let vote = vote(5, 1).into();
    assert_encoding(
        &SnapshotReply::Installed { vote },
        "00000000 0500000000000000 0100000000000000 00",
    );
    let reason = "no".to_owned();
    assert_encoding(
        &SnapshotReply::Refused { reason },
        "01000000 0200000000000000 6e6f",
    );
}
