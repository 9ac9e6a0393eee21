//! Turns the JSON keys and values of new records into payloads of a schema.

use forms::record::Draft;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::call::Call;
use crate::error::{Result, invalid};

/// A version in the schema registry.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "registry"), expect(dead_code, reason = "it is only refused"))]
pub(crate) struct SchemaChoice {
    /// The default is TOPIC-key or TOPIC-value.
    subject: Option<String>,
    /// The default is the latest.
    version: Option<i32>,
    /// For Protobuf. The default is the first message.
    message: Option<String>,
}

/// The schemas of keys and of values.
pub(super) type Choices = [Option<SchemaChoice>; 2];

#[cfg(not(feature = "registry"))]
pub(super) async fn encode(_: &Call, drafts: Vec<Draft>, choices: Choices) -> Result<Vec<Draft>> {
    match choices {
        [None, None] => Ok(drafts),
        _ => Err(invalid("This node is built without the feature 'registry'.")),
    }
}

/// Null stays null.
#[cfg(feature = "registry")]
pub(super) async fn encode(
    call: &Call,
    mut drafts: Vec<Draft>,
    choices: Choices,
) -> Result<Vec<Draft>> {
    use registry::{Mark, Side, Which};

    use crate::limits::RECORDS_BYTES_MAX;

    for (side, choice) in [Side::Key, Side::Value].into_iter().zip(choices) {
        let Some(SchemaChoice { subject, version, message }) = choice else { continue };
        let subject = subject.unwrap_or_else(|| side.subject(call.name("topic")));
        let parsed =
            call.agent.schema_in(subject, version.map_or(Which::Latest, Which::Number)).await?;
        let encoding = call.app.work(move || {
            let mut bytes = 0;
            for (number, draft) in (1..).zip(&mut drafts) {
                let (part, is_text) = match side {
                    Side::Key => (&mut draft.key, draft.is_key_text),
                    Side::Value => (&mut draft.value, draft.is_value_text),
                };
                let Some(given) = part else { continue };
                let (message, text) = (message.as_deref(), String::from_utf8_lossy(given));
                let encode = |json| parsed.schema.encode_parsed((&json, &text), message);
                let as_text = || parsed.schema.encode(&(*text).into(), message);
                let payload = match serde_json::from_slice(given) {
                    // A string can hold the JSON, as when it comes from a topic without a schema.
                    Ok(json) if is_text => as_text().or_else(|_| encode(json)),
                    Ok(json) => encode(json),
                    Err(_) => as_text(),
                };
                let payload = payload.map_err(|misfit| {
                    invalid(format!(
                        "The {} of record {number} does not fit schema {}: {misfit}.",
                        side.name(),
                        parsed.id
                    ))
                })?;
                // Defaults can make a payload far larger than its JSON.
                bytes += payload.len();
                if bytes > RECORDS_BYTES_MAX {
                    return Err(invalid(format!(
                        "The encoded records have more than {RECORDS_BYTES_MAX} bytes."
                    )));
                }
                *part = Some(Mark::Id(parsed.id).before(&payload));
                // Readers would prefer an old mark in a header to the new one.
                let old = std::mem::take(&mut draft.headers);
                for (name, value) in old.iter().filter(|it| it.0 != side.header()) {
                    draft.headers.push(name, value).map_err(invalid)?;
                }
            }
            Ok(drafts)
        });
        drafts = encoding.await?;
    }
    Ok(drafts)
}
