//! The positional encoding of a [`Sequence`], in snapshots, backups and outcomes.
//!
//! The fields are the settings, the mark, the index of the last grant and a byte of flags. The layout
//! of a time-based sequence follows, from feature level 5 on. A counter has the same bytes at every
//! level.

use std::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Sequence;

const RETIRED: u8 = 1;
const TIME_BASED: u8 = 2;
/// The number of fields with a layout. The codec does not store it.
/// Not reached: no input can exceed it.
const FIELDS_MAX: usize = 5;

impl Serialize for Sequence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let flags = u8::from(self.retired) * RETIRED + u8::from(self.time.is_some()) * TIME_BASED;
        let mut fields = serializer.serialize_tuple(FIELDS_MAX)?;
        fields.serialize_element(&self.settings)?;
        fields.serialize_element(&self.high)?;
        fields.serialize_element(&self.last_grant_index)?;
        fields.serialize_element(&flags)?;
        if let Some(layout) = &self.time {
            fields.serialize_element(layout)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Sequence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(FIELDS_MAX, Fields)
    }
}

struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = Sequence;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Sequence, A::Error> {
        let settings = next(&mut fields)?;
        let high = next(&mut fields)?;
        let last_grant_index = next(&mut fields)?;
        let flags: u8 = next(&mut fields)?;
        let time = match flags & !RETIRED {
            0 => None,
            TIME_BASED => Some(next(&mut fields)?),
            _ => return Err(Error::custom("unknown flags")),
        };
        Ok(Sequence {
            settings,
            high,
            last_grant_index,
            retired: flags & RETIRED != 0,
            time,
        })
    }
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(fields: &mut A) -> Result<T, A::Error> {
    let field = fields.next_element()?;
    field.ok_or_else(|| Error::custom("a field is missing"))
}
