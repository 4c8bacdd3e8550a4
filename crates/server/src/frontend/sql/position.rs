//! Moves a sequence forward for `setval` and `SETVAL`.
//!
//! A client may use each value as a block of `increment` ids: Hibernate's pooled optimizer uses the
//! ids below the value, and Entity Framework those above it. The next value must therefore be a whole
//! increment above the last used one, even if that one is not a value of the sequence.

use highwater_common::sequence::{SequenceName, Settings};

use crate::frontend::session::{ClientSession, Failure, Permission, starting_above};

/// The value to which a statement sets a sequence.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    /// No value at or below this one may be granted.
    mark: u64,
    usage: Usage,
}

/// Whether the statement's value counts as used, or may be the next id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    Used,
    Next,
}

impl Position {
    /// Returns `None` if the value is out of range.
    pub(crate) fn new(value: i128, usage: Usage) -> Option<Self> {
        let mark = match usage {
            Usage::Used => value,
            Usage::Next => value.checked_sub(1)?,
        };
        // SQL clients read ids as signed 64-bit integers, and no mark is negative.
        let mark = i64::try_from(mark).ok()?;
        let mark = u64::try_from(mark).ok()?;
        Some(Self { mark, usage })
    }

    /// Moves the sequence as [`ClientSession::set_position`] does, or creates it if a rule covers it.
    /// Returns the mark if the sequence is known to be past this position.
    pub(crate) async fn set(
        self,
        session: &ClientSession,
        name: &SequenceName,
    ) -> Result<Option<u64>, Failure> {
        let mut found = session.get(name).await?;
        if found.is_none()
            && let Some(rule) = session.rule(name)
        {
            let settings = starting_above(rule, self.mark_in(rule))?;
            if session.create_above(name, settings, self.mark).await? {
                return Ok(None);
            }
            // Another client has created the sequence since the read.
            found = session.get(name).await?;
        }
        // The increment is unknown without the sequence, so this must not advance one that is new.
        let found = found.ok_or_else(|| Failure::unknown_sequence(name))?;
        let to = self.mark_in(found.settings);
        // Applications send a low value at every start, with a token that only leases.
        session
            .set_position(name, &found, to, Permission::Lease)
            .await
    }

    /// Returns the mark that a sequence with these settings needs for this position.
    fn mark_in(self, settings: Settings) -> u64 {
        match self.usage {
            // The block of the next value must not overlap the block of the used one.
            Usage::Used => mark_after(settings, self.mark),
            // The client has chosen the next value, so it must leave room for a block itself.
            Usage::Next => self.mark,
        }
    }
}

/// Returns the mark after which the next value is at least one increment above `used`.
fn mark_after(settings: Settings, used: u64) -> u64 {
    let lowest = used.saturating_add(settings.increment().get());
    // An exhausted sequence has no next value to move.
    let Some(next) = settings.next_above(Some(used)) else {
        return used;
    };
    // The next value already leaves enough room.
    if lowest <= next {
        return used;
    }
    // A mark cannot exceed `max_value`, at which the sequence is exhausted.
    (lowest - 1).min(settings.max_value())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn next_value_is_the_first_that_is_a_whole_step_above_the_used_one(
            start in 0..200_u64,
            increment in 1..60_u64,
            used in 0..=400_u64,
        ) {
            let settings = Settings::new(start, increment, 400, Settings::MAX_LEASE_DEFAULT).unwrap();

            let mark = mark_after(settings, used);

            let mut values = (start..=400).step_by(increment.try_into().unwrap());
            prop_assert!((used..=400).contains(&mark));
            prop_assert_eq!(settings.next_above(Some(mark)), values.find(|&value| used + increment <= value));
        }
    }
}
