//! The table of startup cases.

use std::collections::BTreeMap;

use self::Directory::{Alone, Empty, Member};
use self::File::{Absent, DialedByOther, DialedByOwn, Init, Probation, Restored};
use self::Meets::{Nobody, Outsider, Predecessor, Same, Successor, Unrelated, Waiting};
use self::Outcome::{Exits, Runs};
use super::*;
use crate::config::{JoinConfig, MemberConfig};
use crate::store::ForeignDial;
use crate::types::{self, Incarnation};

/// The cluster in the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Directory {
    Empty,
    /// The node created the cluster and is its only member.
    Alone,
    Member,
}

/// The content of the `bootstrap` file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum File {
    Absent,
    Init,
    Probation,
    DialedByOther,
    /// The original directory was copied back after its cluster had dialed.
    DialedByOwn,
    Restored,
}

/// The cluster on a listed host, which has the address of a member if there is one.
#[derive(Debug, Clone, Copy)]
enum Meets {
    Nobody,
    Same,
    /// Another cluster with a lower epoch.
    Predecessor,
    /// Another cluster with the same epoch.
    Unrelated,
    /// Another cluster with a higher epoch.
    Successor,
    /// A successor that has not begun to grant.
    Waiting(Stage),
    /// A successor on a host that is not a member.
    Outsider,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The node continues, and leaves this `bootstrap` file.
    Runs(File),
    /// The node exits with this variant of `BootstrapError` or `JoinError`.
    Exits(&'static str),
}

#[rustfmt::skip]
const CASES: &[(&str, Directory, File, Meets, Outcome)] = &[
    // A throwaway cluster starts on probation.
    ("--require-init=false",         Empty,  Absent,        Nobody,      Runs(Probation)),
    ("--require-init=false",         Empty,  Probation,     Nobody,      Runs(Probation)),
    ("--require-init=false --cluster",                  Empty, Absent, Nobody, Runs(Probation)),
    ("--require-init=false --peer-listen=:0",           Empty, Absent, Nobody, Runs(Absent)),
    ("--require-init=false --cluster --peer-listen=:0", Empty, Absent, Nobody, Runs(Probation)),
    // Any other cluster needs `init`.
    ("",                             Empty,  Absent,        Nobody,      Exits("NotInitialized")),
    ("",                             Empty,  Probation,     Nobody,      Exits("NotInitialized")),
    ("--cluster",                    Empty,  Absent,        Nobody,      Exits("NotInitialized")),
    ("--peer-listen=:0",             Empty,  Absent,        Nobody,      Exits("NotInitialized")),
    ("--cluster-id=own",             Empty,  Absent,        Nobody,      Exits("NoCluster")),
    ("--cluster-id=own",             Empty,  Init,          Nobody,      Exits("NoCluster")),
    // The permission of `init` lasts until the cluster exists.
    ("",                             Empty,  Init,          Nobody,      Runs(Init)),
    ("--cluster",                    Empty,  Init,          Nobody,      Runs(Init)),
    ("",                             Alone,  Init,          Nobody,      Runs(Probation)),
    ("--auto-join",                  Alone,  Init,          Nobody,      Runs(Probation)),
    // Joining starts no cluster, so it needs neither a permission nor probation.
    ("--join",                       Empty,  Absent,        Unrelated,   Runs(Absent)),
    ("--auto-join",                  Empty,  Absent,        Unrelated,   Runs(Absent)),
    ("--join",                       Empty,  Init,          Unrelated,   Runs(Absent)),
    ("--join --cluster-id=own",      Empty,  Absent,        Same,        Runs(Absent)),
    ("--join --cluster-id=own",      Empty,  Absent,        Unrelated,   Exits("OtherCluster")),
    // A restart.
    ("",                             Member, Absent,        Nobody,      Runs(Absent)),
    ("",                             Member, Probation,     Nobody,      Runs(Probation)),
    ("--cluster-id=own",             Member, Probation,     Nobody,      Runs(Absent)),
    ("--cluster-id=other",           Member, Absent,        Nobody,      Exits("OtherCluster")),
    ("--join --cluster-id=other",    Member, Absent,        Nobody,      Exits("OtherCluster")),
    // A restart after a failed probation.
    ("",                             Alone,  DialedByOther, Nobody,      Exits("Conflict")),
    ("--join",                       Alone,  DialedByOther, Nobody,      Exits("Conflict")),
    ("--cluster-id=own",             Alone,  DialedByOther, Nobody,      Runs(Absent)),
    ("",                             Member, DialedByOwn,   Nobody,      Runs(Absent)),
    // A member stops only for its restored successor.
    ("--join",                       Member, Absent,        Predecessor, Runs(Absent)),
    ("--auto-join",                  Member, Absent,        Predecessor, Runs(Absent)),
    ("--join",                       Member, Absent,        Unrelated,   Runs(Absent)),
    ("--auto-join",                  Member, Absent,        Unrelated,   Runs(Absent)),
    ("--join",                       Member, Absent,        Successor,   Exits("Superseded")),
    ("--auto-join",                  Member, Absent,        Successor,   Exits("Superseded")),
    ("--cluster",                    Member, Absent,        Successor,   Exits("Superseded")),
    // It does not stop for a host that was removed.
    ("--cluster",                    Member, Absent,        Outsider,    Runs(Absent)),
    ("--join",                       Member, Absent,        Outsider,    Runs(Absent)),
    ("--auto-join",                  Member, Absent,        Outsider,    Runs(Absent)),
    // A restore that grants nothing only keeps the old members from starting.
    ("--cluster",                    Member, Absent,        Waiting(Stage::Starting), Exits("Superseded")),
    ("--cluster",                    Member, Absent,        Waiting(Stage::Serving),  Runs(Absent)),
    ("--auto-join",                  Alone,  Absent,        Waiting(Stage::Starting), Runs(Absent)),
    // A restored node waits if it lists hosts.
    ("",                             Alone,  Restored,      Nobody,      Runs(Absent)),
    ("--auto-join",                  Alone,  Restored,      Nobody,      Runs(Restored)),
    ("--auto-join --cluster-id=own", Alone,  Restored,      Nobody,      Runs(Restored)),
    // A single node also stops for an unrelated cluster.
    ("--join",                       Alone,  Absent,        Unrelated,   Exits("NeverJoined")),
    ("--auto-join",                  Alone,  Absent,        Unrelated,   Exits("NeverJoined")),
    ("--join",                       Alone,  Absent,        Successor,   Exits("Superseded")),
    ("--auto-join",                  Alone,  Absent,        Successor,   Exits("Superseded")),
    // The only difference between the modes. A restored node needs no `--join`, so the option shows
    // that it was meant to join. With `--auto-join`, every node has the option.
    ("--join",                       Alone,  Absent,        Predecessor, Exits("NeverJoined")),
    ("--auto-join",                  Alone,  Absent,        Predecessor, Runs(Absent)),
    // No other cluster stops a node with `--cluster-id`.
    ("--join --cluster-id=own",      Alone,  Absent,        Unrelated,   Runs(Absent)),
    ("--auto-join --cluster-id=own", Alone,  Absent,        Unrelated,   Runs(Absent)),
    ("--join --cluster-id=own",      Member, Absent,        Successor,   Runs(Absent)),
    ("--auto-join --cluster-id=own", Member, Absent,        Successor,   Runs(Absent)),
];

struct Fixture {
    own: ClusterId,
    other: ClusterId,
}

fn member(id: u64) -> (NodeId, types::Member) {
    let member = types::Member {
        api: format!("host-{id}:7101").parse().unwrap(),
        peer: format!("host-{id}:7201").parse().unwrap(),
        incarnation: Incarnation::generate(),
    };
    (id.into(), member)
}

fn host(id: u64, cluster: ClusterId) -> Host {
    let (node, member) = member(id);
    Host {
        api: member.api,
        peer: Some(member.peer),
        cluster,
        node,
        epoch: None,
        is_waiting: false,
    }
}

impl Fixture {
    fn new() -> Self {
        Self {
            own: ClusterId::generate(),
            other: ClusterId::generate(),
        }
    }

