//! A client of any schema registry: that of a Walser cluster, or one with Confluent's REST API.
//!
//! A [`Server`] takes calls. [`import`] copies one registry into another, for the command line and for mirrors.

mod failure;
pub mod import;
mod node;
mod rest;
mod server;

pub use failure::{Failure, RegistryFailureKind};
pub use rest::{Answer, variable};
pub use server::Server;
