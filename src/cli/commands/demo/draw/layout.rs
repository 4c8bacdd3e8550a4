//! The layout of the demo screen. In a small terminal, the most important sections get space first.

use highwater_harness::demo_view::DemoView;
use ratatui::layout::Rect;

use super::workers;

/// The workers are shown only if this height remains for the events: a border and 3 lines.
const EVENTS_MIN_WITH_WORKERS: u16 = 4;
/// Minimum height of the events section: a border and 1 line.
const EVENTS_MIN: u16 = 2;

/// The area of each section, from top to bottom. A section that does not fit has zero height.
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
    /// Computes the layout of `view` within `area`.
    pub(super) fn of(area: Rect, view: &DemoView) -> Self {
        let mut left = area.height;
        let mut take = |height: u16| {
            let taken = height.min(left);
            left -= taken;
            taken
        };
        // Allocate heights in order of importance, then assign positions from top to bottom.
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
