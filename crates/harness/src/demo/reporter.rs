//! Progress reporting for the demo: text lines for plain mode, and a `DemoView` for the screen.

use std::collections::VecDeque;
use std::fmt;

use tokio::sync::watch;
use tokio::time::Instant;

use super::view::{DemoView, EVENTS_MAX, Event};

/// Publishes events to the view and, in plain mode, to the line sink.
pub(super) struct Reporter<'a> {
    started: Instant,
    lines: Option<LineSink<'a>>,
    views: watch::Sender<DemoView>,
}

/// A callback that prints one line.
pub(crate) type LineSink<'a> = &'a dyn Fn(String);

impl<'a> Reporter<'a> {
    pub(super) fn new(lines: Option<LineSink<'a>>, views: watch::Sender<DemoView>) -> Self {
        Self {
            started: Instant::now(),
            lines,
            views,
        }
    }

    /// Reports an event.
    pub(super) fn log(&self, text: impl ToString) {
        let text = text.to_string();
        let event = Event {
            at: self.started.elapsed(),
            text: text.clone(),
        };
        self.update_view(|view| push(&mut view.events, event));
        if let Some(print) = self.lines {
            print(text);
        }
    }

    /// Returns whether progress is printed as lines instead of shown on the screen.
    pub(super) fn is_plain(&self) -> bool {
        self.lines.is_some()
    }

    /// Updates the published view.
    pub(super) fn update_view(&self, change: impl FnOnce(&mut DemoView)) {
        self.views.send_modify(change);
    }

    /// Returns the current view.
    pub(super) fn view(&self) -> watch::Ref<'_, DemoView> {
        self.views.borrow()
    }
}

impl fmt::Debug for Reporter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

fn push(events: &mut VecDeque<Event>, event: Event) {
    if events.len() == EVENTS_MAX {
        events.pop_front();
    }
    events.push_back(event);
}
