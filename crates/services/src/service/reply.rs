//! Decodes a call, guards its handler against a panic, and sends the reply.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use serde::de::DeserializeOwned;
use subjects::Message;
use subjects::headers::HeaderBlockBuilder;

use crate::bus::Bus;
use crate::error::{Error, Failure};
use crate::json;

/// The headers and the payload of a result, or a failure.
pub(crate) type CallOutcome = Result<(HeaderBlockBuilder, Vec<u8>), Failure>;

/// Decodes the payload of a call. A wrong one is the caller's fault.
pub(crate) fn decode_call<Q: DeserializeOwned>(payload: &[u8]) -> Result<Q, Failure> {
    json::decode(payload).map_err(|error| Failure::new(400, error.to_string()))
}

/// Runs the program's code, and turns its panic into a failure.
pub(crate) async fn catch_panic<T>(handler: impl Future<Output = T>) -> Result<T, Failure> {
    let caught = AssertUnwindSafe(handler).catch_unwind().await;
    caught.map_err(|_| Failure::new(500, "The handler has panicked."))
}

/// Sends the outcome of a service call to the reply `subject`, unless that is empty. A result that
/// exceeds the server's message size is sent as a failure instead. `failure_headers` are added to
/// the reply only if it is a failure.
pub(crate) async fn send_reply(
    bus: &Bus,
    subject: &str,
    outcome: CallOutcome,
    failure_headers: HeaderBlockBuilder,
) {
    if subject.is_empty() {
        return;
    }

    let send = async |header_block: HeaderBlockBuilder, payload: &[u8]| {
        let message = Message {
            subject,
            reply: "",
            headers: &header_block.finish(),
            payload,
        };
        bus.client().publish(message, bus.timeout).await
    };
    let failure = match outcome {
        Ok((header_block, payload)) => match send(header_block, &payload).await {
            Err(error @ Error::TooLarge { .. }) => Failure::from(error),
            // A reply is sent at most once. If it is lost, the caller times out.
            _ => return,
        },
        Err(failure) => failure,
    };
    let _ = send(
        failure
            .to_headers()
            .with_matching(&failure_headers.finish(), |_| true),
        &[],
    )
    .await;
}
