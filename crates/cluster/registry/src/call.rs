//! Every call of the registry's API. Each variant names the type of its response.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{RegistryErrorCode, SchemaRegistryError};
use crate::schema_id::SchemaId;
use crate::views::{Config, Mode, Submission};

/// How a version is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// It is hidden, and its schema can still be read by its id.
    Soft,
    Permanent,
}

/// Selects a version of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionSelector {
    /// The one with the highest number.
    Latest,
    /// The one with this number.
    Number(i32),
}

impl FromStr for VersionSelector {
    type Err = SchemaRegistryError;

    /// Parses a version in a URL of Confluent's API: a positive number, or `latest`, for which -1
    /// is an alias.
    fn from_str(text: &str) -> Result<VersionSelector, SchemaRegistryError> {
        match text.trim().parse() {
            Ok(-1) => Ok(VersionSelector::Latest),
            Ok(version @ 1..) => Ok(VersionSelector::Number(version)),
            _ if text.trim().eq_ignore_ascii_case("latest") => Ok(VersionSelector::Latest),
            _ => Err(RegistryErrorCode::BAD_VERSION.with_message(format_args!(
                "The version '{text:.60}' is invalid. It must be a number from 1 to 2147483647, or \"latest\"."
            ))),
        }
    }
}

/// Filters versions by whether they are soft-deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletedFilter {
    /// Those that are not deleted.
    #[default]
    Live,
    /// Soft-deleted ones too.
    All,
    /// Only soft-deleted ones.
    Deleted,
}

/// A part of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The entries to skip.
    pub offset: usize,
    /// The entries to return at most.
    pub limit: Option<usize>,
}

/// A call. Where a subject is optional, `None` is the whole registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(
    missing_docs,
    reason = "the fields are the parameters of Confluent's API"
)]
pub enum RegistryCall {
    /// Adds a version, unless the subject has the schema. Gives a [`crate::Version`].
    Register {
        subject: String,
        submission: Submission,
        normalize: bool,
    },
    /// Gives the [`crate::Version`] that has this schema.
    LookUp {
        subject: String,
        submission: Submission,
        normalize: bool,
        shown: DeletedFilter,
    },
    /// Gives the newest [`crate::Version`] whose metadata has all these properties.
    WithMetadata {
        subject: String,
        properties: Vec<(String, String)>,
        shown: DeletedFilter,
    },
    /// Gives a [`crate::CompatibilityResult`] against one version, or against those that `Register`
    /// would check.
    Check {
        subject: String,
        submission: Submission,
        normalize: bool,
        against: Option<VersionSelector>,
    },
    /// Gives the names of the subjects that the caller may describe.
    Subjects {
        prefix: String,
        shown: DeletedFilter,
    },
    /// Gives the numbers of a subject's versions.
    Versions {
        subject: String,
        shown: DeletedFilter,
    },
    /// Gives a [`crate::Version`].
    Version {
        subject: String,
        which: VersionSelector,
        shown: DeletedFilter,
    },
    /// Gives the [`crate::Version`]s of many subjects.
    All {
        prefix: String,
        shown: DeletedFilter,
        latest_only: bool,
        page: Page,
    },
    /// Gives the ids of the schemas that refer to a version.
    Referrers {
        subject: String,
        which: VersionSelector,
    },
    /// Gives a [`crate::SchemaDefinition`].
    Schema { mark: SchemaId },
    /// Gives a [`crate::SchemaWithImports`].
    Bundle { mark: SchemaId },
    /// Gives the [`crate::SubjectVersionRef`]s of a schema.
    Uses { id: i32, shown: DeletedFilter },
    /// Reserves all ids up to this one for imports. Returns the id in a list. The REST API does not
    /// have this call.
    Reserve { id: i32 },
    /// Gives the numbers of the deleted versions.
    DeleteSubject { subject: String, permanent: bool },
    /// Gives the number of the deleted version.
    DeleteVersion {
        subject: String,
        which: VersionSelector,
        permanent: bool,
    },
    /// Gives a [`Config`].
    Config {
        subject: Option<String>,
        default_to_global: bool,
    },
    /// Changes the fields that are set. Gives the [`Config`] back.
    SetConfig {
        subject: Option<String>,
        config: Config,
    },
    /// Gives the [`Config`] that was removed.
    DeleteConfig { subject: Option<String> },
    /// Gives a [`crate::ModeView`].
    Mode {
        subject: Option<String>,
        default_to_global: bool,
    },
    /// Gives the new [`crate::ModeView`]. Without `force`, only a subject or registry without live
    /// versions can enter the mode IMPORT.
    SetMode {
        subject: Option<String>,
        mode: Mode,
        force: bool,
    },
    /// Gives the [`crate::ModeView`] that was removed.
    DeleteMode { subject: Option<String> },
}

impl RegistryCall {
    /// The name under which a call travels in the Kafka protocol.
    pub const NAME: &str = "registry";
}
