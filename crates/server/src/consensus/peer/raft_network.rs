//! openraft's network traits, implemented over the peer protocol with one client per target.
//!
//! Raft's outgoing votes, appends and snapshots pass through here to the peer's connections.
//!
//! openraft creates a new client for every vote and every replication task, inside its core, so
//! creating a client never waits for a connection. A client owns no connection. It uses the pool's,
//! which outlast it.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::append::{self, Append, Heartbeats, LagLimit, StreamItem, StreamProgress};
use super::channel::Channel;
use super::handler::Snapshot;
use super::link::{Link, Retry};
use super::messages::{Call, PeerIdentity, Purpose, Reply};
use super::pool::{CallError, Peers};
use super::snapshot_transfer;
use crate::store::SnapshotFile;
use crate::types::{Address, Member, NodeId, TypeConfig, Vote};

/// The least time that a candidate waits for a vote. A voter replies only after its pending writes
/// and the vote are durable, and openraft accepts a reply that comes after its own time limit. After
/// this time the vote is lost, and the election is repeated.
/// Test: `slow_disks_elect_a_leader_in_one_term`.
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

/// The factory for openraft's network clients.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    peers: Peers,
    lag: Option<LagLimit>,
}

impl Network {
    pub(super) fn new(peers: Peers, lag: Option<LagLimit>) -> Self {
        Self { peers, lag }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> PeerClient {
        // Start connecting in the background if there is no connection yet.
        self.peers.link(target, node);
        PeerClient {
            peers: self.peers.clone(),
            lag: self.lag.clone(),
            to: target,
            member: node.clone(),
            appends: None,
            heartbeats: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> PeerClient {
        PeerClient {
            heartbeats: Some(Mutex::default()),
            ..self.new_client(target, node).await
        }
    }
}

/// openraft's client for one peer.
#[derive(Debug)]
pub(crate) struct PeerClient {
    peers: Peers,
    lag: Option<LagLimit>,
    to: NodeId,
    member: Member,
    /// The link for this client's appends, and its address. openraft still replicates to a member
    /// whose removal is not committed, although the pool no longer has its links.
    appends: Option<(Address, Arc<Link>)>,
    /// Set if this client sends only heartbeats. The mutex only makes the client `Sync`.
    heartbeats: Option<Mutex<Heartbeats>>,
}

impl PeerClient {
    async fn call(&self, call: Call, within: Duration) -> Result<Reply, RPCError<TypeConfig>> {
        let deadline = Instant::now() + within;
        match self.peers.call(self.to, &self.member, call, deadline).await {
            Ok(Reply::Failed { reason }) => Err(NetworkError::from_string(reason).into()),
            Ok(reply) => Ok(reply),
            // `Unreachable` makes openraft back off before it retries.
            Err(error @ CallError::NotSent { .. }) => Err(Unreachable::new(&error).into()),
            Err(error @ CallError::Lost { .. }) => Err(NetworkError::new(&error).into()),
        }
    }

    fn peer_identity(&self) -> PeerIdentity {
        PeerIdentity {
            node: self.to,
            incarnation: self.member.incarnation,
        }
    }

    /// Returns the open channel for this client's appends.
    async fn append_channel(&mut self) -> Result<Arc<Channel>, RPCError<TypeConfig>> {
        let current = self.peers.current_member(self.to, &self.member).peer;
        self.appends.take_if(|(address, _)| *address != current);
        let (_, link) = match &self.appends {
            Some(appends) => appends,
            None => {
                let links = self.peers.links_to(self.to, &self.member);
                let links = links.ok_or_else(|| Unreachable::from_string("it is not a member"))?;
                let link = match self.heartbeats {
                    Some(_) => &links.heartbeats,
                    None => &links.entries,
                };
                self.appends.insert((current, Arc::clone(link)))
            }
        };
        let channel = link.channel().await;
        Ok(channel.map_err(|error| Unreachable::new(&error))?)
    }

    async fn append_stream<'s, S>(
        &'s mut self,
        requests: S,
        heartbeat_wait: Duration,
    ) -> Result<BoxStream<'s, StreamItem>, RPCError<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    {
        let channel = self.append_channel().await?;
        let stream = channel.next_stream();
        let guard = self.peers.rollback_guard().clone();
        let peer = self.peer_identity();
        if let Some(heartbeats) = &mut self.heartbeats {
            let result = match pin!(requests).next().await {
                Some(request) => {
                    let reply = heartbeats
                        .get_mut()
                        .send(&channel, stream, guard, peer, &request);
                    timeout(heartbeat_wait, reply).await.ok().flatten()
                }
                None => None,
            };
            return Ok(stream::iter(result).boxed());
        }
        let Some(lag) = self.lag.clone() else {
            return Ok(append::send(channel, stream, guard, peer, requests).boxed());
        };
        let progress = StreamProgress::default();
        let request_progress = progress.clone();
        let requests = requests.inspect(move |request| request_progress.begin(request.prev_log_id));
        let results = append::send(channel, stream, guard, peer, requests);
        let interval = self.peers.limits().ping;
        Ok(progress.enforce_lag_limit(results, lag, interval).boxed())
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> StreamItem {
        let channel = self.append_channel().await?;
        let append = Append::new(channel.next_stream(), &request);
        let result = append::receive(channel.send(&append).await).await;
        let rollback_guard = self.peers.rollback_guard();
        rollback_guard.check_append_result(self.peer_identity(), request.vote, result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, StreamItem>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Only a heartbeat has a timeout, because a follower's disk may take longer. The connection
        // has its own silence timeout.
        Box::pin(self.append_stream(input, option.soft_ttl()))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let vote = request.vote;
        let within = VOTE_TIMEOUT.max(option.soft_ttl());
        match self.call(Call::Vote(request.into()), within).await? {
            Reply::Vote(reply) => {
                let response = VoteResponse::from(reply);
                if response.vote_granted {
                    self.peers
                        .rollback_guard()
                        .record_vote(self.peer_identity(), vote);
                }
                Ok(response)
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let call = Call::PreVote(request.into());
        match self.call(call, option.soft_ttl()).await? {
            Reply::PreVote(reply) => Ok(reply.into()),
            other => Err(unexpected(&other)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let call = Call::TransferLeader(request.into());
        match self.call(call, option.soft_ttl()).await? {
            Reply::TransferLeader(reply) => Ok(reply.into()),
            other => Err(unexpected(&other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let current = self.peers.current_member(self.to, &self.member);
        let sent = Box::pin(snapshot_transfer::send(
            (self.peers).destination_at(self.to, &current, Purpose::Snapshot),
            vote,
            snapshot,
            option.soft_ttl(),
            self.peers.snapshot_transfers(self.to),
        ));
        match select(Box::pin(cancel), sent).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((vote, _)) => vote.map(SnapshotResponse::new),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let retry = Retry::new(self.peers.limits());
        Some(Backoff::new(retry))
    }
}

fn unexpected(reply: &Reply) -> RPCError<TypeConfig> {
    NetworkError::from_string(format!("unexpected response type: {reply:?}")).into()
}
