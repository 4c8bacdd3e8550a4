//! How a run says how it goes: in lines, for a log, and in a view, for a screen.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::view::{DemoView, EVENTS_MAX, Event};

/// What is told is told to both: whoever does not follow hears nothing.
pub(super) struct Reporter<'a> {
    started: Instant,
    lines: Option<LineSink<'a>>,
    views: watch::Sender<DemoView>,
}

/// What takes lines, and how often one is to tell how it goes.
pub(crate) type LineSink<'a> = (&'a dyn Fn(String), Duration);

impl<'a> Reporter<'a> {
    pub(super) fn new(lines: Option<LineSink<'a>>, views: watch::Sender<DemoView>) -> Self {
        Self {
            started: Instant::now(),
            lines,
            views,
        }
    }

    /// Tells what happened.
    pub(super) fn log(&self, text: impl ToString) {
        let text = text.to_string();
        let event = Event {
            at: self.started.elapsed(),
            text: text.clone(),
        };
        self.update_view(|view| push(&mut view.events, event));
        if let Some((print, _)) = self.lines {
            print(text);
        }
    }

    /// How often a line is to tell how it goes; never, where a screen shows it.
    pub(super) fn line_interval(&self) -> Option<Duration> {
        self.lines.map(|(_, interval)| interval)
    }

    /// Tells how something is from now on.
    pub(super) fn update_view(&self, change: impl FnOnce(&mut DemoView)) {
        self.views.send_modify(change);
    }

    /// What is known now.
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
