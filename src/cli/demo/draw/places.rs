//! Which part of a screen is where. What matters most is there in the smallest window.

use ratatui::layout::Rect;

use super::workers;
use crate::chaos::demo_view::DemoView;

/// A rule and three lines: fewer events say too little beside the workers.
const EVENTS_MIN_WITH_WORKERS: u16 = 4;
/// A rule and a line.
const EVENTS_MIN: u16 = 2;

/// The places, from the top down. Those for which there is no room are empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ScreenLayout {
    pub(super) header: Rect,
    pub(super) nodes: Rect,
    pub(super) stats: Rect,
    pub(super) workers: Rect,
    pub(super) events: Rect,
    pub(super) keys: Rect,
}

impl ScreenLayout {
    /// The places of a run in this area.
    pub(super) fn of(area: Rect, view: &DemoView) -> Self {
        let mut left = area.height;
        let mut take = |height: u16| {
            let taken = height.min(left);
            left -= taken;
            taken
        };
        // By weight, and then by place.
        let header = take(2);
        let nodes = take(rows(view.nodes.len()).saturating_add(2));
        let keys = take(1);
        let stats = take(3);
        let lines = workers::lines(view.stats.workers.len(), area.width);
        let mut workers = rows(lines).saturating_add(1);
        if left < workers.saturating_add(EVENTS_MIN_WITH_WORKERS) {
            workers = 0;
        }
        let events = left - workers;
        let events = if events < EVENTS_MIN { 0 } else { events };
        let mut y = area.y;
        let mut below = |height| {
            let section = Rect { y, height, ..area };
            y += height;
            section
        };
        Self {
            header: below(header),
            nodes: below(nodes),
            stats: below(stats),
            workers: below(workers),
            events: below(events),
            keys: Rect {
                y: area.bottom() - keys,
                height: keys,
                ..area
            },
        }
    }
}

fn rows(count: usize) -> u16 {
    u16::try_from(count).unwrap_or(u16::MAX)
}
