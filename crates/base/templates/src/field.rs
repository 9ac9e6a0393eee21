//! The types of fields, and which values they take. Limits count characters, as WeChat's do.

use serde::{Deserialize, Serialize};

use crate::limits::{NAME_BYTES_MAX, TEXT_CHARS, TITLE_CHARS_MAX};
use crate::times;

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

const TYPES: [(FieldType, &str); 14] = [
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

    /// Checks the declaration, and fills in the type.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        check_name("The name", &self.name)?;
        let stem = self.name.trim_end_matches(|it: char| it.is_ascii_digit());
        let named = TYPES.iter().find(|it| it.1 == stem).map(|it| it.0);
        let kind = self.kind.or(named).ok_or_else(|| {
            let all = TYPES.map(|it| it.1).join(", ");
            format!("It needs a type, or a name such as thing1. The types are {all}.")
        })?;
        self.kind = Some(kind);
        self.label.iter().try_for_each(|it| check_line("The label", it, TITLE_CHARS_MAX))?;
        self.values.iter().try_for_each(|it| check_line("A value", it, TITLE_CHARS_MAX))?;
        if (kind == FieldType::Enum) == self.values.is_empty() {
            return Err("An enum needs values, and no other type takes them.".to_owned());
        }

        match self.max_length {
            Some(length) if kind != FieldType::Text || !(1..=TEXT_CHARS.1).contains(&length) => {
                Err(format!("Only a text takes a max_length, from 1 to {}.", TEXT_CHARS.1))
            }
            _ => Ok(()),
        }
    }

    /// Checks a value.
    pub(crate) fn check(&self, value: &str) -> Result<(), String> {
        check_line("The value", value, usize::MAX)?;
        let kind = self.kind.unwrap_or(FieldType::Text);
        let count = value.chars().count();
        let all =
            |limit: usize, takes: fn(char) -> bool| count <= limit && value.chars().all(takes);
        let length = self.max_length.unwrap_or(TEXT_CHARS.0) as usize;
        let fits = match kind {
            FieldType::Thing => count <= 20,
            FieldType::Number => digits(value).is_some_and(|(whole, part)| whole + part <= 32),
            FieldType::Letter => all(32, |it| it.is_ascii_alphabetic()),
            FieldType::CharacterString => all(32, |it| it.is_ascii()),
            FieldType::Symbol => all(5, is_symbol),
            FieldType::Phrase => all(5, is_chinese),
            FieldType::Name => {
                all(if value.chars().any(is_chinese) { 10 } else { 20 }, |it| !it.is_numeric())
            }
            FieldType::Amount => is_amount(value),
            FieldType::PhoneNumber => {
                all(17, |it| it.is_ascii() && !it.is_ascii_alphabetic())
                    && value.contains(|it: char| it.is_ascii_digit())
            }
            FieldType::CarNumber => {
                let takes = |(at, it): (usize, char)| {
                    it.is_ascii_alphanumeric() || is_chinese(it) && (at == 0 || at + 1 == count)
                };
                count <= 8 && value.chars().enumerate().all(takes)
            }
            FieldType::Time | FieldType::Date => times::is_valid(value, kind == FieldType::Date),
            FieldType::Enum => self.values.iter().any(|it| it == value),
            FieldType::Text => count <= length,
        };

        match kind {
            _ if fits => Ok(()),
            FieldType::Enum => Err(format!("It takes one of: {}.", self.values.join(", "))),
            FieldType::Text => Err(format!("It takes up to {length} characters, not {count}.")),
            FieldType::Thing => Err(format!("It takes {}, not {count}.", kind.demand())),
            _ => Err(format!("It takes {}.", kind.demand())),
        }
    }
}

/// Checks the name of an application, a template, a field or a channel. It can stand in a URL as it is.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it));
    if is_plain && name.len() <= NAME_BYTES_MAX && name.contains(|it| it != '.') {
        return Ok(());
    }
    Err(format!(
        "{what} needs 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' or '-', and not only dots."
    ))
}

/// Checks one line of text for people.
pub fn check_line(what: &str, text: &str, chars_max: usize) -> Result<(), String> {
    match text.chars().find(|it| is_control(*it)) {
        Some(it) => Err(format!("{what} has the control character U+{:04X}.", u32::from(it))),
        None if text.trim().is_empty() => Err(format!("{what} is empty.")),
        None if text.chars().count() > chars_max => {
            Err(format!("{what} has more than {chars_max} characters."))
        }
        None => Ok(()),
    }
}

/// Whether a character is a control character. Unicode's line breaks count too, and so do the marks that reverse the text after them.
pub(crate) fn is_control(it: char) -> bool {
    it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn is_chinese(it: char) -> bool {
    matches!(it, '〇' | '\u{3400}'..='\u{4dbf}' | '\u{4e00}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{323af}')
}

fn is_symbol(it: char) -> bool {
    !it.is_alphanumeric() && !it.is_whitespace()
}

/// Counts the digits before and after the decimal point. `None` if the text is not such a number.
fn digits(number: &str) -> Option<(usize, usize)> {
    let count =
        |it: &str| (!it.is_empty() && it.bytes().all(|it| it.is_ascii_digit())).then_some(it.len());
    match number.split_once('.') {
        Some((whole, part)) => count(whole).zip(count(part)),
        None => Some((count(number)?, 0)),
    }
}

fn is_amount(value: &str) -> bool {
    let is_currency = |it| matches!(it, '$' | '¢'..='¥' | '฿' | '\u{20a0}'..='\u{20c0}' | '＄' | '￠' | '￡' | '￥' | '￦');
    let number = value.strip_prefix(is_currency).unwrap_or(value);
    digits(number.strip_suffix('元').unwrap_or(number))
        .is_some_and(|(whole, part)| whole <= 10 && part <= 10)
}
