//! The errors with which the startup rules stop a node.

use std::path::PathBuf;

use highwater_client::BuildError;
use highwater_common::shell::quote;

use crate::store::ForeignDial;
use crate::types::{Address, ClusterId, NodeId};

/// Why a node must not run from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The directory belongs to no cluster, and `highwater init` has not prepared it.
    #[error(
        "{} contains no cluster data; is the data missing? if this cluster has run before, a new \
         one would grant the same ids again, so check --data-dir, the working directory and the \
         mount, or see docs/operate/troubleshoot.md#recovery; only for the first start of a new \
         cluster, run highwater init --data-dir {}",
        path.display(), quote(&path.to_string_lossy())
    )]
    NotInitialized {
        /// The data directory.
        path: PathBuf,
    },
    /// `--cluster-id` is set and the directory belongs to no cluster.
    #[error(
        "{} contains no data for cluster {pinned}, which --cluster-id requires; mount or put back \
         the data directory, or see docs/operate/troubleshoot.md#recovery",
        path.display()
    )]
    NoCluster {
        /// The data directory.
        path: PathBuf,
        /// The configured cluster.
        pinned: ClusterId,
    },
    /// `--cluster-id` is set and the directory belongs to another cluster.
    #[error(
        "{} belongs to cluster {found}, but --cluster-id is {pinned}; correct --data-dir or \
         --cluster-id",
        path.display()
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The directory's cluster.
        found: ClusterId,
        /// The configured cluster.
        pinned: ClusterId,
    },
    /// Another restored cluster began to grant while this one waited for its hosts.
    #[error(
        "{} holds a restore that must not grant ids, because cluster {rival} was restored too and \
         may have granted the same ones; if that cluster is a rehearsal, stop it, and if it is \
         unrelated, remove its hosts from --join or the cluster file; in both cases, then reset \
         this node and restore again; if the applications of this backup use it, run highwater \
         reset here to join it",
        path.display()
    )]
    Outdated {
        /// The data directory.
        path: PathBuf,
        /// The other cluster's id, and its address if this process found it.
        rival: String,
    },
    /// Another cluster dialed this node during probation.
    #[error(
        "this node has probably lost its data and would grant duplicate ids: it created the new \
         cluster {own} in an empty directory, but node {} of cluster {} expects its node {} at \
         this address; mount or put back the original data directory, or empty {} and replace the \
         node with a new one (start it with --join, then run highwater member replace {}); start \
         with --cluster-id {own} only if the clusters are unrelated; first see \
         docs/operate/troubleshoot.md#the-node-may-have-lost-its-data",
        dial.from, dial.cluster, dial.to, path.display(), dial.to
    )]
    Conflict {
        /// The data directory.
        path: PathBuf,
        /// The new cluster.
        own: ClusterId,
        dial: ForeignDial,
    },
}

/// Why a node cannot join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The client for the `--join` nodes cannot be built, for example because a URL is invalid.
    #[error(transparent)]
    Urls(#[from] BuildError),
    /// The cluster rejected the node.
    #[error("the cluster rejected this node's join request: {reason}")]
    Refused {
        /// The cluster's explanation.
        reason: String,
    },
    /// The directory holds a one-node cluster of its own, probably from a start without `--join`.
    #[error(
        "this data directory contains the single-node cluster {own}, but the --join node {address} \
         belongs to cluster {other}; to keep this cluster, remove --join; to join the other one, \
         use an empty data directory"
    )]
    NeverJoined {
        /// The directory's cluster.
        own: ClusterId,
        /// The cluster that responded.
        other: ClusterId,
        address: Address,
    },
    /// A member's host runs a cluster that was restored after this directory's.
    #[error(
        "this data directory belongs to cluster {own}, but {address} runs the restored cluster \
         {other}, and both would grant the same ids; if that restore is a rehearsal or a mistake, \
         stop the node at {address} and start this one again; only if it has replaced this \
         cluster, run highwater reset here to join it"
    )]
    Superseded {
        /// The directory's cluster.
        own: ClusterId,
        /// The cluster that responded.
        other: ClusterId,
        address: Address,
    },
    /// Too many of the nodes in the cluster file belong to a different cluster than the directory.
    #[error(
        "this data directory belongs to cluster {own}, but the nodes in the cluster file belong \
         to cluster {other}: start node {node} with the matching data directory or cluster file"
    )]
    OtherFile {
        /// This node.
        node: NodeId,
        /// The directory's cluster.
        own: ClusterId,
        /// The cluster that responded.
        other: ClusterId,
    },
    /// The `--join` nodes are not in the pinned cluster.
    #[error(
        "the --join nodes belong to cluster {other}, but --cluster-id is {pinned}; correct --join \
         or --cluster-id"
    )]
    OtherCluster {
        /// The value of `--cluster-id`.
        pinned: ClusterId,
        /// The cluster that responded.
        other: String,
    },
    /// The cluster's response is invalid.
    #[error(
        "invalid response to the join request: {reason}; run the same version of highwater on all \
         nodes"
    )]
    InvalidResponse { reason: String },
}
