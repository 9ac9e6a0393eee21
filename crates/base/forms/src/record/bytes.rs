//! Reads the bytes of a key, a value or a header from JSON: as text, base64 or hex.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

/// The content of a string, or other JSON as it was typed. `None` for null.
pub(super) fn json_to_text(json: &RawValue) -> Result<Option<String>, String> {
    match json.get() {
        "null" => Ok(None),
        string if string.starts_with('"') => serde_json::from_str(string)
            .map_err(|_| "a string has half a character in a \\u escape".to_owned()),
        other => Ok(Some(other.to_owned())),
    }
}

/// Decodes the field `name` (such as `key`, `key_base64` or `key_hex`) into `bytes`. Ignores null.
/// Fails if another of the three fields has already set them.
pub(super) fn decode_bytes_field(
    bytes: &mut Option<Vec<u8>>,
    name: &str,
    json: &RawValue,
) -> Result<(), String> {
    let Some(text) = json_to_text(json)? else {
        return Ok(());
    };
    let (field, encoding) = name.split_once('_').unwrap_or((name, ""));
    let is_string = json.get().starts_with('"');
    let decoded = match encoding {
        "hex" => hex::decode(&text)
            .ok()
            .filter(|_| is_string)
            .ok_or_else(|| format!("{name} must be text of pairs of hexadecimal digits"))?,
        "base64" if !is_string => return Err(format!("{name} must be text")),
        "base64" => STANDARD
            .decode(text)
            .map_err(|error| format!("{name} is invalid: {error}"))?,
        _ => text.into_bytes(),
    };

    match bytes.replace(decoded) {
        Some(_) => Err(format!(
            "give only one of {field}, {field}_base64 and {field}_hex"
        )),
        None => Ok(()),
    }
}
