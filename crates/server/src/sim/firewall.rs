//! A simulated firewall, which blocks the peer connections that one node opens to another.
//!
//! turmoil's partitions drop packets, and either direction's packets are part of every connection
//! between two nodes. This firewall leaves the connections in the other direction intact.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use futures::future::{BoxFuture, poll_fn};
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

use super::machine::name;
use crate::host::{SIMULATED_FIREWALL, Socket};

/// A heartbeat is larger than a status request, and smaller than a large entry.
const HEARTBEAT_BYTES: Range<usize> = 50..200;
const PING_BYTES: usize = 12;

/// The effect of a rule on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// New and open connections stall.
    Drop,
    /// New connections are refused, and open ones are reset.
    Reject,
    /// New connections stall, and open ones continue, as with a stateful firewall.
    DropNew,
    /// A connection stalls at a write of more than this many bytes, as after an MTU mismatch.
    DropLarge(usize),
    /// New connections stall, and so do open ones at a write that is no heartbeat or ping.
    KeepHeartbeats,
}

/// A rule for the connections that the node `from` opens to the node `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) action: Action,
}

#[derive(Default)]
struct Firewall {
    rules: Vec<Rule>,
    /// The latest task that has used each half of a connection, by the half's number.
    waiting: BTreeMap<u64, Waker>,
    halves: u64,
}

thread_local! {
    static FIREWALL: RefCell<Firewall> = RefCell::default();
}

/// Makes the nodes on this thread connect through the firewall, which has no rules yet.
pub(super) fn install() {
    FIREWALL.take();
    SIMULATED_FIREWALL.set(Some(admit));
}

/// Adds these rules.
pub(super) fn block(rules: &[Rule]) {
    change(|active| active.extend(rules));
}

/// Removes all rules.
pub(super) fn clear() {
    change(Vec::clear);
}

fn change(change: impl FnOnce(&mut Vec<Rule>)) {
    let waiting = FIREWALL.with_borrow_mut(|firewall| {
        change(&mut firewall.rules);
        std::mem::take(&mut firewall.waiting)
    });
    waiting.into_values().for_each(Waker::wake);
}

/// Draws rules for the connections between `node` and the others of `nodes`. Half of the results
/// block all connections to `node`, and the others block any of its connections.
pub(super) fn draw(rng: &mut StdRng, nodes: &[u64], node: u64) -> Vec<Rule> {
    let action = *[
        Action::Drop,
        Action::Drop,
        Action::Reject,
        Action::Reject,
        Action::DropNew,
    ]
    .choose(rng)
    .unwrap();
    let others = || nodes.iter().copied().filter(|other| *other != node);
    let inbound = others().map(|other| (other, node));
    let outbound = others().map(|other| (node, other));
    let pairs: Vec<(u64, u64)> = if rng.random_bool(0.5) {
        inbound.collect()
    } else {
        let count = rng.random_range(1..2 * others().count());
        inbound.chain(outbound).choose_multiple(rng, count)
    };
    let rules = pairs.into_iter();
    rules.map(|(from, to)| Rule { from, to, action }).collect()
}

/// Passes a connection that has just been opened. Only then does turmoil reveal which host dials.
fn admit(stream: TcpStream) -> BoxFuture<'static, io::Result<Socket>> {
    Box::pin(async move {
        let peer = stream.peer_addr()?;
        let host = |address| turmoil::reverse_lookup(address).unwrap_or_default();
        let from = host(stream.local_addr()?.ip());
        let to = host(peer.ip());
        let path = Path::new(&from, &to);
        poll_fn(|context| match path.action(context) {
            None | Some(Action::DropLarge(_)) => Poll::Ready(Ok(())),
            Some(Action::Reject) => Poll::Ready(Err(io::ErrorKind::ConnectionRefused)),
            Some(Action::Drop | Action::DropNew | Action::KeepHeartbeats) => Poll::Pending,
        })
        .await?;
        let (reads, writes) = stream.into_split();
        let reads = Filtered(reads, Path::new(&from, &to));
        let writes = Filtered(writes, path);
        Ok(Socket::new((reads, writes), peer))
    })
}

/// The hosts at the two ends of a connection, as one of its halves sees them.
#[derive(Debug)]
struct Path {
    from: String,
    to: String,
    half: u64,
}

impl Path {
    fn new(from: &str, to: &str) -> Self {
        let half = FIREWALL.with_borrow_mut(|firewall| {
            firewall.halves += 1;
            firewall.halves
        });
        Self {
            from: from.to_owned(),
            to: to.to_owned(),
            half,
        }
    }

    /// Returns the action that applies now, and wakes the task when the rules change.
    fn action(&self, context: &Context<'_>) -> Option<Action> {
        FIREWALL.with_borrow_mut(|Firewall { rules, waiting, .. }| {
            waiting.insert(self.half, context.waker().clone());
            let applies = |rule: &&Rule| name(rule.from) == self.from && name(rule.to) == self.to;
            rules.iter().find(applies).map(|rule| rule.action)
        })
    }

    fn poll_open(&self, context: &Context<'_>) -> Poll<io::Result<()>> {
        match self.action(context) {
            None | Some(Action::DropNew | Action::DropLarge(_) | Action::KeepHeartbeats) => {
                Poll::Ready(Ok(()))
            }
            Some(Action::Reject) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Some(Action::Drop) => Poll::Pending,
        }
    }
}

/// One half of an open connection, at the node that dialed.
#[derive(Debug)]
struct Filtered<T>(T, Path);

impl<T: AsyncRead + Unpin> AsyncRead for Filtered<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.1.poll_open(context))?;
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Filtered<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.1.poll_open(context))?;
        let is_dropped = match self.1.action(context) {
            Some(Action::DropLarge(limit)) => bytes.len() > limit,
            Some(Action::KeepHeartbeats) => {
                !HEARTBEAT_BYTES.contains(&bytes.len()) && bytes.len() != PING_BYTES
            }
            _ => false,
        };
        if is_dropped {
            return Poll::Pending;
        }
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