    fn config(&self, options: &str) -> Config {
        let address = |text: &str| text.parse().unwrap();
        let api = address("127.0.0.1:7101");
        let peer = address("127.0.0.1:7201");
        let mut config = Config::new("data".into(), api, peer);
        for option in options.split_whitespace() {
            match option {
                "--cluster" => {
                    let listed = |(id, member): (NodeId, types::Member)| {
                        let api = member.api;
                        let peer = member.peer;
                        let protocols = BTreeMap::new();
                        (
                            id,
                            MemberConfig {
                                api,
                                peer,
                                protocols,
                            },
                        )
                    };
                    let node = 1.into();
                    let members = [1, 2, 3].map(member).map(listed).into();
                    config.mode = ClusterMode::Formation {
                        node,
                        members,
                        join: JoinConfig::default(),
                    };
                }
                "--join" | "--auto-join" => {
                    config.mode = ClusterMode::Join(JoinConfig {
                        urls: vec![String::new(); 3],
                        ca_file: None,
                        is_automatic: option == "--auto-join",
                    });
                }
                "--peer-listen=:0" => config.peer_listen = address("127.0.0.1:0"),
                "--require-init=false" => config.bootstrap.require_init = false,
                "--cluster-id=own" => config.bootstrap.cluster_id = Some(self.own),
                "--cluster-id=other" => config.bootstrap.cluster_id = Some(self.other),
                _ => panic!("unknown option {option}"),
            }
        }
        config
    }

