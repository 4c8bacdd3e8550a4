//! The peers that have a connection for calls open to this node, over which they forward requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use highwater_common::sync::IgnorePoison as _;

use crate::types::NodeId;

/// The record of the open connections.
#[derive(Debug, Default)]
pub(crate) struct Callers(Mutex<BTreeMap<NodeId, Weak<()>>>);

/// An open connection for calls. The connection drops it when it closes.
#[derive(Debug)]
pub(crate) struct Caller {
    _open: Arc<()>,
}

impl Callers {
    /// Records a connection from the peer.
    pub(crate) fn register(&self, peer: NodeId) -> Caller {
        let mut callers = self.0.lock().ignore_poison();
        callers.retain(|_, open| open.strong_count() > 0);
        let open = callers.get(&peer).and_then(Weak::upgrade);
        let open = open.unwrap_or_default();
        callers.insert(peer, Arc::downgrade(&open));
        Caller { _open: open }
    }

    /// Returns whether the peer has a connection open.
    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        let callers = self.0.lock().ignore_poison();
        (callers.get(&peer)).is_some_and(|open| open.strong_count() > 0)
    }
}
