//! Reads the JSON of a stored revision.
//!
//! Every build must find the same value in it, so no table leads this reader. Tests: `tests.rs`.

use std::fmt;

use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Number, Value};

use super::{DUPLICATE, TextError};

pub(super) fn read(text: &[u8]) -> Result<Value, TextError> {
    let text = std::str::from_utf8(text).map_err(|error| TextError {
        place: format!("byte {}", error.valid_up_to()),
        rule: "the text is not UTF-8".to_owned(),
    })?;
    let mut reader = serde_json::Deserializer::from_str(text);
    let at = |error: &serde_json::Error| format!("line {}, column {}", error.line(), error.column());
    let Strict(value) = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let duplicate = error.inner().is_data();
        let place = if duplicate { error.path().to_string() } else { at(error.inner()) };
        TextError { place, rule: if duplicate { DUPLICATE.to_owned() } else { "the text is no valid JSON".to_owned() } }
    })?;
    let rest = reader.end();
    rest.map_err(|error| TextError { place: at(&error), rule: "unexpected text after the document".to_owned() })?;
    Ok(value)
}

/// A JSON value whose objects name each key once.
struct Strict(Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Strict, D::Error> {
        deserializer.deserialize_any(StrictVisitor).map(Strict)
    }
}

struct StrictVisitor;

impl<'de> Visitor<'de> for StrictVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("not a finite number"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Strict(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if object.contains_key(&key) {
                // The value's place in the error is the key's path.
                entries.next_value_seed(Duplicate)?;
            }
            let Strict(value) = entries.next_value()?;
            object.insert(key, value);
        }
        Ok(Value::Object(object))
    }
}

/// Fails in place of a value.
struct Duplicate;

impl<'de> DeserializeSeed<'de> for Duplicate {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, _: D) -> Result<(), D::Error> {
        Err(D::Error::custom(DUPLICATE))
    }
}
