//! Reads a call, guards its handler against a panic, and sends the answer.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use serde::de::DeserializeOwned;
use subjects::Message;
use subjects::headers::Block;

use crate::bus::Bus;
use crate::error::{Error, Failure};
use crate::json;

/// The headers and the payload of a result, or a failure.
pub(crate) type Outcome = Result<(Block, Vec<u8>), Failure>;

/// Decodes the payload of a call. A wrong one is the caller's fault.
pub(crate) fn read_call<Q: DeserializeOwned>(payload: &[u8]) -> Result<Q, Failure> {
    json::decode(payload).map_err(|it| Failure::new(400, it.to_string()))
}

/// Runs the program's code, and turns its panic into a failure.
pub(crate) async fn guarded<T>(handler: impl Future<Output = T>) -> Result<T, Failure> {
    let caught = AssertUnwindSafe(handler).catch_unwind().await;
    caught.map_err(|_| Failure::new(500, "The handler has panicked."))
}

/// Sends an outcome, if a reply is wanted. A failure also gets the headers of `on_failure`.
pub(crate) async fn answer(bus: &Bus, subject: &str, outcome: Outcome, on_failure: Block) {
    if subject.is_empty() {
        return;
    }

    let send = async |block: Block, payload: &[u8]| {
        let message = Message { subject, reply: "", headers: &block.finish(), payload };
        bus.client().publish(message, bus.timeout).await
    };
    let failure = match outcome {
        Ok((block, payload)) => match send(block, &payload).await {
            Err(error @ Error::TooLarge { .. }) => Failure::from(error),
            _ => return,
        },
        Err(failure) => failure,
    };
    let _ = send(failure.block().with_those(&on_failure.finish(), |_| true), &[]).await;
}
