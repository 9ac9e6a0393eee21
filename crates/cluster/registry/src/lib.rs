//! The schema registry as a state machine, and the calls that it handles.
//!
//! It does no I/O, and has no clock. It never parses a schema: the node that takes a call does that, and asks again with a
//! [`Stamp`] once it has compared the schema with earlier versions.
//!
//! Invariants: an id stands for one schema for ever, also after that is deleted. Every stored schema has all that it refers to.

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

pub use call::{Call, Page, Shown, Which};
pub use error::{Code, Refusal};
pub use request::{Digest, Draft, Earlier, Reply, Request, Resolved, Stamp};
pub use schema_id::{Mark, Side};
pub use state::{Record, Registry, RegistrySize};
pub use views::{
    Bundle, Config, Definition, Format, Import, Level, Mode, ModeView, Reference, Submission, Use,
    Verdict, Version,
};
