//! The types of fields, and which values they take. Limits count characters, as WeChat's do.

use serde::{Deserialize, Serialize};

use crate::limits::{NAME_BYTES_MAX, TEXT_CHARS, TITLE_CHARS_MAX};
use crate::times::{self, DatePart};

/// The type of a field. All types except `text` come from WeChat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "`FieldType::demand` describes each")]
pub enum FieldType {
    Thing,
    Number,
    Letter,
    CharacterString,
    Symbol,
    Phrase,
    Name,
    Amount,
    PhoneNumber,
    CarNumber,
    Time,
    Date,
    Enum,
    Text,
}

const FIELD_TYPE_NAMES: [(FieldType, &str); 14] = [
    (FieldType::Thing, "thing"),
    (FieldType::Number, "number"),
    (FieldType::Letter, "letter"),
    (FieldType::CharacterString, "character_string"),
    (FieldType::Symbol, "symbol"),
    (FieldType::Phrase, "phrase"),
    (FieldType::Name, "name"),
    (FieldType::Amount, "amount"),
    (FieldType::PhoneNumber, "phone_number"),
    (FieldType::CarNumber, "car_number"),
    (FieldType::Time, "time"),
    (FieldType::Date, "date"),
    (FieldType::Enum, "enum"),
    (FieldType::Text, "text"),
];

/// One field of a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TemplateField {
    /// Its key in a message's data.
    pub name: String,
    /// What the user sees before the value. The default is the name.
    pub label: Option<String>,
    /// The default is the name without its last digits.
    #[serde(rename = "type")]
    pub kind: Option<FieldType>,
    /// The maximum number of characters in a `text` field.
    pub max_length: Option<u32>,
    /// The allowed values of an `enum` field.
    #[serde(default)]
    pub values: Vec<String>,
}

impl FieldType {
    /// Describes the values that this type accepts, for error messages.
    fn demand(self) -> &'static str {
        match self {
            FieldType::Thing => "up to 20 characters",
            FieldType::Number => "up to 32 digits, perhaps with decimals",
            FieldType::Letter => "up to 32 ASCII letters",
            FieldType::CharacterString => "up to 32 ASCII digits, letters and symbols",
            FieldType::Symbol => "up to 5 symbols",
            FieldType::Phrase => "up to 5 Chinese characters",
            FieldType::Name => "up to 20 characters without digits, or 10 if any is Chinese",
            FieldType::Amount => "an amount of up to 10 digits, such as $12.50 or 12.50元",
            FieldType::PhoneNumber => "up to 17 digits and symbols",
            FieldType::CarNumber => {
                "up to 8 letters and digits, of which the first and the last may be Chinese"
            }
            FieldType::Time => "a time such as 15:01 or 2026-10-01 15:01, or two joined by ~",
            FieldType::Date => "a date such as 2026-10-01 or 2026-10-01 15:01, or two joined by ~",
            FieldType::Enum => "one of its values",
            FieldType::Text => "text",
        }
    }
}

impl TemplateField {
    /// What the user sees before the value.
    #[must_use]
    pub fn label(&self) -> &str {
        self.label.as_deref().unwrap_or(&self.name)
    }

    /// Validates the declaration of a field of a notification template, and fills in its type. As
    /// in WeChat, a name such as `thing1` implies the type.
    pub(crate) fn validate_and_infer_type(&mut self) -> Result<(), String> {
        check_name("The name", &self.name)?;
        let name_without_digits = self
            .name
            .trim_end_matches(|character: char| character.is_ascii_digit());
        let implied_type = FIELD_TYPE_NAMES
            .iter()
            .find(|(_, name)| *name == name_without_digits)
            .map(|(kind, _)| *kind);
        let kind = self.kind.or(implied_type).ok_or_else(|| {
            let type_names = FIELD_TYPE_NAMES.map(|(_, name)| name).join(", ");
            format!("It needs a type, or a name such as thing1. The types are {type_names}.")
        })?;
        self.kind = Some(kind);
        self.label
            .iter()
            .try_for_each(|label| check_line("The label", label, TITLE_CHARS_MAX))?;
        self.values
            .iter()
            .try_for_each(|value| check_line("A value", value, TITLE_CHARS_MAX))?;
        if (kind == FieldType::Enum) == self.values.is_empty() {
            return Err("An enum needs values, and no other type takes them.".to_owned());
        }

        match self.max_length {
            Some(length) if kind != FieldType::Text || !(1..=TEXT_CHARS.1).contains(&length) => {
                Err(format!(
                    "Only a text takes a max_length, from 1 to {}.",
                    TEXT_CHARS.1
                ))
            }
            _ => Ok(()),
        }
    }

