//! Quota rules, which limit the leases at this node by sequence name or prefix.

use std::num::{NonZeroU32, NonZeroU64};
use std::str::FromStr;

use highwater_common::sequence::{Scope, TokenLimits};
use serde::Deserialize;

/// The maximum number of rules per node. Every lease is checked against all of them.
/// Test: `quota_rule_count_is_limited`.
pub(super) const QUOTA_RULES_MAX: usize = 64;

/// A quota rule with one or more limits, written as `photos* requests_per_second=50
/// ids_per_second=10000 lease_max=1000`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct QuotaRule {
    /// The sequences to which the rule applies.
    pub(crate) names: Scope,
    /// The limits, shared by all matching sequences.
    pub(crate) limits: TokenLimits,
}

/// The error for a string that is not a valid quota rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a valid quota; use a sequence name or prefix followed by limits, for example \
     'photos* requests_per_second=50 ids_per_second=10000 lease_max=1000'"
)]
pub struct QuotaRuleError {
    text: String,
}

impl FromStr for QuotaRule {
    type Err = QuotaRuleError;

    fn from_str(text: &str) -> Result<Self, QuotaRuleError> {
        parse(text).ok_or_else(|| QuotaRuleError {
            text: text.to_owned(),
        })
    }
}

impl TryFrom<String> for QuotaRule {
    type Error = QuotaRuleError;

    fn try_from(text: String) -> Result<Self, QuotaRuleError> {
        text.parse()
    }
}

fn parse(text: &str) -> Option<QuotaRule> {
    let mut words = text.split_whitespace();
    let names = format!("lease:{}", words.next()?).parse().ok()?;
    let mut limits = TokenLimits::default();
    for word in words {
        let (name, value) = word.split_once('=')?;
        // Each limit may appear only once.
        let is_new = match name {
            "requests_per_second" => limits
                .requests_per_second
                .replace(value.parse::<NonZeroU32>().ok()?)
                .is_none(),
            "ids_per_second" => limits
                .ids_per_second
                .replace(value.parse::<NonZeroU64>().ok()?)
                .is_none(),
            "lease_max" => limits
                .lease_max
                .replace(value.parse::<NonZeroU32>().ok()?)
                .is_none(),
            _ => false,
        };
        if !is_new {
            return None;
        }
    }
    (limits != TokenLimits::default()).then_some(QuotaRule { names, limits })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn quota_rule_count_is_limited() {
        let rule: QuotaRule = "photos lease_max=1".parse().unwrap();
        let address = || "127.0.0.1:0".parse().unwrap();
        let mut config = Config::new("d".into(), address(), address());

        assert!(
            config
                .set_quotas(vec![rule.clone(); QUOTA_RULES_MAX])
                .is_ok()
        );
        let error = config
            .set_quotas(vec![rule; QUOTA_RULES_MAX + 1])
            .unwrap_err();

        let text = "65 quotas exceed the limit of 64; use a prefix to cover several sequences with one quota";
        assert_eq!(error.to_string(), text);
        assert_eq!(config.quotas.len(), QUOTA_RULES_MAX);
    }

    #[test]
    fn quota_rule_parses_and_rejects_invalid_text() {
        let rule: QuotaRule = "photos.* ids_per_second=100  lease_max=7".parse().unwrap();

        assert!(rule.names.leases(&"photos.1".parse().unwrap()));
        assert!(!rule.names.leases(&"albums".parse().unwrap()));
        let ids = rule.limits.ids_per_second;
        let lease = rule.limits.lease_max;
        assert_eq!((ids, lease), (NonZeroU64::new(100), NonZeroU32::new(7)));
        for invalid in [
            "",
            "photos",
            "photos 5",
            "photos ids_per_second=0",
            "photos ids_per_second=-1",
            "photos ids_per_second=1 ids_per_second=2",
            "photos connections=5",
            "a/b lease_max=1",
        ] {
            let error = invalid.parse::<QuotaRule>().unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("{invalid:?} is not a valid quota")),
                "{error}"
            );
        }
    }
}
