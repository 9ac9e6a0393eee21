//! Reads a schema from a file or from standard input, and finds out its language.

use std::io::{self, ErrorKind, IsTerminal, Read};
use std::path::Path;

use registry::{Format, Submission};
use schemas::limits::TEXT_BYTES_MAX;
use serde_json::Value;

use super::server::RegistryClient;
use crate::cli::schema::FileArgs;
use crate::failure::Failure;
use crate::verbs::produce::decode_text;

/// Enough for the largest schema in UTF-16.
const FILE_BYTES_MAX: u64 = 4 * TEXT_BYTES_MAX as u64;

/// Reads a schema from `file`, and builds what the registry needs to register or check it. A
/// reference to the latest version, which is -1 here, gets that version's number, because not every
/// registry accepts "latest" there.
pub(super) async fn load_schema_file(
    registry: &RegistryClient,
    file: &Path,
    args: &FileArgs,
) -> Result<Submission, Failure> {
    let name = if file == "-" {
        "standard input".into()
    } else {
        file.to_string_lossy()
    };
    let schema = read_schema_text(file).map_err(|error| match error.kind() {
        ErrorKind::NotFound => Failure::not_found(format!("there is no file {name}")),
        ErrorKind::InvalidData => Failure::usage(format!("{name} is no text; save it as UTF-8")),
        _ => Failure::usage(format!("cannot read {name}: {error}")),
    })?;
    if schema.trim().is_empty() {
        return Err(Failure::usage(format!("{name} is empty")));
    }

    let format = args
        .format
        .or_else(|| guess_format(file, &schema))
        .ok_or_else(|| {
            Failure::usage(format!(
                "{name} could be Avro or JSON Schema; give --type avro or --type json"
            ))
        })?;
    let mut references = args.reference.clone();
    for reference in references
        .iter_mut()
        .filter(|reference| reference.version == -1)
    {
        reference.version = super::subjects::fetch_version(registry, &reference.subject, None)
            .await?
            .version;
    }
    Ok(Submission {
        schema,
        schema_type: format.to_string(),
        references,
        ..Submission::default()
    })
}

/// Reads the text of a schema from a file, or from standard input for `-`. Fails if it is too
/// large.
fn read_schema_text(file: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if file == "-" {
        if io::stdin().is_terminal() {
            eprintln!("type the schema; Ctrl-D ends it");
        }
        io::stdin()
            .take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
    } else {
        #[expect(
            clippy::disallowed_methods,
            reason = "it can be a pipe, as in <(git show ...)"
        )]
        std::fs::File::open(file)?
            .take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
    }

    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "a schema has at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    io::read_to_string(decode_text(bytes.as_slice())?)
}

/// Guesses the language of a schema from its file's extension and its text. `None` for a text such
/// as `{"type": "string"}`, which is valid as Avro and as JSON Schema. Both use `.json`.
fn guess_format(file: &Path, text: &str) -> Option<Format> {
    match file
        .extension()
        .unwrap_or_default()
        .to_ascii_lowercase()
        .to_str()
    {
        Some("avsc" | "avro") => return Some(Format::Avro),
        Some("proto") => return Some(Format::Protobuf),
        _ => {}
    }

    let json = match serde_json::from_str(text) {
        Ok(json @ Value::Object(_)) => json,
        Ok(Value::Bool(_)) => return Some(Format::Json),
        Ok(_) => return Some(Format::Avro),
        // The text is broken JSON. Either format's parser names the position of the error.
        Err(_) if text.trim_start().starts_with(['{', '[', '"']) => return Some(Format::Avro),
        Err(_) => return Some(Format::Protobuf),
    };

    let has_any_key = |names: &[&str]| names.iter().any(|name| json.get(name).is_some());
    match json["type"].as_str() {
        _ if has_any_key(&["$schema", "$id", "$ref", "$defs"]) => Some(Format::Json),
        Some("record" | "error" | "enum" | "fixed" | "map") => Some(Format::Avro),
        Some("int" | "long" | "float" | "double" | "bytes") => Some(Format::Avro),
        _ if has_any_key(&["logicalType", "fields"]) || json["items"].is_string() => {
            Some(Format::Avro)
        }
        Some("string" | "boolean" | "null" | "array") => None,
        _ => Some(Format::Json),
    }
}

#[cfg(test)]
mod tests {
    use registry::Format::{Avro, Json, Protobuf};

    #[test]
    fn the_extension_or_the_content_tells_the_language() {
        for (file, text, format) in [
            ("a.AVSC", r#"{"type": "string"}"#, Some(Avro)),
            ("a.json", r#"{"type": "record"}"#, Some(Avro)),
            ("a.json", r#"{"type": "string"}"#, None),
            ("-", r#"["null", "int"]"#, Some(Avro)),
            ("-", r#"{"type": "object"}"#, Some(Json)),
            ("-", r#"{"$schema": "x", "type": "array"}"#, Some(Json)),
            ("-", "// {\nmessage M {}", Some(Protobuf)),
        ] {
            assert_eq!(
                super::guess_format(file.as_ref(), text),
                format,
                "{file}: {text}"
            );
        }
    }
}
