//! One version of a template: its checks, the checks of a message's data, and the text that a user
//! sees.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::{TemplateField, check_line, check_name, is_control};
use crate::limits::{
    CHANNELS_MAX, DEFINITION_BYTES_MAX, FIELDS_MAX, NAME_BYTES_MAX, PLACEHOLDERS_MAX,
    TITLE_CHARS_MAX, VALUES_BYTES_MAX,
};

/// How many messages one consent allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConsentKind {
    /// One message.
    #[default]
    OneTime,
    /// All messages, until the user withdraws it.
    LongTerm,
}

/// One version of a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "openapi",
    derive(schemars::JsonSchema),
    schemars(rename = "TemplateDefinition")
)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The title of the prompt and of the notification.
    pub title: String,
    /// The fields that each message fills in.
    #[serde(default)]
    pub fields: Vec<TemplateField>,
    /// The body, with `{{name}}` for a field. Without it, each field gets a line.
    pub text: Option<String>,
    /// The kind of consent. It is the same in all versions of the template.
    #[serde(default)]
    pub kind: ConsentKind,
    /// A long-term template needs one of `notify.long.term.categories`.
    pub category: Option<String>,
    /// The default channels, for a message that specifies none.
    #[serde(default)]
    pub channels: Vec<String>,
    /// The template's id at WeChat.
    pub wechat_id: Option<String>,
    /// Whether the template refuses consents and sends, and drops messages that become due. The default is the previous value.
    pub banned: Option<bool>,
}

/// Why a definition or a message's data is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The field, if the error is about one.
    pub field: Option<String>,
    /// What is wrong. It names the field.
    pub message: String,
}

/// A message as its user sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Rendering {
    /// The template's title.
    pub title: String,
    /// The body, as plain text.
    pub text: String,
    /// The fields, in the template's order.
    pub fields: Vec<FilledField>,
}

/// A field with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct FilledField {
    /// Its key in a message's data.
    pub name: String,
    /// What the user sees before the value.
    pub label: String,
    /// Plain text.
    pub value: String,
}

impl FieldError {
    /// Creates the error for a field. `reason` is a sentence.
    #[must_use]
    pub fn for_field(name: &str, reason: &str) -> FieldError {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        FieldError {
            field: Some(name.to_owned()),
            message: format!("The field '{name}' is refused. {reason}"),
        }
    }
}

impl From<String> for FieldError {
    fn from(message: String) -> FieldError {
        FieldError {
            field: None,
            message,
        }
    }
}

impl Definition {
    /// Validates the definition of a notification template, normalizes its text, and fills in the
    /// types of its fields.
    pub fn validate_and_normalize(mut self) -> Result<Definition, FieldError> {
        check_line("The title", &self.title, TITLE_CHARS_MAX)?;
        self.category
            .iter()
            .try_for_each(|category| check_name("The category", category))?;
        self.wechat_id
            .iter()
            .try_for_each(|id| check_line("The wechat_id", id, TITLE_CHARS_MAX))?;
        self.channels = Definition::normalize_channels(self.channels)?;
        if self.fields.len() > FIELDS_MAX {
            return Err(format!("A template has at most {FIELDS_MAX} fields.").into());
        }

        for index in 0..self.fields.len() {
            let name = self.fields[index].name.clone();
            if self.field_index(&name) != Some(index) {
                return Err(FieldError::for_field(&name, "The template has it twice."));
            }
            self.fields[index]
                .validate_and_infer_type()
                .map_err(|reason| FieldError::for_field(&name, &reason))?;
        }

        self.text = self
            .text
            .map(|text| text.replace("\r\n", "\n"))
            .filter(|text| !text.trim().is_empty());
        self.text
            .iter()
            .try_for_each(|text| self.check_text(text))?;
        let field_bytes = |field: &TemplateField| {
            field.label().len()
                + field
                    .values
                    .iter()
                    .map(|value| value.len() + 1)
                    .sum::<usize>()
        };
        let bytes = self.text.as_ref().map_or(0, String::len)
            + self.fields.iter().map(field_bytes).sum::<usize>();
        if bytes > DEFINITION_BYTES_MAX {
            return Err(format!("The text, the labels and the values have more than {DEFINITION_BYTES_MAX} bytes together.").into());
        }
        Ok(self)
    }

