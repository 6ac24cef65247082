//! Refuses a field of a JSON body that a client has put into the query. The route would act without it.
//!
//! Uses the field names that serde derives. Tests: `engine/node/tests/http/mistakes.rs`.

use axum::extract::Query;
use axum::http::{StatusCode, Uri};
use serde::Deserializer;
use serde::de::{self, DeserializeOwned, Visitor};
use serde_json::Value;

use crate::api::error::ApiError;

/// Accepts a parameter with the name of a field only if the body has the same value.
pub(super) fn check_query(uri: &Uri, fields: &[&str], body: impl FnOnce() -> Value) -> Result<(), ApiError> {
    let Query(mut given) = Query::<Vec<(String, String)>>::try_from_uri(uri).unwrap_or_default();
    given.retain(|(name, _)| fields.contains(&name.as_str()));
    if given.is_empty() {
        return Ok(());
    }
    let body = body();
    let is_in_body = |name: &str, value: &str| match body.get(name) {
        Some(Value::String(text)) => text == value,
        Some(other) => value.eq_ignore_ascii_case(&other.to_string()),
        None => false,
    };
    let Some((name, _)) = given.iter().find(|(name, value)| !is_in_body(name, value)) else { return Ok(()) };
    let why = format!("`{name}` belongs in the JSON body, not in the query. Nothing was changed");
    Err(ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(why))
}

/// The fields of a struct. Any other type has none, and so has a struct with `#[serde(flatten)]`.
pub(super) fn of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut probe = Probe(&[]);
    let _no_value = T::deserialize(&mut probe);
    probe.0
}

/// A deserializer without data, which keeps the names that a type asks for.
struct Probe(&'static [&'static str]);

impl<'de> Deserializer<'de> for &mut Probe {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("no data"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
