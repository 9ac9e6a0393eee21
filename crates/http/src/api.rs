//! The handlers, by subject. The comments on their `JsonSchema` types become part of the OpenAPI
//! document.

pub(crate) mod access;
pub(crate) mod balance;
mod batches;
pub(crate) mod cluster;
pub(crate) mod dead_letters;
pub mod encoding;
pub mod follow;
pub(crate) mod groups;
pub(crate) mod insight;
pub(crate) mod monitoring;
pub mod page;
pub mod produce;
pub(crate) mod queues;
pub(crate) mod reset;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod topics;
pub(crate) mod trim;