    /// Validates a notification's delivery channels, and returns them sorted and without
    /// duplicates. Leaves out the inbox, which gets every message anyway.
    pub fn normalize_channels(mut channels: Vec<String>) -> Result<Vec<String>, String> {
        channels.retain(|channel| channel != "inbox");
        channels.sort_unstable();
        channels.dedup();
        if channels.len() > CHANNELS_MAX {
            return Err(format!("A message has at most {CHANNELS_MAX} channels."));
        }
        channels.iter().try_for_each(|channel| {
            check_name("The name of a channel, which is never a URL,", channel)
        })?;
        Ok(channels)
    }

    /// Checks the body of a template: it has no control characters but line breaks, and its
    /// placeholders name existing fields, none too often.
    fn check_text(&self, text: &str) -> Result<(), FieldError> {
        if text
            .chars()
            .any(|character| character != '\n' && is_control(character))
        {
            return Err("The text has a control character other than a line break."
                .to_owned()
                .into());
        }

        let placeholders =
            Vec::from_iter(split_placeholders(text).filter_map(|(_, placeholder)| placeholder));
        if let Some(field) = self.fields.iter().find(|field| {
            placeholders
                .iter()
                .filter(|name| **name == field.name)
                .count()
                > PLACEHOLDERS_MAX
        }) {
            return Err(FieldError::for_field(
                &field.name,
                &format!("The text names it more than {PLACEHOLDERS_MAX} times."),
            ));
        }

        let unknown = placeholders
            .into_iter()
            .find(|name| self.field_index(name).is_none());
        unknown.map_or(Ok(()), |name| {
            Err(FieldError::for_field(
                name,
                "The text names it, and the template lacks it.",
            ))
        })
    }

    fn field_index(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Validates a notification's data against this template. Returns the values in the order of
    /// the template's fields.
    pub fn validate_values(
        &self,
        mut data: BTreeMap<String, String>,
    ) -> Result<Vec<String>, FieldError> {
        if let Some(name) = data.keys().find(|name| self.field_index(name).is_none()) {
            let field_names =
                Vec::from_iter(self.fields.iter().map(|field| &*field.name)).join(", ");
            return Err(FieldError::for_field(
                name,
                &format!("The template has only these: {field_names}."),
            ));
        }

        let mut total_bytes = 0;
        let take_value = |field: &TemplateField| {
            let field_error = |reason: &str| FieldError::for_field(&field.name, reason);
            let value = data
                .remove(&field.name)
                .ok_or_else(|| field_error("It is missing."))?;
            field
                .check_value(&value)
                .map_err(|reason| field_error(&reason))?;
            total_bytes += value.len();
            if total_bytes > VALUES_BYTES_MAX {
                return Err(field_error(&format!(
                    "With it, the values have more than {VALUES_BYTES_MAX} bytes."
                )));
            }
            Ok(value)
        };
        self.fields.iter().map(take_value).collect()
    }

    /// Renders a notification: puts `values`, which are in the order of the fields, into the
    /// template's `{{name}}` placeholders. A template without a text gets one line per field. A
    /// value that looks like a placeholder stays as it is.
    #[must_use]
    pub fn render(&self, values: &[String]) -> Rendering {
        let fields =
            Vec::from_iter(
                self.fields
                    .iter()
                    .zip(values)
                    .map(|(field, value)| FilledField {
                        name: field.name.clone(),
                        label: field.label().to_owned(),
                        value: value.clone(),
                    }),
            );

        let value = |name: Option<&str>| values.get(self.field_index(name?)?).map(String::as_str);
        let text = match &self.text {
            Some(text) => split_placeholders(text)
                .flat_map(|(literal, name)| [literal, value(name).unwrap_or_default()])
                .collect(),
            None => Vec::from_iter(
                fields
                    .iter()
                    .map(|field| format!("{}: {}", field.label, field.value)),
            )
            .join("\n"),
        };
        Rendering {
            title: self.title.clone(),
            text,
            fields,
        }
    }
}

/// Splits a template's text into literal parts, each with the name in the `{{name}}` placeholder
/// after it. The last part has none.
fn split_placeholders(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let next_placeholder = text
            .split_once("{{")
            .and_then(|(literal, after)| Some((literal, after.split_once("}}")?)));
        let Some((literal, (name, after))) = next_placeholder else {
            return Some((text, None));
        };
        rest = Some(after);
        // WeChat shows its templates with `{{thing1.DATA}}`.
        Some((literal, Some(name.trim().trim_end_matches(".DATA"))))
    })
}
