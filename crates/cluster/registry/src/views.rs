//! What callers send and get. The JSON of each type is that of Confluent's API.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use uuid::Uuid;

use crate::error::{RegistryErrorCode, SchemaRegistryError};

/// Declares an enum whose variants have the names that the API uses. Records store their positions:
/// add at the end.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident, $code:expr, $what:literal: $($(#[$more:meta])* $variant:ident = $text:literal,)+) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$more])* #[serde(rename = $text)] $variant,)+
        }

        impl $name {
            /// All of them.
            pub const ALL: &[$name] = &[$($name::$variant),+];

            /// Its name in the API.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $($name::$variant => $text,)+ }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }

        impl FromStr for $name {
            type Err = SchemaRegistryError;

            fn from_str(text: &str) -> Result<$name, SchemaRegistryError> {
                let requested = text.trim().replace('-', "_");
                let variant = $name::ALL.iter().find(|candidate| candidate.name().eq_ignore_ascii_case(&requested));
                variant.copied().ok_or_else(|| {
                    let all = [$($text),+].join(", ");
                    $code.with_message(format_args!("Invalid {} '{text:.60}'. Valid values are {all}.", $what))
                })
            }
        }
    };
}

named! {
    /// The language of a schema.
    Format, RegistryErrorCode::BAD_SCHEMA, "schema type":
    /// Apache Avro.
    #[default]
    Avro = "AVRO",
    /// Protocol Buffers.
    Protobuf = "PROTOBUF",
    /// JSON Schema.
    Json = "JSON",
}

named! {
    /// What a new version must be able to do.
    Level, RegistryErrorCode::BAD_LEVEL, "compatibility level":
    /// Nothing.
    None = "NONE",
    /// It reads what the latest version wrote.
    #[default]
    Backward = "BACKWARD",
    /// It reads what any version wrote.
    BackwardTransitive = "BACKWARD_TRANSITIVE",
    /// The latest version reads what it writes.
    Forward = "FORWARD",
    /// Every version reads what it writes.
    ForwardTransitive = "FORWARD_TRANSITIVE",
    /// Both ways, with the latest version.
    Full = "FULL",
    /// Both ways, with every version.
    FullTransitive = "FULL_TRANSITIVE",
}

named! {
    /// Which changes a subject takes.
    Mode, RegistryErrorCode::BAD_MODE, "mode":
    /// All but imports.
    #[default]
    ReadWrite = "READWRITE",
    /// None.
    ReadOnly = "READONLY",
    /// None, whatever the modes of single subjects are. Only for the whole registry.
    ReadOnlyOverride = "READONLY_OVERRIDE",
    /// Versions with given ids and numbers, unchecked.
    Import = "IMPORT",
}

impl Level {
    /// Whether the new version has to read old records.
    #[must_use]
    pub fn is_backward(self) -> bool {
        !matches!(
            self,
            Level::None | Level::Forward | Level::ForwardTransitive
        )
    }

    /// Whether old versions have to read new records.
    #[must_use]
    pub fn is_forward(self) -> bool {
        !matches!(
            self,
            Level::None | Level::Backward | Level::BackwardTransitive
        )
    }

    /// Whether all live versions count, or only the latest.
    #[must_use]
    pub fn is_transitive(self) -> bool {
        matches!(
            self,
            Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive
        )
    }
}

/// A schema's use of another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    /// What the schema calls it: the name of a type, a file or a URL.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its version. In a submission, -1 is the latest.
    pub version: i32,
}

/// A schema as a client sends it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Submission {
    /// The text. For Protobuf, it can be a `FileDescriptorProto` in base64.
    #[serde(deserialize_with = "or_default")]
    pub schema: String,
    /// The name of a [`Format`]. Empty for Avro.
    #[serde(deserialize_with = "or_default")]
    pub schema_type: String,
    /// The schemas that it uses.
    #[serde(deserialize_with = "or_default")]
    pub references: Vec<Reference>,
    /// Stored, and part of the schema's identity.
    pub metadata: Option<Value>,
    /// Refused, unless it has no rules.
    pub rule_set: Option<Value>,
    /// For an import.
    pub id: Option<i32>,
    /// For an import.
    pub version: Option<i32>,
    /// For an import.
    pub guid: Option<String>,
}

/// A stored schema.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaDefinition {
    /// Older registries leave it out when asked by id.
    #[serde(default)]
    pub id: i32,
    /// Older registries have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guid: Option<Uuid>,
    /// Its language.
    #[serde(default, deserialize_with = "or_default")]
    pub schema_type: Format,
    /// The schemas that it uses.
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub references: Vec<Reference>,
    /// What its author has attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    /// Only another registry has rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
    /// The text.
    pub schema: String,
}

/// A version of a subject, with its schema.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Version {
    /// The subject.
    pub subject: String,
    /// The number, from 1.
    pub version: i32,
    /// The schema.
    #[serde(flatten)]
    pub definition: SchemaDefinition,
    /// When it was registered, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ts: Option<i64>,
    /// Whether it is soft-deleted.
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub deleted: bool,
}

/// A version, without its schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubjectVersionRef {
    /// The subject.
    pub subject: String,
    /// The number.
    pub version: i32,
}

/// The outcome of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompatibilityResult {
    /// Whether the subject's level allows the schema.
    pub is_compatible: bool,
    /// One for each field that breaks a rule.
    #[serde(default)]
    pub messages: Vec<String>,
}

/// The settings of a subject or of the registry. `None` is not set, or not changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// The level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<Level>,
    /// Whether every call normalizes its schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
}

/// The mode of a subject or of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeView {
    /// The mode.
    pub mode: Mode,
}

/// A schema that another one uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// What its user calls it.
    pub name: String,
    /// Its text.
    pub text: String,
}

/// A schema with everything that a parser needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SchemaWithImports {
    /// The schema.
    pub definition: SchemaDefinition,
    /// All that it uses, directly or not. Each comes once, after those that it uses itself.
    pub imports: Vec<Import>,
}

/// Clients write `null` for what they have not set.
fn or_default<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
    input: D,
) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}
