//! Every call of the registry's API. Each variant names the type of its response.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Refusal};
use crate::schema_id::Mark;
use crate::views::{Config, Mode, Submission};

/// Selects a version of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated = "RN:pub:1056351:Which:VersionSelector"]
pub enum Which {
    /// The one with the highest number.
    Latest,
    /// The one with this number.
    Number(i32),
}

impl FromStr for Which {
    type Err = Refusal;

    /// Parses a version in a URL of Confluent's API: a positive number, or `latest`, for which -1 is an alias.
    fn from_str(text: &str) -> Result<Which, Refusal> {
        match text.trim().parse() {
            Ok(-1) => Ok(Which::Latest),
            Ok(version @ 1..) => Ok(Which::Number(version)),
            _ if text.trim().eq_ignore_ascii_case("latest") => Ok(Which::Latest),
            _ => Err(Code::BAD_VERSION.because(format_args!(
                "The version '{text:.60}' is invalid. It must be a number from 1 to 2147483647, or \"latest\"."
            ))),
        }
    }
}

/// Filters versions by whether they are soft-deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated = "RN:pub:4553683:Shown:DeletedFilter"]
pub enum Shown {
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
#[expect(missing_docs, reason = "the fields are the parameters of Confluent's API")]
#[deprecated = "RN:pub:64467:Call:RegistryCall"]
pub enum Call {
    /// Adds a version, unless the subject has the schema. Gives a [`crate::Version`].
    Register { subject: String, submission: Submission, normalize: bool },
    /// Gives the [`crate::Version`] that has this schema.
    LookUp { subject: String, submission: Submission, normalize: bool, shown: Shown },
    /// Gives the newest [`crate::Version`] whose metadata has all these properties.
    WithMetadata { subject: String, properties: Vec<(String, String)>, shown: Shown },
    /// Gives a [`crate::Verdict`] against one version, or against those that `Register` would check.
    Check { subject: String, submission: Submission, normalize: bool, against: Option<Which> },
    /// Gives the names of the subjects that the caller may describe.
    Subjects { prefix: String, shown: Shown },
    /// Gives the numbers of a subject's versions.
    Versions { subject: String, shown: Shown },
    /// Gives a [`crate::Version`].
    Version { subject: String, which: Which, shown: Shown },
    /// Gives the [`crate::Version`]s of many subjects.
    All { prefix: String, shown: Shown, latest_only: bool, page: Page },
    /// Gives the ids of the schemas that refer to a version.
    Referrers { subject: String, which: Which },
    /// Gives a [`crate::Definition`].
    Schema { mark: Mark },
    /// Gives a [`crate::Bundle`].
    Bundle { mark: Mark },
    /// Gives the [`crate::Use`]s of a schema.
    Uses { id: i32, shown: Shown },
    /// Reserves all ids up to this one for imports. Returns the id in a list. The REST API does not have this call.
    Reserve { id: i32 },
    /// Gives the numbers of the deleted versions.
    DeleteSubject { subject: String, permanent: bool },
    /// Gives the number of the deleted version.
    DeleteVersion { subject: String, which: Which, permanent: bool },
    /// Gives a [`Config`].
    Config { subject: Option<String>, default_to_global: bool },
    /// Changes the fields that are set. Gives the [`Config`] back.
    SetConfig { subject: Option<String>, config: Config },
    /// Gives the [`Config`] that was removed.
    DeleteConfig { subject: Option<String> },
    /// Gives a [`crate::ModeView`].
    Mode { subject: Option<String>, default_to_global: bool },
    /// Gives the new [`crate::ModeView`]. Without `force`, only a subject or registry without live versions can enter the mode IMPORT.
    SetMode { subject: Option<String>, mode: Mode, force: bool },
    /// Gives the [`crate::ModeView`] that was removed.
    DeleteMode { subject: Option<String> },
}

impl Call {
    /// The name under which a call travels in the Kafka protocol.
    pub const NAME: &str = "registry";
}
