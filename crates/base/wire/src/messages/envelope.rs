//! Envelope (58), version 0: a broker forwards a client's request to the controller (KIP-590).
//! Always flexible.

use bytes::Bytes;
use wire_derive::Message;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Envelope, versions = "0", flexible = "0+")]
pub struct EnvelopeRequest {
    /// The header and message of the client's request.
    pub request_data: Bytes,
    /// The authenticated client.
    pub request_principal: Option<Bytes>,
    /// The bytes of the IP address.
    pub client_host_address: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = Envelope, versions = "0", flexible = "0+")]
pub struct EnvelopeResponse {
    /// The header and message of the response to the client.
    pub response_data: Option<Bytes>,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
}
