//! The latest error response to a handle's leases.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use highwater_common::sync::IgnorePoison as _;

use crate::types::error::{Setback, SetbackReason};

/// The latest error response to any of a handle's leases. A caller's deadline can pass while a
/// lease is in flight, so the handle cannot wait for that lease's error. Clones share the value.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastErrorResponse(Arc<Mutex<Option<ErrorResponse>>>);

#[derive(Debug)]
struct ErrorResponse {
    setback: Setback,
    arrived: Instant,
    /// Whether a lease has succeeded since.
    is_resolved: bool,
}

impl LastErrorResponse {
    /// Records the failure if it is a node's error response.
    pub(crate) fn record(&self, setback: &Setback) {
        if is_error_response(setback) {
            *self.0.lock().ignore_poison() = Some(ErrorResponse {
                setback: setback.clone(),
                arrived: Instant::now(),
                is_resolved: false,
            });
        }
    }

    pub(crate) fn record_success(&self) {
        if let Some(last) = self.0.lock().ignore_poison().as_mut() {
            last.is_resolved = true;
        }
    }

    /// Returns the response if it may have delayed a call that `began` at that time.
    pub(crate) fn cause_of_wait(&self, began: Instant) -> Option<Setback> {
        let last = self.0.lock().ignore_poison();
        let last = last.as_ref()?;
        let is_stale = last.is_resolved && last.arrived < began;
        (!is_stale).then(|| last.setback.clone())
    }
}

pub(crate) fn is_error_response(setback: &Setback) -> bool {
    matches!(setback.reason, SetbackReason::Problem(_))
}
