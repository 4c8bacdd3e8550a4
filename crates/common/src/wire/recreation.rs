//! Finds the settings that a request to create a retired sequence would lose.

use super::{CreateBody, Number};
use crate::sequence::{Settings, TimeLayout};

impl CreateBody {
    /// Returns this request with the settings of a retired sequence that it omits, except those that
    /// had their defaults. Returns `None` if it omits no such setting.
    #[doc(hidden)]
    #[must_use]
    pub fn completed_from(&self, retired: Settings, time: Option<TimeLayout>) -> Option<Self> {
        let has_max_value = self.max_value.is_some() || self.column.is_some();
        let others = [self.start, self.increment, self.cache, self.max_lease];
        // No value of `time` selects a counter, so a request with all other settings does.
        if has_max_value && others.iter().all(Option::is_some) {
            return None;
        }
        let default = Settings::default();
        let default_max_value = time.map_or(default.max_value(), TimeLayout::default_max_value);
        let default_max_lease = time.map_or(default.max_lease(), |layout| {
            layout.fit(default.max_lease(), retired.increment())
        });
        let [start, increment, max_value, cache, max_lease] = retired.numbers();
        let chosen = |value: u64, default: u64| (value != default).then(|| Number::from(value));
        let max_value = chosen(max_value, default_max_value).filter(|_| !has_max_value);
        let max_lease = chosen(max_lease, default_max_lease.get().into());
        let completed = Self {
            start: self.start.or(chosen(start, default.start())),
            increment: (self.increment).or(chosen(increment, default.increment().get())),
            max_value: self.max_value.or(max_value),
            column: self.column,
            cache: self.cache.or(chosen(cache, default.cache())),
            max_lease: self.max_lease.or(max_lease),
            time: self.time.or(time),
        };
        (completed != *self).then_some(completed)
    }
}
