//! Redis Sentinel emulation.
//!
//! Every node can serve leases, but all sentinels must name the same master: Redisson polls a random
//! one every second, and replaces all its connections if the reply differs. So the master is the
//! leader. A node names itself if it cannot reach the leader or does not know its address.
//!
//! The listener requires no token, because clients send none to a sentinel by default. It reveals
//! only the nodes' Redis and Sentinel addresses, which nodes are up, and which is the leader.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::command::{SentinelCommand, Topic};
use super::reply::{Error, Reply};
use crate::frontend::session::ClientSession;
use crate::types::{Address, OtherSentinel};

/// Maximum number of channels and patterns of one connection.
/// Test: `subscriptions_are_counted_and_limited`.
const SUBSCRIPTIONS_MAX: usize = 32;
/// The services that `SENTINEL MASTERS` lists. Every other query accepts any name.
const LISTED_SERVICES: [&str; 2] = ["mymaster", "highwater"];
const SWITCH_CHANNEL: &str = "+switch-master";

pub(super) const SUPPORTED: &str = "it supports SENTINEL MASTERS, MASTER, GET-MASTER-ADDR-BY-NAME, \
    REPLICAS and SENTINELS, and subscriptions; send other commands to the --redis-listen address";

/// Returns the other nodes that serve Sentinel.
pub(crate) type Discover = Arc<dyn Fn() -> BoxFuture<'static, Vec<OtherSentinel>> + Send + Sync>;

/// The state of one connection to the Sentinel listener.
pub(super) struct Sentinel {
    /// This node's Redis address.
    own: Address,
    discover: Discover,
    /// The service whose address the client last requested.
    service: Option<Vec<u8>>,
    /// The master that the client is assumed to know.
    reported: Option<Address>,
    subscriptions: BTreeSet<(Topic, Vec<u8>)>,
}

impl fmt::Debug for Sentinel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sentinel").finish_non_exhaustive()
    }
}

impl Sentinel {
    /// Creates the state. `reached` is the IP address to which the client connected.
    pub(super) fn new(redis: &Address, reached: IpAddr, discover: Discover) -> Self {
        Self {
            own: redis.or_host_of(&redis.with_ip(reached)),
            discover,
            service: None,
            reported: None,
            subscriptions: BTreeSet::new(),
        }
    }

