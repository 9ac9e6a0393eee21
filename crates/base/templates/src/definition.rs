//! One version of a template: its checks, the checks of a message's data, and the text that a user sees.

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

/// A refusal of a definition or of a message's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadField {
    /// The field, if the refusal is about one.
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

impl BadField {
    /// A refusal of a field. `reason` is a sentence.
    #[must_use]
    pub fn of(name: &str, reason: &str) -> BadField {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        BadField {
            field: Some(name.to_owned()),
            message: format!("The field '{name}' is refused. {reason}"),
        }
    }
}

impl From<String> for BadField {
    fn from(message: String) -> BadField {
        BadField { field: None, message }
    }
}

impl Definition {
    /// Validates the definition, normalizes its text, and fills in the types of its fields.
    pub fn complete(mut self) -> Result<Definition, BadField> {
        check_line("The title", &self.title, TITLE_CHARS_MAX)?;
        self.category.iter().try_for_each(|it| check_name("The category", it))?;
        self.wechat_id
            .iter()
            .try_for_each(|it| check_line("The wechat_id", it, TITLE_CHARS_MAX))?;
        self.channels = Definition::channels_of(self.channels)?;
        if self.fields.len() > FIELDS_MAX {
            return Err(format!("A template has at most {FIELDS_MAX} fields.").into());
        }

        for at in 0..self.fields.len() {
            let name = self.fields[at].name.clone();
            if self.position(&name) != Some(at) {
                return Err(BadField::of(&name, "The template has it twice."));
            }
            self.fields[at].complete().map_err(|it| BadField::of(&name, &it))?;
        }

        self.text = self.text.map(|it| it.replace("\r\n", "\n")).filter(|it| !it.trim().is_empty());
        self.text.iter().try_for_each(|it| self.check_text(it))?;
        let of_field = |it: &TemplateField| {
            it.label().len() + it.values.iter().map(|it| it.len() + 1).sum::<usize>()
        };
        let bytes = self.text.as_ref().map_or(0, String::len)
            + self.fields.iter().map(of_field).sum::<usize>();
        if bytes > DEFINITION_BYTES_MAX {
            return Err(format!("The text, the labels and the values have more than {DEFINITION_BYTES_MAX} bytes together.").into());
        }
        Ok(self)
    }

    /// Checks a list of channels, and returns it sorted and without duplicates. Leaves out the inbox, which gets every message anyway.
    pub fn channels_of(mut channels: Vec<String>) -> Result<Vec<String>, String> {
        channels.retain(|it| it != "inbox");
        channels.sort_unstable();
        channels.dedup();
        if channels.len() > CHANNELS_MAX {
            return Err(format!("A message has at most {CHANNELS_MAX} channels."));
        }
        channels
            .iter()
            .try_for_each(|it| check_name("The name of a channel, which is never a URL,", it))?;
        Ok(channels)
    }

    /// Checks the body of a template: it has no control characters but line breaks, and its placeholders name existing fields, none too
    /// often.
    fn check_text(&self, text: &str) -> Result<(), BadField> {
        if text.chars().any(|it| it != '\n' && is_control(it)) {
            return Err("The text has a control character other than a line break."
                .to_owned()
                .into());
        }

        let names = Vec::from_iter(pieces(text).filter_map(|it| it.1));
        if let Some(field) = self
            .fields
            .iter()
            .find(|field| names.iter().filter(|it| **it == field.name).count() > PLACEHOLDERS_MAX)
        {
            return Err(BadField::of(
                &field.name,
                &format!("The text names it more than {PLACEHOLDERS_MAX} times."),
            ));
        }

        let unknown = names.into_iter().find(|it| self.position(it).is_none());
        unknown.map_or(Ok(()), |it| {
            Err(BadField::of(it, "The text names it, and the template lacks it."))
        })
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|it| it.name == name)
    }

    /// Checks a message's data. Returns the values in the order of the fields.
    pub fn values_of(&self, mut data: BTreeMap<String, String>) -> Result<Vec<String>, BadField> {
        if let Some(name) = data.keys().find(|it| self.position(it).is_none()) {
            let known = Vec::from_iter(self.fields.iter().map(|it| &*it.name)).join(", ");
            return Err(BadField::of(name, &format!("The template has only these: {known}.")));
        }

        let mut bytes = 0;
        let take = |field: &TemplateField| {
            let refuse = |reason: &str| BadField::of(&field.name, reason);
            let value = data.remove(&field.name).ok_or_else(|| refuse("It is missing."))?;
            field.check(&value).map_err(|it| refuse(&it))?;
            bytes += value.len();
            if bytes > VALUES_BYTES_MAX {
                return Err(refuse(&format!(
                    "With it, the values have more than {VALUES_BYTES_MAX} bytes."
                )));
            }
            Ok(value)
        };
        self.fields.iter().map(take).collect()
    }

    /// Fills in values. A value that looks like a placeholder stays as it is.
    #[must_use]
    pub fn render(&self, values: &[String]) -> Rendering {
        let fields =
            Vec::from_iter(self.fields.iter().zip(values).map(|(field, value)| FilledField {
                name: field.name.clone(),
                label: field.label().to_owned(),
                value: value.clone(),
            }));

        let value = |name: Option<&str>| values.get(self.position(name?)?).map(String::as_str);
        let text = match &self.text {
            Some(text) => pieces(text)
                .flat_map(|(plain, name)| [plain, value(name).unwrap_or_default()])
                .collect(),
            None => Vec::from_iter(fields.iter().map(|it| format!("{}: {}", it.label, it.value)))
                .join("\n"),
        };
        Rendering { title: self.title.clone(), text, fields }
    }
}

/// Splits a text into plain parts, each with the name in the placeholder after it.
fn pieces(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let found =
            text.split_once("{{").and_then(|(plain, after)| Some((plain, after.split_once("}}")?)));
        let Some((plain, (name, after))) = found else { return Some((text, None)) };
        rest = Some(after);
        // WeChat shows its templates with `{{thing1.DATA}}`.
        Some((plain, Some(name.trim().trim_end_matches(".DATA"))))
    })
}
