//! How a command names a schema registry, and the schemas of its records.

use std::path::PathBuf;

use clap::Args;
use registry::{SchemaRegistryError, VersionSelector};

/// Arguments of every command that uses schemas.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct RegistryArgs {
    /// A schema registry with Confluent's API, to use instead of the broker's own.
    #[arg(
        long,
        value_name = "URL",
        env = "WALSER_REGISTRY",
        hide_env_values = true
    )]
    pub(crate) registry: Option<String>,
    /// Authenticate to --registry as this user, with the password in WALSER_REGISTRY_PASSWORD.
    /// Without a user, WALSER_REGISTRY_TOKEN can hold a bearer token.
    #[arg(
        long,
        value_name = "NAME",
        env = "WALSER_REGISTRY_USER",
        hide_env_values = true
    )]
    pub(crate) registry_user: Option<String>,
    /// The CA certificate for the --registry server, if the operating system does not trust that
    /// CA.
    #[arg(
        long,
        value_name = "FILE",
        env = "WALSER_REGISTRY_CA",
        hide_env_values = true
    )]
    pub(crate) registry_ca: Option<PathBuf>,
    /// Authenticate to the --registry server with the client key and certificate in this PEM file.
    #[arg(
        long,
        value_name = "FILE",
        env = "WALSER_REGISTRY_CERT",
        hide_env_values = true
    )]
    pub(crate) registry_cert: Option<PathBuf>,
}

/// Whether a command shows records through their schemas.
#[derive(Args, Debug)]
pub(crate) struct DecodeArgs {
    /// Decode keys and values that carry a schema id, and print them as JSON. This is the default
    /// on a terminal. With -o json, it adds key_decoded, key_schema_id, value_decoded and
    /// value_schema_id.
    #[arg(long)]
    pub(crate) decode: bool,
    /// Never decode, not even on a terminal.
    #[arg(long, conflicts_with = "decode")]
    pub(crate) raw: bool,
    #[command(flatten)]
    pub(crate) registry: RegistryArgs,
}

/// The schemas with which a command writes records.
#[derive(Args, Debug)]
pub(crate) struct EncodeArgs {
    /// Parse each value as JSON, and encode it with this schema. The default is the latest version
    /// of the subject TOPIC-value.
    #[arg(long, value_name = "SUBJECT[:VERSION]", num_args = 0..=1, default_missing_value = "", value_parser = parse_subject_version)]
    pub(crate) value_schema: Option<SubjectVersion>,
    /// Encode each key with this schema. Keys come from --json or --key-separator. The default
    /// subject is TOPIC-key.
    #[arg(long, value_name = "SUBJECT[:VERSION]", num_args = 0..=1, default_missing_value = "", value_parser = parse_subject_version)]
    pub(crate) key_schema: Option<SubjectVersion>,
    /// The Protobuf message type of the values. The default is the first message type in the
    /// schema.
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    pub(crate) message: Option<String>,
    /// The Protobuf message type of the keys.
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    pub(crate) key_message: Option<String>,
    #[command(flatten)]
    pub(crate) registry: RegistryArgs,
}

/// `SUBJECT[:VERSION]`. The subject can be empty, and can have colons of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubjectVersion {
    pub(crate) subject: String,
    pub(crate) version: Option<VersionSelector>,
}

/// Parses `SUBJECT[:VERSION]`. The text after the last colon is a version only if it is a number or
/// `latest`.
pub(super) fn parse_subject_version(text: &str) -> Result<SubjectVersion, SchemaRegistryError> {
    let is_version =
        |suffix: &str| suffix.parse::<i64>().is_ok() || suffix.eq_ignore_ascii_case("latest");
    Ok(
        match text
            .trim()
            .rsplit_once(':')
            .filter(|(_, suffix)| is_version(suffix))
        {
            Some((subject, suffix)) => SubjectVersion {
                subject: subject.to_owned(),
                version: Some(suffix.parse()?),
            },
            None => SubjectVersion {
                subject: text.trim().to_owned(),
                version: None,
            },
        },
    )
}
