//! Reads the limit from a `quota` error.
//!
//! Nodes report the limit only in the error's text, and a token with a lease scope cannot query its
//! own limits. Callers must handle `None`, because the text may change.

use highwater_common::wire::{Problem, ProblemCode};

/// Parses the exceeded rate from text such as "more than 100 values a second".
pub(crate) fn ids_per_second(problem: &Problem) -> Option<u32> {
    let (number, unit) = number_after("more than ", problem)?;
    (problem.retryable && matches!(unit, "values" | "ids")).then_some(number)
}

/// Parses the largest allowed lease from text such as "lease at most 50 at once".
pub(crate) fn lease_max(problem: &Problem) -> Option<u32> {
    number_after("at most ", problem).map(|(number, _)| number)
}

/// Returns the number that follows `prefix`, and the word after the number.
fn number_after<'a>(prefix: &str, problem: &'a Problem) -> Option<(u32, &'a str)> {
    if problem.code != ProblemCode::Quota.name() {
        return None;
    }
    let mut words = problem.detail.split_once(prefix)?.1.split(' ');
    let number = words.next()?.parse().ok()?;
    Some((number, words.next().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quota_on_ids_is_read_as_a_rate_of_ids() {
        let rate = |detail: &str| {
            let mut problem = ProblemCode::Quota.problem(detail.to_owned(), "");
            problem.retryable = true;
            ids_per_second(&problem)
        };

        assert_eq!(rate("more than 100 values a second"), Some(100));
        assert_eq!(rate("more than 100 requests per second"), None);
        assert_eq!(rate("more than 100 concurrent connections"), None);
    }
}
