//! `walser schema ...`

use std::path::PathBuf;

use clap::{Args, Subcommand};
use registry::{Format, Level, Mode, Reference, SchemaId, VersionSelector};

use super::cluster::Consent;
use super::connection::ConnectionArgs;
use super::registry::{RegistryArgs, SubjectVersion, parse_subject_version};

#[derive(Debug, Subcommand)]
pub(crate) enum SchemaVerb {
    /// List the subjects with their latest versions.
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Print a schema.
    Show(ShowArgs),
    /// List the versions of a subject.
    Versions(VersionsArgs),
    /// Add a schema to a subject as a new version, unless the subject already has that schema.
    Register(RegisterArgs),
    /// Check whether a schema is compatible with a subject. Exits with 0 only if it is.
    Check(CheckArgs),
    /// Compare two versions, or a version and a file, and show which can read the other's records.
    Diff(DiffArgs),
    /// Delete a subject or one of its versions.
    ///
    /// Shows what will be deleted, and asks for confirmation. Records stay readable, unless the
    /// deletion is permanent.
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
    /// Show, set or unset the compatibility level of a subject or of the registry.
    #[command(visible_alias = "compatibility")]
    Level(LevelArgs),
    /// Show, set or unset the mode of a subject or of the registry.
    Mode(ModeArgs),
    /// Copy another registry, with the same ids and version numbers.
    ///
    /// Copies all subjects with their soft-deleted versions, references and compatibility levels.
    /// Looks for conflicts before it changes anything. A second run copies only what is missing.
    Import(ImportArgs),
}

