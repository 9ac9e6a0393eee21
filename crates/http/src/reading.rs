//! Reads records from their leaders and filters them: once for a search, or without end for a
//! stream.

pub(crate) mod cursor;
pub mod decoding;
pub(crate) mod fetch;
pub(crate) mod filter;
pub(crate) mod record;
pub(crate) mod search;
pub(crate) mod tail;