    fn state(&self, file: File) -> Option<BootstrapState> {
        let from = 2.into();
        let to = 1.into();
        let dialed_by = |cluster| BootstrapState::Conflict(ForeignDial { cluster, from, to });
        match file {
            Absent => None,
            Init => Some(BootstrapState::Allowed),
            Probation => Some(BootstrapState::Probation),
            Restored => Some(BootstrapState::Restored { backup_epoch: 1 }),
            DialedByOther => Some(dialed_by(self.other)),
            DialedByOwn => Some(dialed_by(self.own)),
        }
    }

    /// Applies the rules in the order of a start. Returns the next state, or the error's debug text.
    fn start(
        &self,
        config: &Config,
        directory: Directory,
        file: File,
        meets: Meets,
    ) -> Result<Option<BootstrapState>, String> {
        let cluster = (directory != Empty).then_some(self.own);
        check(config, cluster, self.state(file)).map_err(|error| format!("{error:?}"))?;
        let next = next_state(config, cluster, self.state(file));
        let (host, epoch) = match meets {
            Nobody => return Ok(next),
            Same => (host(2, self.own), 2),
            Predecessor => (host(2, self.other), 1),
            Unrelated => (host(2, self.other), 2),
            Successor | Waiting(_) => (host(2, self.other), 3),
            Outsider => (host(3, self.other), 3),
        };
        let (is_waiting, stage) = match meets {
            Waiting(stage) => (true, stage),
            _ => (false, Stage::Starting),
        };
        let host = Host {
            epoch: Some(epoch),
            is_waiting,
            ..host
        };
        let own = OwnCluster {
            id: self.own,
            epoch: 2,
            peers: (directory == Member)
                .then(|| member(2))
                .into_iter()
                .collect(),
            was_always_alone: directory == Alone,
        };
        let error = match directory {
            Empty => check_pinned(config.bootstrap.cluster_id, &host.cluster.to_string()).err(),
            Alone | Member => check_host(config, &own, &host, stage).err(),
        };
        error.map_or(Ok(next), |error| Err(format!("{error:?}")))
    }
}

#[test]
fn each_startup_case_has_the_outcome_in_the_table() {
    let fixture = Fixture::new();
    for case @ &(options, directory, file, meets, expected) in CASES {
        let found = fixture.start(&fixture.config(options), directory, file, meets);

        let is_expected = match expected {
            Runs(file) => found == Ok(fixture.state(file)),
            Exits(variant) => found.as_ref().is_err_and(|text| text.starts_with(variant)),
        };
        assert!(is_expected, "{case:?}: {found:?}");
    }
}

#[test]
fn cluster_file_is_rejected_if_most_hosts_run_another_cluster_and_were_not_removed() {
    let fixture @ Fixture { own, other } = Fixture::new();
    let is_rejected = |initial: [u64; 3], current: [u64; 2], found: &[ClusterId]| {
        let record = FormationRecord {
            cluster: own,
            node: 1.into(),
            members: initial.map(member).into(),
        };
        let hosts: Vec<_> = (1..).zip(found).map(|(id, it)| host(id, *it)).collect();
        let config = fixture.config("--cluster");
        check_cluster_file(&config, &record, &current.map(member), &hosts).is_err()
    };

    assert!(is_rejected([1, 2, 3], [2, 3], &[own, other, other]));
    assert!(is_rejected([7, 8, 9], [8, 9], &[own, other, other]));
    assert!(!is_rejected([1, 2, 3], [4, 5], &[own, other, other]));
    assert!(!is_rejected([1, 2, 3], [2, 3], &[own, other]));
    assert!(!is_rejected([1, 2, 3], [2, 3], &[own, other, own]));
}

#[test]
fn restored_cluster_needs_a_majority_of_distinct_hosts_and_no_other_cluster() {
    use RestoreQuorum::{Forced, Majority};
    let fixture @ Fixture { own, other } = Fixture::new();
    let config = fixture.config("--auto-join");
    let check = |hosts: &[Host], quorum| check_restore(&config, own, hosts, quorum);
    let waiting = Host {
        is_waiting: true,
        ..host(2, other)
    };

    assert_eq!(check(&[host(1, own), host(2, own)], Majority), Ok(()));
    assert_eq!(check(&[host(1, own)], Forced), Ok(()));
    assert_eq!(
        check(&[host(1, own), host(1, own)], Majority),
        Err(RestoreWait::Minority {
            joined: 1,
            listed: 3
        })
    );
    assert_eq!(
        check(&[host(1, own), waiting, host(3, other)], Forced),
        Err(RestoreWait::OtherCluster(member(3).1.api))
    );
}
