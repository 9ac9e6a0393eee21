//! Sends a connection's messages to their streams, and answers each as JetStream does.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use gateway::{Error, Kind, WriteFlow};
use serde_json::json;
use streams::errors::{MESSAGE_TOO_LARGE, NOT_STORED, STREAM_NOT_FOUND, UNAVAILABLE};
use streams::{ApiError, Refusal, Sequence};
use subjects::Message;

use super::{AppendQueue, Destination, PendingEvent};
use crate::driver::jetstream::publishing::Published;
use crate::driver::jetstream::routes::StreamRoute;
use crate::driver::sink::DeliveryBatch;
use crate::metrics::DropReason;

impl AppendQueue {
    /// The messages of each stream keep their order.
    pub(super) async fn store_in_streams(&self, flow: &WriteFlow, events: &[PendingEvent]) {
        let mut by_stream = BTreeMap::new();
        for PendingEvent {
            destination,
            message,
        } in events
        {
            if let Destination::Stream(stream) = destination {
                let (_, messages) = by_stream
                    .entry(stream.topic)
                    .or_insert((&**stream, Vec::new()));
                messages.push(message.view());
            }
        }

        let writes = by_stream
            .values()
            .map(|(stream, messages)| self.store_in_stream(flow, stream, messages));
        join_all(Vec::from_iter(writes)).await;
    }

    /// The leader decides about the first messages of a request, so this repeats it with the rest.
    async fn store_in_stream(
        &self,
        flow: &WriteFlow,
        stream: &StreamRoute,
        mut messages: &[Message<'_>],
    ) {
        let mut len_max = messages.len();
        while !messages.is_empty() {
            let sent = &messages[..len_max.min(messages.len())];
            let publish = |deadlines| {
                self.router()
                    .publish_to_stream(stream, sent, deadlines, flow.epoch())
            };
            let outcomes = match flow.write((&stream.name, 0), publish).await {
                Ok(Published::Stored(sequences)) => Vec::from_iter(sequences.map(Ok)),
                Ok(Published::Refused(refusals)) => Vec::from_iter(refusals.into_iter().map(Err)),
                // The cause may be one message, or their total size.
                Err(error)
                    if sent.len() > 1 && matches!(error.kind, Kind::TooLarge | Kind::Invalid) =>
                {
                    len_max = 1;
                    continue;
                }
                Err(error) => vec![Err(to_publish_error(&error).into()); sent.len()],
            };

            let mut batch = DeliveryBatch::default();
            for (message, outcome) in messages.iter().zip(&outcomes) {
                self.answer_publish(stream, message.reply, outcome, &mut batch);
            }
            messages = messages.get(outcomes.len()..).unwrap_or_default();
        }
    }

    fn answer_publish(
        &self,
        stream: &StreamRoute,
        reply: &str,
        outcome: &Result<Sequence, Refusal>,
        batch: &mut DeliveryBatch,
    ) {
        if reply.is_empty() || !stream.acknowledges {
            if matches!(outcome, Err(Refusal::Rejected(_))) {
                DropReason::NotStored.record();
            }
            return;
        }

        // The name of a topic needs no escapes.
        let name = &stream.name;
        let body = match outcome {
            Ok(sequence) => format!(r#"{{"stream":"{name}","seq":{sequence}}}"#),
            Err(Refusal::Duplicate(sequence)) => {
                format!(r#"{{"stream":"{name}","seq":{sequence},"duplicate":true}}"#)
            }
            Err(Refusal::Rejected(error)) => {
                json!({"error": error, "stream": name, "seq": 0}).to_string()
            }
        };
        let answer = Message {
            subject: reply,
            payload: body.as_bytes(),
            ..Message::default()
        };
        self.router().send_broker_reply(answer, batch);
    }
}

fn to_publish_error(error: &Error) -> ApiError {
    error.record_if_limit_exceeded("nats");
    match error.kind {
        Kind::TooLarge => MESSAGE_TOO_LARGE.error(),
        Kind::NoTopic => STREAM_NOT_FOUND.error(),
        Kind::Invalid | Kind::Denied => NOT_STORED.because(error),
        _ => UNAVAILABLE.with_detail(format_args!(
            "the message may or may not be stored: {error}"
        )),
    }
}
