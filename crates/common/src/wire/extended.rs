//! The fields of a request that the public [`CreateBody`](super::CreateBody) and
//! [`AlterBody`](super::AlterBody) cannot gain without breaking programs.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, StringDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::ColumnType;
use crate::sequence::TimeLayout;

/// An object with the fields `column` and `time`. All other fields go to `body`.
#[derive(Debug, Default, Serialize)]
pub struct Extended<T> {
    /// The other fields.
    #[serde(flatten)]
    pub body: T,
    /// The `column` field, if present. A client sends it in `body`.
    #[serde(skip)]
    pub column: Option<ColumnType>,
    /// The `time` field, if present.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<TimeLayout>,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Extended<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
            type Value = Extended<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Filter {
                    map,
                    column: None,
                    time: None,
                };
                let body = T::deserialize(MapAccessDeserializer::new(&mut fields))?;
                let Filter { column, time, .. } = fields;
                Ok(Extended { body, column, time })
            }
        }

        deserializer.deserialize_struct("Extended", &[], Fields(PhantomData))
    }
}

/// Takes `column` and `time` out of a map and passes the other fields through.
struct Filter<A> {
    map: A,
    column: Option<ColumnType>,
    time: Option<TimeLayout>,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Filter<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.map.next_key::<String>()? {
            match key.as_str() {
                "column" if self.column.is_some() => {
                    return Err(A::Error::duplicate_field("column"));
                }
                "column" => self.column = Some(self.map.next_value()?),
                "time" if self.time.is_some() => return Err(A::Error::duplicate_field("time")),
                "time" => self.time = Some(self.map.next_value()?),
                _ => return seed.deserialize(StringDeserializer::new(key)).map(Some),
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}
