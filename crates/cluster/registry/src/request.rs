//! The requests that the node which takes a call sends to the registry's leader. That node checks
//! the caller's permissions.

use serde::{Deserialize, Serialize};

use crate::call::{DeletedFilter, VersionSelector};
use crate::schema_id::SchemaId;
use crate::views::{
    Config, Import, Level, Mode, Reference, SchemaDefinition, SchemaWithImports, SubjectVersionRef,
    Version,
};

/// SHA-256 of all that makes two schemas the same.
pub type Digest = [u8; 32];

/// A schema that has been parsed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SchemaDraft {
    /// Its id is 0 unless the caller has chosen one.
    pub definition: SchemaDefinition,
    /// Its digest, which covers `referred`.
    pub digest: Digest,
    /// The digest of the same schema with its references inlined.
    pub written_out: Option<Digest>,
    /// The id behind each of its references.
    pub referred: Vec<i32>,
    /// The number that the caller has chosen.
    pub version: Option<i32>,
}

/// Identifies the versions that a schema was compared with. It stays valid across a change of
/// leader, because an id never changes its meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompatibilityStamp {
    /// The level.
    pub level: Level,
    /// The ids of the earlier versions.
    pub ids: Vec<i32>,
    /// The subject's highest version, whether it is deleted or not. By it, a repeated registration
    /// recognizes its own version.
    pub last_version: i32,
}

/// The versions to compare a schema with.
#[derive(Debug, Serialize, Deserialize)]
pub struct VersionsToCompare {
    /// Identifies these versions, for the next attempt to register.
    pub stamp: CompatibilityStamp,
    /// Each with its number, the newest first.
    pub versions: Vec<(i32, SchemaWithImports)>,
}

/// What a parser needs for a submitted schema.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResolvedReferences {
    /// The references, with a number for each -1.
    pub references: Vec<Reference>,
    /// The id behind each.
    pub referred: Vec<i32>,
    /// All schemas that the references lead to.
    pub imports: Vec<Import>,
    /// The id behind each of their names. The first schema of a name wins, so this depends on the
    /// order of the references.
    pub imported: std::collections::BTreeMap<String, i32>,
    /// The subjects of the imports.
    pub subjects: Vec<String>,
    /// Whether the subject normalizes every schema.
    pub normalizes: bool,
}

/// A request. `None` as a subject is the whole registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`Call` explains those that have no comment")]
pub enum Request {
    /// Gives [`Reply::Resolved`].
    Resolve {
        subject: String,
        references: Vec<Reference>,
    },
    /// Gives [`Reply::Version`], or [`Reply::Earlier`] unless `checked` has the right stamp.
    Register {
        subject: String,
        draft: Box<SchemaDraft>,
        checked: Option<CompatibilityStamp>,
    },
    LookUp {
        subject: String,
        digest: Digest,
        shown: DeletedFilter,
    },
    WithMetadata {
        subject: String,
        properties: Vec<(String, String)>,
        shown: DeletedFilter,
    },
    /// Gives [`Reply::Earlier`].
    Earlier {
        subject: String,
        against: Option<VersionSelector>,
    },
    Subjects {
        prefix: String,
        shown: DeletedFilter,
    },
    Versions {
        subject: String,
        shown: DeletedFilter,
    },
    Version {
        subject: String,
        which: VersionSelector,
        shown: DeletedFilter,
    },
    /// Gives the [`Reply::Uses`] of all subjects with a prefix.
    Listing {
        prefix: String,
        shown: DeletedFilter,
        latest_only: bool,
    },
    /// Gives those [`Reply::Versions`] that still exist.
    Several(Vec<SubjectVersionRef>),
    Referrers {
        subject: String,
        which: VersionSelector,
    },
    /// Gives [`Reply::Schema`].
    Schema {
        mark: SchemaId,
        with_imports: bool,
    },
    /// Gives the [`Reply::Marks`] of a subject's live versions.
    Marks {
        subject: String,
    },
    Reserve {
        id: i32,
    },
    DeleteSubject {
        subject: String,
        permanent: bool,
    },
    DeleteVersion {
        subject: String,
        version: i32,
        permanent: bool,
    },
    Config {
        subject: Option<String>,
        default_to_global: bool,
    },
    SetConfig {
        subject: Option<String>,
        config: Config,
    },
    DeleteConfig {
        subject: Option<String>,
    },
    Mode {
        subject: Option<String>,
        default_to_global: bool,
    },
    SetMode {
        subject: Option<String>,
        mode: Mode,
        force: bool,
    },
    DeleteMode {
        subject: Option<String>,
    },
}

impl Request {
    /// Whether it may write records.
    #[must_use]
    pub fn may_write(&self) -> bool {
        matches!(
            self,
            Request::Register { .. }
                | Request::Reserve { .. }
                | Request::DeleteSubject { .. }
                | Request::DeleteVersion { .. }
                | Request::SetConfig { .. }
                | Request::DeleteConfig { .. }
                | Request::SetMode { .. }
                | Request::DeleteMode { .. }
        )
    }
}

/// A reply.
#[derive(Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the types say it")]
pub enum Reply {
    Resolved(ResolvedReferences),
    Earlier(VersionsToCompare),
    Version(Version),
    Versions(Vec<Version>),
    Names(Vec<String>),
    Numbers(Vec<i32>),
    Uses(Vec<SubjectVersionRef>),
    Marks(Vec<SchemaId>),
    Config(Config),
    Mode(Mode),
    /// `uses` tells for each whether it is soft-deleted. `subjects` are those of the imports.
    Schema {
        bundle: SchemaWithImports,
        uses: Vec<(SubjectVersionRef, bool)>,
        subjects: Vec<String>,
    },
}
