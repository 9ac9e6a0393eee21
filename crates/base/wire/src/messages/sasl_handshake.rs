//! SaslHandshake (17), versions 0 to 1: selects the SASL mechanism. Never flexible.
//!
//! The version determines what follows. After version 0, the mechanism sends its data in raw
//! frames; after version 1, in SaslAuthenticate requests (KIP-152). The version is never raised,
//! because old clients could not handle that.

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = SaslHandshake, versions = "0-1", flexible = "none")]
pub struct SaslHandshakeRequest {
    /// `PLAIN`, `SCRAM-SHA-256`, `OAUTHBEARER` and so on.
    pub mechanism: Str,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = SaslHandshake, versions = "0-1", flexible = "none")]
pub struct SaslHandshakeResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// The mechanisms that the broker supports, also if there is an error.
    pub mechanisms: Vec<Str>,
}