/// The registry that a command works on.
#[derive(Args, Debug)]
pub(crate) struct RegistryTarget {
    #[command(flatten)]
    pub(crate) registry: RegistryArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Only subjects whose names begin with this text.
    pub(crate) prefix: Option<String>,
    /// Include soft-deleted subjects.
    #[arg(long)]
    pub(crate) deleted: bool,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// The subject. The default version is the latest.
    #[arg(value_name = "SUBJECT[:VERSION]", value_parser = parse_nonempty_subject, required_unless_present = "id")]
    pub(crate) place: Option<SubjectVersion>,
    /// The schema with this id or GUID.
    #[arg(long, conflicts_with = "place", value_parser = parse_schema_id)]
    pub(crate) id: Option<SchemaId>,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct VersionsArgs {
    /// The subject.
    pub(crate) subject: String,
    /// Include soft-deleted versions.
    #[arg(long)]
    pub(crate) deleted: bool,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

/// How to read a schema in a file.
#[derive(Args, Debug)]
pub(crate) struct FileArgs {
    /// avro, protobuf or json. Without it, the file's extension or content decides.
    #[arg(short = 't', long = "type", value_name = "TYPE", value_parser = parse_schema_type)]
    pub(crate) format: Option<Format>,
    /// A schema that this schema references. NAME is the name used in the reference: a type, a file
    /// or a URL. Can be repeated.
    #[arg(short, long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = parse_reference)]
    pub(crate) reference: Vec<Reference>,
    /// Normalize the schema first.
    #[arg(long)]
    pub(crate) normalize: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RegisterArgs {
    /// The subject, usually TOPIC-value or TOPIC-key.
    pub(crate) subject: String,
    /// The file with the schema; - is standard input.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) how: FileArgs,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// The subject. With a version, the schema is checked against that version only.
    #[arg(value_name = "SUBJECT[:VERSION]", value_parser = parse_nonempty_subject)]
    pub(crate) place: SubjectVersion,
    /// The file with the schema; - is standard input.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) how: FileArgs,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct DiffArgs {
    /// The subject.
    pub(crate) subject: String,
    /// The old version. The default is the one before the latest; with --file, the latest.
    pub(crate) old: Option<VersionSelector>,
    /// The new version. The default is the latest.
    pub(crate) new: Option<VersionSelector>,
    /// Take the new schema from this file; - is standard input.
    #[arg(short, long, conflicts_with = "new")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) how: FileArgs,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// The subject. Without a version, all its versions are deleted.
    #[arg(value_name = "SUBJECT[:VERSION]", value_parser = parse_nonempty_subject)]
    pub(crate) place: SubjectVersion,
    /// Delete the schemas permanently. Records with their schema ids become unreadable, unless
    /// another version has the same schema.
    #[arg(long)]
    pub(crate) permanent: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct LevelArgs {
    /// The subject. Omit it for the registry's level, which applies to subjects without a level of
    /// their own.
    pub(crate) subject: Option<String>,
    /// The new compatibility level: backward, forward, full, backward-transitive,
    /// forward-transitive, full-transitive or none.
    #[arg(long, value_name = "LEVEL")]
    pub(crate) set: Option<Level>,
    /// Go back to the default.
    #[arg(long, conflicts_with = "set")]
    pub(crate) unset: bool,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct ModeArgs {
    /// The subject. Omit it for the registry's mode, which applies to subjects without a mode of
    /// their own.
    pub(crate) subject: Option<String>,
    /// readwrite, readonly or import. The registry also accepts readonly-override, which overrides
    /// the modes of subjects.
    #[arg(long, value_name = "MODE")]
    pub(crate) set: Option<Mode>,
    /// Switch to import mode even if schema versions already exist.
    #[arg(long, requires = "set")]
    pub(crate) force: bool,
    /// Go back to the default.
    #[arg(long, conflicts_with = "set")]
    pub(crate) unset: bool,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// The source registry. The command does not change it.
    #[arg(long, value_name = "URL")]
    pub(crate) from: String,
    /// Authenticate to the source registry as this user, with the password in WALSER_FROM_PASSWORD.
    /// Without a user, WALSER_FROM_TOKEN can hold a bearer token.
    #[arg(long, value_name = "NAME")]
    pub(crate) from_user: Option<String>,
    /// The CA certificate for the source registry, if the operating system does not trust that CA.
    #[arg(long, value_name = "FILE")]
    pub(crate) from_ca: Option<PathBuf>,
    /// Authenticate to the source registry with the client key and certificate in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub(crate) from_cert: Option<PathBuf>,
    /// Leave this subject out. Can be repeated.
    #[arg(long, value_name = "SUBJECT")]
    pub(crate) skip: Vec<String>,
    /// The highest schema id that the source registry has ever assigned. Pass it if the source no
    /// longer lists that schema. New schemas receive higher ids.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) last_id: Option<i32>,
    /// Copy schemas that have rule sets, without their rules. Clients then stop applying those
    /// rules, such as the encryption of fields.
    #[arg(long)]
    pub(crate) without_rules: bool,
    /// Look for conflicts and list what would be copied, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) target: RegistryTarget,
}

/// Parses `SUBJECT[:VERSION]`, and rejects an empty subject.
fn parse_nonempty_subject(text: &str) -> Result<SubjectVersion, String> {
    let subject_and_version = parse_subject_version(text).map_err(|error| error.message)?;
    if subject_and_version.subject.is_empty() {
        Err("the subject needs a name".to_owned())
    } else {
        Ok(subject_and_version)
    }
}

/// Parses the id or the GUID of a schema.
fn parse_schema_id(text: &str) -> Result<SchemaId, &'static str> {
    let guid = || text.trim().parse().ok().map(SchemaId::Guid);
    text.trim()
        .parse()
        .ok()
        .map(SchemaId::Id)
        .or_else(guid)
        .ok_or("write a number or a GUID")
}

fn parse_schema_type(text: &str) -> Result<Format, &'static str> {
    match text.trim().to_lowercase().as_str() {
        "proto" => Ok(Format::Protobuf),
        "json-schema" | "jsonschema" => Ok(Format::Json),
        name => name
            .parse()
            .map_err(|_| "the types are avro, protobuf and json"),
    }
}

/// Parses a schema reference, `NAME=SUBJECT[:VERSION]`. The version -1 in the result stands for the
/// latest one.
fn parse_reference(text: &str) -> Result<Reference, String> {
    let (name, subject_text) = text
        .rsplit_once('=')
        .ok_or("write NAME=SUBJECT or NAME=SUBJECT:VERSION")?;
    let SubjectVersion { subject, version } = parse_nonempty_subject(subject_text)?;
    let version = if let Some(VersionSelector::Number(number)) = version {
        number
    } else {
        -1
    };
    Ok(Reference {
        name: name.trim().to_owned(),
        subject,
        version,
    })
}
