//! Finds the members that an operator names on the command line.
//!
//! A host keeps its addresses, but gets a new id with each reset or restore. The HTTP routes take
//! only ids, so the command line resolves an address once, in the leader's list of members.

use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use highwater_common::wire::{MemberBody, MemberRole};
use highwater_server::types::Address;
use tokio::time::{Instant, sleep};

use super::error::CliError;
use super::output::Output;

/// Pause between two requests for the members.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A member as an operator names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MemberName {
    Id(u64),
    /// The member's API address or peer address.
    Address(Address),
}

impl FromStr for MemberName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.contains('/') {
            return Err("use the node's address as host:port, without a scheme or a path");
        }
        let address = || text.parse().ok().map(Self::Address);
        let name = text.parse().ok().map(Self::Id).or_else(address);
        name.ok_or(
            "use the node's address as host:port, or its id; `highwater member list` shows both",
        )
    }
}

/// The reason why a list of members lacks what a command needs.
#[derive(Debug)]
pub(super) enum Unresolved {
    /// A later list may have it, so the command fails only at its timeout.
    Pending(CliError),
    Failed(CliError),
}

/// Polls the members with `list` until it finds those that a command needs.
pub(super) struct Resolver<'a, L> {
    pub(super) list: L,
    pub(super) until: Instant,
    pub(super) output: &'a Output,
}

