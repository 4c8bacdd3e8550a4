//! The table of startup cases.

use std::collections::BTreeMap;

use self::Directory::{Alone, Empty, Member};
use self::File::{Absent, DialedByOther, DialedByOwn, Init, Probation};
use self::Meets::{Nobody, Predecessor, Same, Successor, Unrelated};
use self::Outcome::{Exits, Runs};
use super::*;
use crate::config::JoinConfig;
use crate::store::ForeignDial;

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
}

/// The cluster that a `--join` node reports.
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
    // A new cluster starts on probation, unless an option forbids it.
    ("",                             Empty,  Absent,        Nobody,      Runs(Probation)),
    ("",                             Empty,  Probation,     Nobody,      Runs(Probation)),
    ("--cluster",                    Empty,  Absent,        Nobody,      Runs(Probation)),
    ("--peer-listen=:0",             Empty,  Absent,        Nobody,      Runs(Absent)),
    ("--cluster --peer-listen=:0",   Empty,  Absent,        Nobody,      Runs(Probation)),
    ("--require-init",               Empty,  Absent,        Nobody,      Exits("NotInitialized")),
    ("--require-init",               Empty,  Probation,     Nobody,      Exits("NotInitialized")),
    ("--cluster --require-init",     Empty,  Absent,        Nobody,      Exits("NotInitialized")),
    ("--cluster-id=own",             Empty,  Absent,        Nobody,      Exits("NoCluster")),
    ("--cluster-id=own",             Empty,  Init,          Nobody,      Exits("NoCluster")),
    // The permission of `init` lasts until the cluster exists.
    ("--require-init",               Empty,  Init,          Nobody,      Runs(Init)),
    ("--require-init",               Alone,  Init,          Nobody,      Runs(Probation)),
    ("--auto-join",                  Alone,  Init,          Nobody,      Runs(Probation)),
    // Joining starts no cluster, so it needs neither a permission nor probation.
    ("--join --require-init",        Empty,  Absent,        Unrelated,   Runs(Absent)),
    ("--join",                       Empty,  Init,          Unrelated,   Runs(Absent)),
    ("--join --cluster-id=own",      Empty,  Absent,        Same,        Runs(Absent)),
    ("--join --cluster-id=own",      Empty,  Absent,        Unrelated,   Exits("OtherCluster")),
    // A restart.
    ("--require-init",               Member, Absent,        Nobody,      Runs(Absent)),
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
    ("--join",                       Member, Absent,        Same,        Runs(Absent)),
    ("--auto-join",                  Member, Absent,        Same,        Runs(Absent)),
    ("--join",                       Member, Absent,        Predecessor, Runs(Absent)),
    ("--auto-join",                  Member, Absent,        Predecessor, Runs(Absent)),
    ("--join",                       Member, Absent,        Unrelated,   Runs(Absent)),
    ("--auto-join",                  Member, Absent,        Unrelated,   Runs(Absent)),
    ("--join",                       Member, Absent,        Successor,   Exits("Superseded")),
    ("--auto-join",                  Member, Absent,        Successor,   Exits("Superseded")),
    // A single node also stops for an unrelated cluster.
    ("--join",                       Alone,  Absent,        Same,        Runs(Absent)),
    ("--auto-join",                  Alone,  Absent,        Same,        Runs(Absent)),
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

impl Fixture {
    fn config(&self, options: &str) -> Config {
        let address = |text: &str| text.parse().unwrap();
        let (api, peer) = (address("127.0.0.1:7101"), address("127.0.0.1:7201"));
        let mut config = Config::new("data".into(), api, peer);
        for option in options.split_whitespace() {
            match option {
                "--cluster" => {
                    let (node, members) = (1.into(), BTreeMap::new());
                    config.mode = ClusterMode::Formation {
                        node,
                        members,
                        join: JoinConfig::default(),
                    };
                }
                "--join" | "--auto-join" => {
                    config.mode = ClusterMode::Join(JoinConfig {
                        urls: Vec::new(),
                        ca_file: None,
                        is_automatic: option == "--auto-join",
                    });
                }
                "--peer-listen=:0" => config.peer_listen = address("127.0.0.1:0"),
                "--require-init" => config.bootstrap.require_init = true,
                "--cluster-id=own" => config.bootstrap.cluster_id = Some(self.own),
                "--cluster-id=other" => config.bootstrap.cluster_id = Some(self.other),
                _ => panic!("unknown option {option}"),
            }
        }
        config
    }

    fn state(&self, file: File) -> Option<BootstrapState> {
        let (from, to) = (2.into(), 1.into());
        let dialed_by = |cluster| BootstrapState::Conflict(ForeignDial { cluster, from, to });
        match file {
            Absent => None,
            Init => Some(BootstrapState::Allowed),
            Probation => Some(BootstrapState::Probation),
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
        let (id, epoch) = match meets {
            Nobody => return Ok(next),
            Same => (self.own.to_string(), 2),
            Predecessor => (self.other.to_string(), 1),
            Unrelated => (self.other.to_string(), 2),
            Successor => (self.other.to_string(), 3),
        };
        let pinned = config.bootstrap.cluster_id;
        let own = OwnCluster {
            id: self.own,
            epoch: 2,
            is_pinned: pinned.is_some(),
            is_alone: directory == Alone,
        };
        let mode = config
            .auto_join()
            .map_or(JoinMode::Manual, |_| JoinMode::Automatic);
        let error = match directory {
            Empty => check_pinned(pinned, &id).err(),
            Alone | Member => conflict(&own, &OtherCluster { id: &id, epoch }, mode),
        };
        error.map_or(Ok(next), |error| Err(format!("{error:?}")))
    }
}

#[test]
fn each_startup_case_has_the_outcome_in_the_table() {
    let fixture = Fixture {
        own: ClusterId::generate(),
        other: ClusterId::generate(),
    };
    for case @ &(options, directory, file, meets, expected) in CASES {
        let found = fixture.start(&fixture.config(options), directory, file, meets);

        let is_expected = match expected {
            Runs(file) => found == Ok(fixture.state(file)),
            Exits(variant) => found.as_ref().is_err_and(|text| text.starts_with(variant)),
        };
        assert!(is_expected, "{case:?}: {found:?}");
    }
}
