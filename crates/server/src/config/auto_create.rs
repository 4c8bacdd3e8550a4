//! Auto-create rules, which determine the missing sequences that a lease creates, and their
//! settings.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use highwater_common::sequence::{RangeCount, SequenceName, Settings};

/// The maximum number of rules per node. A lease may be checked against all of them.
/// Test: `duplicate_or_too_many_rules_are_rejected`.
const AUTO_CREATE_RULES_MAX: usize = 64;

/// How this node handles a lease of a sequence that does not exist. Without a matching rule it
/// rejects the lease, so that a typo cannot start a second id space.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutoCreate {
    /// The rules, longest prefix first.
    rules: Vec<AutoCreateRule>,
}

/// A rule for the names with one prefix, written as `order:* max_value=99999 expire=ignore`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutoCreateRule {
    prefix: String,
    pub(crate) settings: Settings,
    /// Whether a Redis `EXPIRE` succeeds without effect.
    pub(crate) ignores_expiry: bool,
    /// False for the rule of `--auto-create`, which does not apply to SQL.
    pub(crate) is_prefix_rule: bool,
}

/// An error in the auto-create rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AutoCreateError {
    /// One rule is invalid.
    #[error("{text:?} is not a valid rule: {reason}")]
    Invalid {
        /// The rule.
        text: String,
        /// The problem and its fix.
        reason: String,
    },
    /// Two rules have this prefix.
    #[error("--auto-create-prefix has two rules for {0}*; remove one")]
    Duplicate(String),
    /// There are too many rules.
    #[error(
        "--auto-create-prefix has {0} rules, and the limit is {AUTO_CREATE_RULES_MAX}; use shorter \
         prefixes"
    )]
    TooMany(usize),
}

impl AutoCreate {
    /// Fails if there are too many rules, or two for one prefix.
    pub fn new(mut rules: Vec<AutoCreateRule>) -> Result<Self, AutoCreateError> {
        if rules.len() > AUTO_CREATE_RULES_MAX {
            return Err(AutoCreateError::TooMany(rules.len()));
        }
        let mut seen = BTreeSet::new();
        if let Some(rule) = rules.iter().find(|rule| !seen.insert(&rule.prefix)) {
            return Err(AutoCreateError::Duplicate(rule.prefix.clone()));
        }
        rules.sort_by_key(|rule| std::cmp::Reverse(rule.prefix.len()));
        Ok(Self { rules })
    }

    /// Also creates the names that match no rule, with the default settings (`--auto-create`).
    #[must_use]
    pub fn with_fallback(mut self) -> Self {
        self.rules.push(AutoCreateRule::default());
        self
    }

    /// Returns the rule with the longest prefix of this name.
    pub(crate) fn rule(&self, name: &SequenceName) -> Option<&AutoCreateRule> {
        let mut rules = self.rules.iter();
        rules.find(|rule| name.as_str().starts_with(&rule.prefix))
    }
}

impl FromStr for AutoCreateRule {
    type Err = AutoCreateError;

    fn from_str(text: &str) -> Result<Self, AutoCreateError> {
        parse(text).map_err(|reason| AutoCreateError::Invalid {
            text: text.to_owned(),
            reason,
        })
    }
}

fn parse(text: &str) -> Result<AutoCreateRule, String> {
    let mut words = text.split_whitespace();
    let prefix = words.next().and_then(|word| word.strip_suffix('*'));
    let prefix = prefix
        .filter(|prefix| prefix.is_empty() || prefix.parse::<SequenceName>().is_ok())
        .ok_or("start with a prefix and *, for example 'order:* max_value=99999'")?;
    let mut values = BTreeMap::new();
    for word in words {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        if values.insert(key, value).is_some() {
            return Err(format!("{key} appears twice"));
        }
    }
    let ignores_expiry = match values.remove("expire") {
        None | Some("reject") => false,
        Some("ignore") => true,
        Some(_) => return Err("use expire=ignore or expire=reject".to_owned()),
    };
    let mut number = |key, default| match values.remove(key) {
        None => Ok(default),
        Some(value) => u64::from_str(value).or(Err(format!("{key} must be a whole number"))),
    };
    let [start, increment, max_value, cache, max_lease] = Settings::default().numbers();
    let start = number("start", start)?;
    let increment = number("increment", increment)?;
    let max_value = number("max_value", max_value)?;
    let cache = u32::try_from(number("cache", cache)?).or(Err("cache must be 0 to 2^32 - 1"))?;
    let max_lease = RangeCount::try_from(number("max_lease", max_lease)?)
        .or(Err("max_lease must be 1 to 2^32 - 1"))?;
    if let Some(key) = values.keys().next() {
        return Err(format!(
            "unknown setting {key}; use start, increment, max_value, cache, max_lease or expire"
        ));
    }
    let settings = Settings::new(start, increment, max_value, max_lease);
    Ok(AutoCreateRule {
        prefix: prefix.to_owned(),
        settings: settings
            .map_err(|error| error.to_string())?
            .with_cache(cache.into()),
        ignores_expiry,
        is_prefix_rule: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(texts: &[&str]) -> Result<AutoCreate, AutoCreateError> {
        AutoCreate::new(texts.iter().map(|text| text.parse().unwrap()).collect())
    }

    #[test]
    fn longest_prefix_takes_precedence_over_shorter_ones_and_the_fallback() {
        let full = "a:b* start=2 increment=3 max_value=4 cache=5 max_lease=6";
        let rules = rules(&["a* start=7 expire=ignore", full]).unwrap();
        let find = |rules: &AutoCreate, name: &str| {
            let rule = rules.rule(&name.parse().unwrap());
            rule.map(|rule| (rule.settings.numbers(), rule.ignores_expiry))
        };
        assert_eq!(find(&rules, "b"), None);

        let rules = rules.with_fallback();

        assert_eq!(find(&rules, "a:b1"), Some(([2, 3, 4, 5, 6], false)));
        assert!(matches!(find(&rules, "a:c"), Some(([7, ..], true))));
        assert_eq!(
            find(&rules, "b"),
            Some((Settings::default().numbers(), false))
        );
    }

    #[test]
    fn invalid_rules_are_rejected_with_the_reason() {
        for (text, reason) in [
            ("", "start with a prefix"),
            ("order:", "start with a prefix"),
            ("a*b*", "start with a prefix"),
            ("a* start=1 start=1", "start appears twice"),
            ("a* start", "start must be a whole number"),
            ("a* max_value=-1", "max_value must be a whole number"),
            ("a* increment=0", "increment must be at least 1"),
            ("a* start=9 max_value=8", "below start"),
            ("a* cache=4294967296", "cache must be"),
            ("a* max_lease=0", "max_lease must be"),
            ("a* expire=60", "use expire=ignore"),
            ("a* ttl=60", "unknown setting ttl"),
        ] {
            let error = text.parse::<AutoCreateRule>().unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn duplicate_or_too_many_rules_are_rejected() {
        let duplicate = AutoCreateError::Duplicate("a".to_owned());
        assert_eq!(rules(&["a*", "b*", "a* start=2"]), Err(duplicate));
        let many = |count| {
            (0..count)
                .map(|n| format!("p{n}*").parse().unwrap())
                .collect()
        };
        assert!(AutoCreate::new(many(AUTO_CREATE_RULES_MAX)).is_ok());
        let too_many = AutoCreate::new(many(AUTO_CREATE_RULES_MAX + 1));
        assert_eq!(too_many, Err(AutoCreateError::TooMany(65)));
    }
}
