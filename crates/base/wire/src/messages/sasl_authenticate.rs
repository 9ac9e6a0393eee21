//! SaslAuthenticate (36), versions 0 to 2: carries one step of the SASL authentication (KIP-152).
//!
//! | version | changes |
//! |---|---|
//! | 1 | lifetime of the session (KIP-368) |
//! | 2 | flexible |

use bytes::Bytes;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = SaslAuthenticate, versions = "0-2", flexible = "2+")]
pub struct SaslAuthenticateRequest {
    /// Opaque bytes of the SASL mechanism.
    pub auth_bytes: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = SaslAuthenticate, versions = "0-2", flexible = "2+")]
pub struct SaslAuthenticateResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    /// Opaque bytes of the SASL mechanism.
    pub auth_bytes: Bytes,
    /// The time after which the client must authenticate again; 0 means no limit.
    #[field(versions = "1+", ignorable)]
    pub session_lifetime_ms: i64,
}
