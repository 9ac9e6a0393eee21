//! The schema registry as a state machine, and the calls that it handles.
//!
//! It does no I/O, and has no clock. It never parses a schema: the node that takes a call does
//! that, and asks again with a [`CompatibilityStamp`] once it has compared the schema with earlier
//! versions.
//!
//! Invariants: an id stands for one schema for ever, also after that is deleted. Every stored
//! schema has all that it refers to.

mod call;
mod capacity;
mod error;
pub mod limits;
mod reading;
mod request;
mod schema_id;
mod settings;
mod state;
mod stored;
#[cfg(test)]
mod tests;
mod views;
mod writing;

pub use call::{DeletedFilter, Page, RegistryCall, VersionSelector};
pub use error::{RegistryErrorCode, SchemaRegistryError};
pub use request::{
    CompatibilityStamp, Digest, Reply, Request, ResolvedReferences, SchemaDraft, VersionsToCompare,
};
pub use schema_id::{RecordSide, SchemaId};
pub use state::{Record, Registry, RegistrySize};
pub use views::{
    CompatibilityResult, Config, Format, Import, Level, Mode, ModeView, Reference,
    SchemaDefinition, SchemaWithImports, SubjectVersionRef, Submission, Version,
};
