//! Request tracing with [W3C Trace Context](https://www.w3.org/TR/trace-context-1/).
//!
//! If a client samples a trace, the node that serves the request and the leader that commits it
//! each log a line with the trace id. Nothing is exported: the trace is assembled from the
//! collected logs.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Maximum spans sent to the leader with one batch. The serving node logs all of them.
/// Test: `batch_carries_a_limited_number_of_trace_spans`.
pub(crate) const TRACED_MAX: usize = 16;

tokio::task_local! {
    /// The span of the request that this task is serving, if the client sampled it.
    static SERVED: Span;
}

/// A span of a sampled trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    trace: u128,
    span: u64,
}

impl Span {
    /// Returns the span of the request that this task is serving, if any.
    pub(crate) fn current() -> Option<Self> {
        SERVED.try_with(|span| *span).ok()
    }

    /// Runs `handler` in a new child span, then logs the request, its status and its duration.
    pub(crate) async fn serve<T>(
        self,
        request: &str,
        handler: impl Future<Output = T>,
        status: impl FnOnce(&T) -> u16,
    ) -> T {
        let started = std::time::Instant::now();
        let own = Self {
            span: rand::random(),
            ..self
        };
        let response = SERVED.scope(own, handler).await;
        tracing::debug!(
            target: "traces",
            trace_id = format_args!("{:032x}", self.trace),
            span_id = format_args!("{:016x}", own.span),
            parent_id = format_args!("{:016x}", self.span),
            request,
            status = status(&response),
            took_us = started.elapsed().as_micros(),
            "request completed"
        );
        response
    }

    /// Logs that this node, as leader, committed the entry for this span's request.
    pub(crate) fn log_commit(self, index: u64, took: Duration) {
        tracing::debug!(
            target: "traces",
            trace_id = format_args!("{:032x}", self.trace),
            parent_id = format_args!("{:016x}", self.span),
            index,
            took_us = took.as_micros(),
            "entry committed"
        );
    }
}

/// Parses the `traceparent` header of a sampled trace. Fails for an unsampled or malformed header,
/// in which case the request is served without tracing.
impl FromStr for Span {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('-');
        let mut digits = |length| {
            let part = parts.next().filter(|part| part.len() == length);
            part.filter(|part| {
                part.bytes()
                    .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            })
            .ok_or(())
        };
        let version = digits(2)?;
        let trace = digits(32)?;
        let span = digits(16)?;
        let flags = digits(2)?;
        let number = |part| u128::from_str_radix(part, 16).map_err(drop);
        let trace = number(trace)?;
        let span = number(span)?;
        let flags = number(flags)?;
        // A later version may append more fields.
        let is_known = version != "ff" && (version != "00" || parts.next().is_none());
        let is_sampled = flags & 1 == 1;
        if !is_known || !is_sampled || trace == 0 || span == 0 {
            return Err(());
        }
        let span = u64::try_from(span).map_err(drop)?;
        Ok(Self { trace, span })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_sampled_traceparent_is_accepted() {
        let sampled = Ok(Span {
            trace: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
            span: 0x00f0_67aa_0ba9_02b7,
        });
        for text in [
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-ff",
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-what-comes",
        ] {
            assert_eq!(text.parse::<Span>(), sampled, "{text}");
        }
        for text in [
            "",
            "00",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-+bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
        ] {
            assert_eq!(text.parse::<Span>(), Err(()), "{text}");
        }
    }
}
