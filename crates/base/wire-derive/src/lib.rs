//! `#[derive(Message)]`: turns a struct into a Kafka message schema.
//!
//! The attributes hold everything that the protocol's schema defines, so the struct *is* the
//! schema:
//!
//! | attribute | on | meaning |
//! |---|---|---|
//! | `#[message(versions = "3-13", flexible = "9+")]` | a top-level struct | the supported versions, and the first version with compact lengths and tagged fields. A struct without `#[message]` is part of another struct |
//! | `api = Produce` | in `#[message]` | the struct is the `...Request` or `...Response` of this API |
//! | `#[field(versions = "5+")]` | a field | the versions that have the field (default: all) |
//! | `nullable = "7+"` | an `Option` field | the versions in which the field may be null (default: all that have the field) |
//! | `default = -1` | a field | the value in versions without the field and in `Default::default()` (without it, an `Option` defaults to `None`) |
//! | `ignorable` | a field | encoding drops the value in versions without the field; by default that is an error |
//! | `tag = 0` | a field | the field is a tagged field in the versions given by `versions` |
//!
//! The derive also implements `Default` with the schema's defaults, so do not derive that as well.
//!
//! Each struct gets one function per direction, which takes the version as an argument. The
//! generated code therefore stays small, however many versions there are. The derive does not know
//! how values are represented on the wire; the field types define that (`wire::Value`).

mod expand;
mod parse;

use proc_macro::TokenStream;
use syn::{DeriveInput, parse_macro_input};

/// Derives `wire::Value`, `wire::Nullable` and `Default`. With `#[message(...)]` also derives
/// `wire::Message`, and with `api = ...` also `wire::Request` or `wire::Response`.
#[proc_macro_derive(Message, attributes(message, field))]
pub fn derive_message(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    match parse::Schema::read(&input) {
        Ok(schema) => expand::expand(&schema).into(),
        Err(error) => error.to_compile_error().into(),
    }
}
