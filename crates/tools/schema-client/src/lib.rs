//! A client of any schema registry: that of a Walser cluster, or one with Confluent's REST API.
//!
//! A [`RegistryClient`] takes calls. [`import`] copies one registry into another, for the command
//! line and for mirrors.

mod failure;
pub mod import;
mod node;
mod rest;
mod server;

pub use failure::{RegistryClientError, RegistryFailureKind};
pub use rest::{RegistryResponse, secret_env_variable};
pub use server::RegistryClient;
