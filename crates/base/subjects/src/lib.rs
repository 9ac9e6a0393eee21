//! What the broker and the library of services share of NATS: subjects, headers, the lines of the
//! protocol, the router, and the declarations of services. It does no I/O.
//!
//! A dot separates the tokens of a subject. In a filter, `*` stands for one token, and a final `>`
//! for one or more.

pub mod codec;
pub mod headers;
mod message;
mod router;
pub mod service;
mod syntax;
#[cfg(test)]
mod tests;

pub use message::{Message, OwnedMessage, Peer};
pub use router::{MatchedSubscriptions, Router};
pub use syntax::{
    ACTOR_NOTICE_PREFIX, CALL_RESULT_PREFIX, INBOX_PREFIX, NatsSyntax, covers, inbox_of,
    is_valid_filter, is_valid_subject, matches, overlap,
};
