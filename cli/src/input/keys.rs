//! Where records get their partition keys.

use serde_json::Value;

use super::NOT_UTF_8;

/// How many of a record's field names an error lists.
const NAMES_SHOWN: usize = 12;

pub enum Keys {
    /// The same key for all records.
    Fixed(String),
    /// A field of the record's JSON.
    Field(String),
    /// The record's position: the same key when the input is read again.
    Position,
    /// Spreads the records over all shards.
    Random,
}

impl Keys {
    pub fn key(&self, position: u64, data: &[u8]) -> Result<String, String> {
        match self {
            Keys::Fixed(key) => Ok(key.clone()),
            Keys::Field(field) => field_text(data, field),
            Keys::Position => Ok(format!("line-{position}")),
            Keys::Random => Ok(format!("{:016x}", braid_env::random::u64())),
        }
    }
}

/// The text of a JSON object's field. `a.b` is the field b of the object a, or else the field with that very name.
fn field_text(data: &[u8], field: &str) -> Result<String, String> {
    let text = str::from_utf8(data).map_err(|_| NOT_UTF_8)?;
    let object: Value = serde_json::from_str(text).map_err(|e| {
        format!("not JSON: {e}\nFor a CSV file, add --format csv; for JSON that spans lines, --format json.")
    })?;
    match field.split('.').try_fold(&object, |value, name| value.get(name)).or_else(|| column(&object, field)) {
        Some(Value::String(text)) if !text.is_empty() => Ok(text.clone()),
        Some(Value::Number(number)) => Ok(number.to_string()),
        Some(Value::Bool(bool)) => Ok(bool.to_string()),
        Some(other) => Err(format!("field {field:?} is {:.80}, which can't be a key", other.to_string())),
        None => {
            let names = object.as_object().into_iter().flat_map(|fields| fields.keys()).take(NAMES_SHOWN);
            Err(format!("no field {field:?} among {:?}", names.collect::<Vec<_>>()))
        }
    }
}

/// The field with this name, or else the only one that differs from it in case.
fn column<'v>(object: &'v Value, name: &str) -> Option<&'v Value> {
    let mut similar = object.as_object()?.iter().filter(|(other, _)| other.to_lowercase() == name.to_lowercase());
    object.get(name).or_else(|| similar.next().filter(|_| similar.next().is_none()).map(|(_, value)| value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_from_fields() {
        let line = br#"{"device":{"id":"p-1"},"n":7,"on":true,"empty":"","list":[1],"No.":"007"}"#;
        for (field, key) in [("device.id", "p-1"), ("n", "7"), ("on", "true"), ("No.", "007"), ("NO.", "007")] {
            assert_eq!(field_text(line, field), Ok(key.into()));
        }
        for bad in ["device", "empty", "list", "nothing", "device.id.x"] {
            assert!(field_text(line, bad).is_err(), "{bad}");
        }
        assert!(field_text(br#"{"Id":1,"ID":2}"#, "id").is_err());
        assert!(field_text(b"not json", "a").is_err());
    }
}