impl<L: AsyncFn() -> Result<Vec<MemberBody>, CliError>> Resolver<'_, L> {
    /// Returns the id of a member.
    pub(super) async fn member(&self, name: &MemberName) -> Result<u64, CliError> {
        match name {
            MemberName::Id(id) => Ok(*id),
            MemberName::Address(address) => self.select(|members| find(address, members)).await,
        }
    }

    /// Returns the id of a new node, and waits for a node at that address to join.
    pub(super) async fn new_member(&self, name: &MemberName) -> Result<u64, CliError> {
        let address = match name {
            MemberName::Id(id) => return Ok(*id),
            MemberName::Address(address) => address,
        };
        self.select(|members| match find(address, members) {
            Err(Unresolved::Failed(absent)) => Err(Unresolved::Pending(absent)),
            found => found,
        })
        .await
    }

    /// Passes the leader's list to `select` until that has a result, or the timeout expires. Prints
    /// each new reason for waiting.
    pub(super) async fn select<T>(
        &self,
        select: impl Fn(&[MemberBody]) -> Result<T, Unresolved>,
    ) -> Result<T, CliError> {
        let mut last_reason = None;
        loop {
            let members = (self.list)().await?;
            let error = match check_from_leader(&members).and_then(|()| select(&members)) {
                Ok(selected) => return Ok(selected),
                Err(Unresolved::Failed(error)) => return Err(error),
                Err(Unresolved::Pending(error)) => error,
            };
            if Instant::now() >= self.until {
                return Err(error);
            }
            let reason = error.to_string();
            if last_reason.as_ref() != Some(&reason) {
                self.output.note(format_args!("waiting: {reason}"));
                last_reason = Some(reason);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Rejects a list that is not the leader's, because a node's own list may be old.
fn check_from_leader(members: &[MemberBody]) -> Result<(), Unresolved> {
    let mut leader = members.iter().filter(|it| it.role == MemberRole::Leader);
    if leader.any(|leader| leader.reachable == Some(true)) {
        return Ok(());
    }
    Err(Unresolved::Pending(CliError::NoLeader))
}

/// Returns the id of the only member with this address.
pub(super) fn find(address: &Address, members: &[MemberBody]) -> Result<u64, Unresolved> {
    let owners = members.iter().filter(|it| has_address(it, address));
    let nodes: Vec<u64> = owners.map(|member| member.id).collect();
    let address = address.clone();
    match nodes[..] {
        [node] => Ok(node),
        [] => Err(Unresolved::Failed(CliError::UnknownAddress { address })),
        // A node that was reset shares its addresses with its predecessor until it replaces that.
        _ => Err(Unresolved::Pending(CliError::SharedAddress {
            address,
            nodes,
        })),
    }
}

/// Returns whether this is the member's API address or peer address. Host names are not resolved.
pub(super) fn has_address(member: &MemberBody, address: &Address) -> bool {
    let address = address.to_string();
    let socket = address.parse::<SocketAddr>().ok();
    [&member.api, &member.peer].into_iter().any(|own| {
        // An IPv6 address has several spellings.
        own.eq_ignore_ascii_case(&address) || socket.is_some_and(|it| own.parse() == Ok(it))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::cli::output::{ErrorStyle, Format};

    /// Builds a reachable member on this host. Node 1 is the leader.
    fn member(id: u64, host: &str) -> MemberBody {
        let role = match id {
            1 => MemberRole::Leader,
            _ => MemberRole::Follower,
        };
        MemberBody {
            api: format!("{host}:7101"),
            peer: format!("{host}:7201"),
            reachable: Some(true),
            ..MemberBody::unknown(id, role)
        }
    }

    fn output() -> Output {
        Output::new(Format::Text, ErrorStyle::MultiLine)
    }

    /// Returns a resolver that receives these lists in turn, and then the last one repeatedly.
    fn resolver(
        output: &Output,
        lists: Vec<Vec<MemberBody>>,
    ) -> Resolver<'_, impl AsyncFn() -> Result<Vec<MemberBody>, CliError>> {
        let lists = RefCell::new(lists);
        let list = async move || {
            let mut lists = lists.borrow_mut();
            Ok(match lists.len() {
                1 => lists[0].clone(),
                _ => lists.remove(0),
            })
        };
        let until = Instant::now() + 10 * POLL_INTERVAL;
        Resolver {
            list,
            until,
            output,
        }
    }

    fn name(text: &str) -> MemberName {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn member_is_found_by_its_id_or_by_any_spelling_of_its_addresses() {
        let output = output();
        let members = vec![member(1, "a"), member(4, "Ids-3"), member(5, "[fd00::5]")];
        let resolver = resolver(&output, vec![members]);

        for (text, id) in [
            ("3", 3),
            ("ids-3:7101", 4),
            ("IDS-3:7201", 4),
            ("[fd00:0:0::05]:7101", 5),
        ] {
            assert_eq!(resolver.member(&name(text)).await.unwrap(), id, "{text}");
        }
        for text in ["ids-3", "10.0.0.3", "https://ids-3:7101", "-1", ""] {
            assert!(text.parse::<MemberName>().is_err(), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_node_is_awaited() {
        let output = output();
        let lists = || vec![vec![member(1, "a")], vec![member(1, "a"), member(2, "b")]];

        let old = resolver(&output, lists()).member(&name("b:7101")).await;
        let new = resolver(&output, lists()).new_member(&name("b:7101")).await;
        let never = resolver(&output, lists()).new_member(&name("c:7101")).await;

        assert_eq!(old.unwrap_err().code(), "unknown_member");
        assert_eq!(new.unwrap(), 2);
        assert_eq!(never.unwrap_err().code(), "unknown_member");
    }

    #[tokio::test(start_paused = true)]
    async fn shared_address_names_the_successor_or_fails_at_the_timeout() {
        let output = output();
        let shared = vec![member(1, "a"), member(3, "c"), member(4, "c")];
        let replaced = vec![member(1, "a"), member(4, "c")];
        let host = name("c:7201");

        let finished = resolver(&output, vec![shared.clone(), replaced]);
        let stuck = resolver(&output, vec![shared]);

        assert_eq!(finished.member(&host).await.unwrap(), 4);
        let error = stuck.member(&host).await.unwrap_err();
        assert_eq!((error.code(), error.exit().code()), ("shared_address", 4));
    }

    #[tokio::test(start_paused = true)]
    async fn list_without_a_leader_is_not_trusted() {
        let output = output();
        let outdated = vec![member(2, "b"), member(3, "c")];
        let current = vec![member(1, "a"), member(4, "c")];
        let host = name("c:7101");

        let recovered = resolver(&output, vec![outdated.clone(), current]);
        let leaderless = resolver(&output, vec![outdated]);

        assert_eq!(recovered.member(&host).await.unwrap(), 4);
        assert_eq!(
            leaderless.member(&host).await.unwrap_err().code(),
            "no_leader"
        );
    }
}
