//! Derives an OpenAPI schema from each spec type. It validates objects as they are read, and is printed in the CRDs.
//! Pure.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use vipcast_base::message::Message;
use vipcast_settings::shortened;

/// Why an object cannot be applied. The text names the field and the remedy, and never quotes a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Invalid(pub(super) Message);

impl Invalid {
    pub(super) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self(Message::new(cause, remedy))
    }
}

/// Formats an [`Invalid`] without a remedy of its own.
macro_rules! invalid {
    ($($arguments:tt)*) => {
        super::schema::Invalid(vipcast_base::message::Message::plain(format!($($arguments)*)))
    };
}

pub(super) use invalid;

/// A type with an OpenAPI schema.
pub(super) trait Schema {
    fn schema() -> Value;
}

/// Implements [`Schema`] for Rust types that map to one OpenAPI type.
macro_rules! scalars {
    ($($type:ty: $name:literal),*) => {
        $(impl Schema for $type {
            fn schema() -> Value {
                json!({"type": $name})
            }
        })*
    };
}

scalars!(String: "string", bool: "boolean", u8: "integer", u16: "integer", u32: "integer", i64: "integer");

impl<T: Schema> Schema for Option<T> {
    fn schema() -> Value {
        T::schema()
    }
}

impl<T: Schema> Schema for Vec<T> {
    fn schema() -> Value {
        json!({"type": "array", "items": T::schema()})
    }
}

impl<T: Schema> Schema for BTreeMap<String, T> {
    fn schema() -> Value {
        json!({"type": "object", "additionalProperties": T::schema()})
    }
}

/// One field of an object.
pub(super) struct Field {
    pub(super) name: &'static str,
    /// The schema of its type.
    pub(super) schema: Value,
    /// Further keywords as a JSON object, or an empty string.
    pub(super) keywords: &'static str,
}

/// The schema of an object with these fields.
pub(super) fn object(fields: Vec<Field>) -> Value {
    let mut properties = Map::new();
    for Field { name, mut schema, keywords } in fields {
        // The empty string of a field without keywords is not JSON, so it adds nothing.
        if let Ok(Value::Object(keywords)) = serde_json::from_str(keywords)
            && let Value::Object(schema) = &mut schema
        {
            schema.extend(keywords);
        }
        properties.insert(name.to_owned(), schema);
    }
    json!({"type": "object", "properties": properties})
}

/// Declares structs of optional fields, with their [`Schema`]. Each field has its JSON name, its Rust name and type,
/// and optionally further schema keywords:
///
/// ```text
/// "peerPort" port: u16 = {"minimum": 0, "maximum": 65535},
/// ```
macro_rules! specs {
    ($($(#[$meta:meta])* struct $name:ident {
        $($json:literal $field:ident: $type:ty $(= $keywords:tt)?,)*
    })*) => {$(
        $(#[$meta])*
        #[derive(Default, serde::Deserialize)]
        #[serde(default)]
        pub(super) struct $name {
            $(#[serde(rename = $json)] pub(super) $field: $type,)*
        }

        impl super::schema::Schema for $name {
            fn schema() -> serde_json::Value {
                super::schema::object(vec![
                    $(super::schema::Field {
                        name: $json,
                        schema: <$type as super::schema::Schema>::schema(),
                        keywords: stringify!($($keywords)?),
                    },)*
                ])
            }
        }
    )*};
}

pub(super) use specs;

/// Reads a spec, and adds a warning for each unknown field. No error quotes a string, which may be a password.
pub(super) fn read<T: Schema + DeserializeOwned + Default>(
    spec: &Value,
    warnings: &mut Vec<Message>,
) -> Result<T, Invalid> {
    // An object may omit its spec, because every field is optional.
    if spec.is_null() {
        return Ok(T::default());
    }
    validate(spec, &T::schema(), "spec", warnings)?;
    // serde's message may quote a value, so it is dropped.
    T::deserialize(spec).map_err(|_| invalid!("spec does not match the schema"))
}

/// Checks the types and integer ranges in `value`. `path` is its position, for messages.
fn validate(value: &Value, schema: &Value, path: &str, warnings: &mut Vec<Message>) -> Result<(), Invalid> {
    let expected = schema.get("type").and_then(Value::as_str).unwrap_or_default();
    match (expected, value) {
        ("string", Value::String(_)) | ("boolean", Value::Bool(_)) => {}
        ("integer", Value::Number(number)) => {
            let limit = |keyword| schema.get(keyword).and_then(Value::as_i64);
            let min = limit("minimum").unwrap_or(i64::MIN);
            let max = limit("maximum").unwrap_or(i64::MAX);
            if !number.as_i64().is_some_and(|number| (min..=max).contains(&number)) {
                return Err(Invalid::new(
                    format!("{path} {number} is out of range"),
                    format!("expected {min} to {max}"),
                ));
            }
        }
        ("array", Value::Array(items)) => {
            for item in items {
                validate(item, schema.get("items").unwrap_or(&Value::Null), path, warnings)?;
            }
        }
        ("object", Value::Object(fields)) => {
            for (name, field) in fields {
                // A struct declares each field, and a map has one schema for all of its values.
                let field_schema = schema.get("properties").and_then(|properties| properties.get(name));
                match field_schema.or_else(|| schema.get("additionalProperties")) {
                    Some(schema) => validate(field, schema, &format!("{path}.{name}"), warnings)?,
                    None => warnings.push(Message::plain(format!(
                        "{path} has the unknown field {}, which has no effect",
                        shortened(name)
                    ))),
                }
            }
        }
        _ => return Err(Invalid::new(format!("{path} has the wrong type"), format!("expected {expected}"))),
    }
    Ok(())
}
