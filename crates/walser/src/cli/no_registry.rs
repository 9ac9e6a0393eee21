//! The options for schemas in a build without the registry: there are none.

#[derive(clap::Args, Debug)]
pub(crate) struct DecodeArgs {}