    pub(super) fn is_subscribed(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    pub(super) fn wants_announcements(&self) -> bool {
        self.subscriptions
            .contains(&(Topic::Channel, SWITCH_CHANNEL.into()))
    }

    pub(super) async fn execute(&mut self, command: SentinelCommand) -> Result<Reply, Error> {
        let others = (self.discover)().await;
        let master = self.master(&others);
        let describe = |name| describe_master(name, &master, others.len());
        Ok(match command {
            SentinelCommand::Masters => {
                Reply::Array(LISTED_SERVICES.map(|name| describe(name.into())).into())
            }
            SentinelCommand::Master(name) => describe(name),
            SentinelCommand::MasterAddress(name) => {
                let address = vec![Reply::text(host(&master)), Reply::text(master.port())];
                self.service = Some(name);
                self.reported = Some(master);
                Reply::Array(address)
            }
            SentinelCommand::Replicas => Reply::Array(Vec::new()),
            SentinelCommand::Sentinels => {
                Reply::Array(others.iter().map(describe_sentinel).collect())
            }
            SentinelCommand::Subscribe(topic, names) => {
                self.reported.get_or_insert(master);
                self.subscribe(topic, names)?
            }
            SentinelCommand::Unsubscribe(topic, names) => self.unsubscribe(topic, names),
        })
    }

    /// Returns the `+switch-master` messages to send if the master has changed. They name the
    /// service that the client requested on this connection, or else the listed ones.
    pub(super) async fn announcement(&mut self) -> Option<Reply> {
        let new = self.master(&(self.discover)().await);
        let old = self
            .reported
            .replace(new.clone())
            .filter(|old| *old != new)?;
        let change = [old, new].map(|master| format!(" {} {}", host(&master), master.port()));
        let services = match &self.service {
            Some(service) => vec![service.as_slice()],
            None => LISTED_SERVICES.map(str::as_bytes).into(),
        };
        let messages = services.into_iter().map(|service| {
            Reply::Push(vec![
                Reply::text("message"),
                Reply::text(SWITCH_CHANNEL),
                Reply::Bulk([service, change.concat().as_bytes()].concat()),
            ])
        });
        Some(Reply::Several(messages.collect()))
    }

    fn master(&self, others: &[OtherSentinel]) -> Address {
        let leader = others.iter().find(|node| node.is_leader && !node.is_down);
        let address = leader.map_or(&self.own, |leader| &leader.addresses.redis);
        address.clone()
    }

    fn subscribe(&mut self, topic: Topic, names: Vec<Vec<u8>>) -> Result<Reply, Error> {
        if self.subscriptions.len() + names.len() > SUBSCRIPTIONS_MAX {
            let detail = format!("a connection can have at most {SUBSCRIPTIONS_MAX} subscriptions");
            return Err(Error::invalid(detail, "subscribe only to +switch-master"));
        }
        let confirmations = names.into_iter().map(|name| {
            self.subscriptions.insert((topic, name.clone()));
            self.confirm(topic, "subscribe", Reply::Bulk(name))
        });
        Ok(Reply::Several(confirmations.collect()))
    }

    /// Removes the named subscriptions, or all of this kind if none is named.
    fn unsubscribe(&mut self, topic: Topic, mut names: Vec<Vec<u8>>) -> Reply {
        if names.is_empty() {
            let all = self.subscriptions.iter().filter(|(kind, _)| *kind == topic);
            names.extend(all.map(|(_, name)| name.clone()));
        }
        if names.is_empty() {
            return self.confirm(topic, "unsubscribe", Reply::Null);
        }
        let confirmations = names.into_iter().map(|name| {
            self.subscriptions.remove(&(topic, name.clone()));
            self.confirm(topic, "unsubscribe", Reply::Bulk(name))
        });
        Reply::Several(confirmations.collect())
    }

    fn confirm(&self, topic: Topic, action: &str, name: Reply) -> Reply {
        let action = match topic {
            Topic::Channel => Reply::text(action),
            Topic::Pattern => Reply::text(format!("p{action}")),
        };
        Reply::Push(vec![action, name, Reply::count(self.subscriptions.len())])
    }
}

fn host(address: &Address) -> &str {
    address.host().trim_matches(['[', ']'])
}

fn describe_master(name: Vec<u8>, master: &Address, other_sentinels: usize) -> Reply {
    Reply::Map(vec![
        ("name", Reply::Bulk(name)),
        ("ip", Reply::text(host(master))),
        ("port", Reply::text(master.port())),
        ("flags", Reply::text("master")),
        ("role-reported", Reply::text("master")),
        ("config-epoch", Reply::text(0)),
        ("num-slaves", Reply::text(0)),
        ("num-other-sentinels", Reply::text(other_sentinels)),
        ("quorum", Reply::text(1)),
    ])
}

/// The fields have the order of Redis, because Predis reads them by position.
fn describe_sentinel(other: &OtherSentinel) -> Reply {
    let address = &other.addresses.sentinel;
    let state = if other.is_down { "s_down," } else { "" };
    Reply::Map(vec![
        ("name", Reply::text(address)),
        ("ip", Reply::text(host(address))),
        ("port", Reply::text(address.port())),
        ("runid", Reply::text(address)),
        ("flags", Reply::text(format!("{state}sentinel"))),
    ])
}

/// Returns whether the node can grant ids, after waiting for an election.
///
/// If not, the connection must be closed without a reply. Only that makes every client try its next
/// sentinel: Lettuce gives up after any reply to its query, Predis after an error or a null, and
/// Redisson after a null. Redisson also repeats its handshake indefinitely after `LOADING`.
pub(super) async fn admit(session: &ClientSession) -> bool {
    let health = session.wait_until_healthy().await;
    health
        .inspect_err(|failure| session.report(failure))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_address_is_replaced_with_the_one_that_the_client_reached() {
        let host = |redis: &str, reached: &str| {
            let discover: Discover = Arc::new(|| Box::pin(async { Vec::new() }));
            let sentinel =
                Sentinel::new(&redis.parse().unwrap(), reached.parse().unwrap(), discover);
            host(&sentinel.own).to_owned()
        };

        assert_eq!(host("0.0.0.0:6379", "192.0.2.1"), "192.0.2.1");
        assert_eq!(host("[::]:6379", "::ffff:192.0.2.1"), "192.0.2.1");
        assert_eq!(host("[2001:db8::1]:6379", "192.0.2.1"), "2001:db8::1");
        assert_eq!(host("ids.example:6379", "192.0.2.1"), "ids.example");
    }
}