    /// Validates a value against the type of this notification template's field. The types and
    /// their length limits are WeChat's, except for `Text`.
    pub(crate) fn check_value(&self, value: &str) -> Result<(), String> {
        check_line("The value", value, usize::MAX)?;
        let kind = self.kind.unwrap_or(FieldType::Text);
        let char_count = value.chars().count();
        let has_only = |chars_max: usize, is_allowed: fn(char) -> bool| {
            char_count <= chars_max && value.chars().all(is_allowed)
        };
        let (default_length, _) = TEXT_CHARS;
        let text_chars_max = self.max_length.unwrap_or(default_length) as usize;
        let is_valid = match kind {
            FieldType::Thing => char_count <= 20,
            FieldType::Number => {
                count_digits(value).is_some_and(|(integer, fraction)| integer + fraction <= 32)
            }
            FieldType::Letter => has_only(32, |character| character.is_ascii_alphabetic()),
            FieldType::CharacterString => has_only(32, |character| character.is_ascii()),
            FieldType::Symbol => has_only(5, is_symbol),
            FieldType::Phrase => has_only(5, is_chinese),
            FieldType::Name => has_only(
                if value.chars().any(is_chinese) {
                    10
                } else {
                    20
                },
                |character| !character.is_numeric(),
            ),
            FieldType::Amount => is_amount(value),
            FieldType::PhoneNumber => {
                has_only(17, |character| {
                    character.is_ascii() && !character.is_ascii_alphabetic()
                }) && value.contains(|character: char| character.is_ascii_digit())
            }
            FieldType::CarNumber => {
                let is_allowed_at = |(index, character): (usize, char)| {
                    character.is_ascii_alphanumeric()
                        || is_chinese(character) && (index == 0 || index + 1 == char_count)
                };
                char_count <= 8 && value.chars().enumerate().all(is_allowed_at)
            }
            FieldType::Time => times::is_valid(value, DatePart::Optional),
            FieldType::Date => times::is_valid(value, DatePart::Required),
            FieldType::Enum => self.values.iter().any(|allowed| allowed == value),
            FieldType::Text => char_count <= text_chars_max,
        };

        match kind {
            _ if is_valid => Ok(()),
            FieldType::Enum => Err(format!("It takes one of: {}.", self.values.join(", "))),
            FieldType::Text => Err(format!(
                "It takes up to {text_chars_max} characters, not {char_count}."
            )),
            FieldType::Thing => Err(format!("It takes {}, not {char_count}.", kind.demand())),
            _ => Err(format!("It takes {}.", kind.demand())),
        }
    }
}

/// Checks the name of an application, a template, a field or a channel. It can stand in a URL as it
/// is.
pub fn check_name(label: &str, name: &str) -> Result<(), String> {
    let has_valid_chars = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if has_valid_chars
        && name.len() <= NAME_BYTES_MAX
        && name.contains(|character| character != '.')
    {
        return Ok(());
    }
    Err(format!(
        "{label} needs 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' or '-', and not only dots."
    ))
}

/// Checks that a text is one line for people to read: not empty, not too long, and without control
/// characters. `label` names it in the error.
pub fn check_line(label: &str, text: &str, chars_max: usize) -> Result<(), String> {
    match text.chars().find(|character| is_control(*character)) {
        Some(control) => Err(format!(
            "{label} has the control character U+{:04X}.",
            u32::from(control)
        )),
        None if text.trim().is_empty() => Err(format!("{label} is empty.")),
        None if text.chars().count() > chars_max => {
            Err(format!("{label} has more than {chars_max} characters."))
        }
        None => Ok(()),
    }
}

/// Whether a character is a control character. Unicode's line breaks count too, and so do the marks
/// that reverse the text after them.
pub(crate) fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn is_chinese(character: char) -> bool {
    matches!(character, '〇' | '\u{3400}'..='\u{4dbf}' | '\u{4e00}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{323af}')
}

fn is_symbol(character: char) -> bool {
    !character.is_alphanumeric() && !character.is_whitespace()
}

/// Counts the digits before and after the decimal point. `None` if the text is not such a number.
fn count_digits(number: &str) -> Option<(usize, usize)> {
    let count = |text: &str| {
        (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())).then_some(text.len())
    };
    match number.split_once('.') {
        Some((integer, fraction)) => count(integer).zip(count(fraction)),
        None => Some((count(number)?, 0)),
    }
}

fn is_amount(value: &str) -> bool {
    let is_currency = |character| matches!(character, '$' | '¢'..='¥' | '฿' | '\u{20a0}'..='\u{20c0}' | '＄' | '￠' | '￡' | '￥' | '￦');
    let number = value.strip_prefix(is_currency).unwrap_or(value);
    count_digits(number.strip_suffix('元').unwrap_or(number))
        .is_some_and(|(integer, fraction)| integer <= 10 && fraction <= 10)
}
