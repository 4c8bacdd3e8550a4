//! A client's open handles by sequence name, so that a change to a sequence reaches their buffers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use highwater_common::sequence::{Range, SequenceName};
use highwater_common::sync::IgnorePoison as _;

use super::supply::Supply;

type Supplies = BTreeMap<SequenceName, Vec<Weak<Supply>>>;

/// The open handles of a client. A handle removes itself when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Registry(Mutex<Supplies>);

impl Registry {
    pub(super) fn add(&self, supply: &Arc<Supply>) {
        let mut open = self.0.lock().ignore_poison();
        let supplies = open.entry(supply.sequence().clone()).or_default();
        supplies.push(Arc::downgrade(supply));
    }

    pub(super) fn remove(&self, supply: &Arc<Supply>) {
        let mut open = self.0.lock().ignore_poison();
        if let Some(supplies) = open.get_mut(supply.sequence()) {
            supplies.retain(|other| other.as_ptr() != Arc::as_ptr(supply));
            if supplies.is_empty() {
                open.remove(supply.sequence());
            }
        }
    }

    /// Drops the buffered ids of all handles to the sequence, and returns them.
    pub(crate) fn discard(&self, sequence: &SequenceName) -> Vec<Range> {
        let supplies = self.supplies(sequence);
        supplies
            .iter()
            .flat_map(|supply| supply.discard())
            .collect()
    }

    /// Drops the buffered ids of a fenced sequence, and wakes its waiters so that they fail.
    pub(crate) fn stop(&self, sequence: &SequenceName) {
        for supply in self.supplies(sequence) {
            supply.discard();
            supply.wake_waiters(|_| Some(Ok(None)));
        }
    }

    /// Drops the buffered ids of all handles.
    pub(crate) fn discard_all(&self) {
        let names: Vec<SequenceName> = self.0.lock().ignore_poison().keys().cloned().collect();
        for name in &names {
            self.discard(name);
        }
    }

    /// Notifies all handles to the sequence that its settings have changed.
    pub(crate) fn note_change(&self, sequence: &SequenceName) {
        for supply in self.supplies(sequence) {
            supply.note_change();
        }
    }

    fn supplies(&self, sequence: &SequenceName) -> Vec<Arc<Supply>> {
        let open = self.0.lock().ignore_poison();
        let supplies = open.get(sequence).into_iter().flatten();
        supplies.filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sync::IgnorePoison as _;

    use crate::FakeCluster;

    #[test]
    fn dropped_handles_leave_the_registry() {
        let client = FakeCluster::new().client_builder().build().unwrap();
        let first = client.sequence("photos").unwrap();
        let second = client.sequence("photos").unwrap();
        let registry = &client.shared().handles;

        drop(first);
        assert_eq!(registry.supplies(second.name()).len(), 1);
        drop(second);

        assert!(registry.0.lock().ignore_poison().is_empty());
    }
}
