//! Integers that survive any JSON parser, including those that store numbers as doubles.

use std::fmt;

use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::sequence::{IdForm, NUMBER_SAFE_MAX};

/// An integer from 0 to 2^64 inclusive, encoded in JSON as a number or as a string of digits. It is
/// never rounded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Number {
    value: u128,
    form: IdForm,
}

impl Number {
    /// Creates a number that is serialized in the given form.
    #[must_use]
    pub fn new(value: impl Into<u128>, form: IdForm) -> Self {
        Self {
            value: value.into(),
            form,
        }
    }

    /// Returns the value, or `None` if it does not fit in a `u64`.
    #[must_use]
    pub fn get(self) -> Option<u64> {
        u64::try_from(self.value).ok()
    }

    /// Returns the JSON form in which the number was parsed or will be serialized.
    #[must_use]
    pub fn form(self) -> IdForm {
        self.form
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

/// Chooses a form that every JSON parser reads exactly: a number up to 2^53 − 1, and a string above
/// that.
impl From<u64> for Number {
    fn from(value: u64) -> Self {
        let form = if value <= NUMBER_SAFE_MAX {
            IdForm::Number
        } else {
            IdForm::Text
        };
        Self::new(value, form)
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.form, self.get()) {
            (IdForm::Number, Some(value)) => serializer.serialize_u64(value),
            (IdForm::Number, None) | (IdForm::Text, _) => serializer.collect_str(&self.value),
        }
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Digits;

        impl Visitor<'_> for Digits {
            type Value = Number;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an integer from 0 to 2^64 - 1, as a number or a string of digits")
            }

            fn visit_u64<E: de::Error>(self, value: u64) -> Result<Number, E> {
                Ok(Number::new(value, IdForm::Number))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Number, E> {
                let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
                let value = text
                    .parse::<u128>()
                    .ok()
                    .filter(|value| digits && *value <= 1 << 64);
                value
                    .map(|value| Number::new(value, IdForm::Text))
                    .ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
            }
        }

        deserializer.deserialize_any(Digits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_round_trips_in_both_forms() {
        let all = u128::from(u64::MAX);
        for (value, form, json) in [
            (7, IdForm::Number, "7"),
            (7, IdForm::Text, "\"7\""),
            (all, IdForm::Text, "\"18446744073709551615\""),
            (all + 1, IdForm::Text, "\"18446744073709551616\""),
        ] {
            let number = Number::new(value, form);

            assert_eq!(serde_json::to_string(&number).unwrap(), json);
            assert_eq!(serde_json::from_str::<Number>(json).unwrap(), number);
        }
    }

    #[test]
    fn unsafe_integer_is_serialized_as_string() {
        for (value, json) in [
            (NUMBER_SAFE_MAX, "9007199254740991"),
            (NUMBER_SAFE_MAX + 1, "\"9007199254740992\""),
        ] {
            assert_eq!(serde_json::to_string(&Number::from(value)).unwrap(), json);
        }
    }

    // A large integer must never be rounded silently.
    #[test]
    fn unsafe_integer_is_parsed_exactly() {
        for json in ["9007199254740993", "\"9007199254740993\""] {
            let number: Number = serde_json::from_str(json).unwrap();

            assert_eq!(number.get(), Some(9_007_199_254_740_993));
        }
    }

    #[test]
    fn non_integer_or_out_of_range_value_is_rejected() {
        for json in [
            "-1",
            "1.5",
            "1e3",
            "18446744073709551616",
            "\"\"",
            "\"+1\"",
            "\"1.0\"",
            "\"-1\"",
            "null",
            "true",
            "\"18446744073709551617\"",
        ] {
            assert!(serde_json::from_str::<Number>(json).is_err(), "{json}");
        }
    }
}
