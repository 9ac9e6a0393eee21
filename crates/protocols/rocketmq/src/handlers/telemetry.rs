//! Telemetry: a client reports its settings and gets the broker's. A producer also gets its transaction checks here.

use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::config::ConsumeOrder;
use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;

use super::settle::retry_delay;
use crate::call::{Call, decode};
use crate::grpc::{Input, Response, respond};
use crate::limits::{
    BODY_BYTES_MAX, LITE_NAME_BYTES_MAX, LITE_TOPICS_MAX, LONG_POLL_MAX, REQUEST_BYTES_MAX,
};
use crate::proto::{
    Command, ExponentialBackoff, ListedBackoff, Publishing, Report, RetryPolicy, Settings,
    Subscription, Time,
};
use crate::sessions::table::Session;
use crate::status::{Code, Result, Status};

/// How many messages a push consumer asks for.
const PUSH_BATCH: i32 = 32;

const LITE_CLIENT_TYPES: [i32; 2] = [5, 6];

struct Stream {
    call: Call,
    input: Input,
    session: Arc<Mutex<Session>>,
    commands: mpsc::Receiver<Vec<u8>>,
}

/// Opens a client's telemetry stream, which replaces its earlier one.
pub(crate) fn handle(call: Result<Call>, input: Input) -> Response {
    match call.and_then(|call| Ok((call.session()?, call))) {
        Err(status) => failure(status).into_http(),
        Ok((session, call)) => {
            let (sender, commands) = mpsc::channel(1);
            session.lock().stream = Some((call.agent.caller().clone(), sender));
            respond(stream::try_unfold(
                Stream { call, input, session, commands },
                |mut stream| async { Ok(stream.next().await?.map(|command| (command, stream))) },
            ))
        }
    }
}

fn failure(status: Status) -> tonic::Status {
    match status {
        _ if status.is(Code::Unauthorized) => tonic::Status::unauthenticated(status.message),
        _ if status.is(Code::Forbidden) => tonic::Status::permission_denied(status.message),
        _ if status.is(Code::Busy) => tonic::Status::resource_exhausted(status.message),
        _ => tonic::Status::invalid_argument(status.message),
    }
}

impl Stream {
    /// Waits for the next command to the client: a transaction check, or the answer to its settings. `None` ends the stream.
    async fn next(&mut self) -> std::result::Result<Option<Vec<u8>>, tonic::Status> {
        loop {
            let report = tokio::select! {
                Some(command) = self.commands.recv() => return Ok(Some(command)),
                report = self.input.next(REQUEST_BYTES_MAX) => report?,
            };
            let Some(report) = report else { return Ok(None) };
            if let settings @ Some(_) = answer(&self.call, report).map_err(failure)? {
                return Ok(Some(
                    Command { status: Status::ok(), settings, check: None }.encode_to_vec(),
                ));
            }
        }
    }
}

/// When its stream ends, a client is probably gone. So its session counts as dead until the next heartbeat.
impl Drop for Stream {
    fn drop(&mut self) {
        // A newer stream of the client closes the channel of this one.
        if !self.commands.is_closed() {
            self.session.lock().alive_until = self.call.shared.now();
        }
    }
}

/// The broker's settings for a client that has reported its own. `None` for any other report.
fn answer(call: &Call, report: Bytes) -> Result<Option<Settings>> {
    let Some(asked) = decode::<Report>(report)?.settings else { return Ok(None) };
    Code::Unauthorized.unless(
        call.shared.gateway.guard().is_current(call.agent.caller()),
        "the secret key is no longer valid",
    )?;

    let settings = match (asked.publishing, asked.subscription) {
        (Some(publishing), _) => for_producer(call, publishing)?,
        (_, Some(subscription)) => for_consumer(call, subscription)?,
        _ => {
            return Err(Code::BadClientType
                .because("the settings are neither a producer's nor a consumer's"));
        }
    };
    call.session()?.lock().is_lite = asked.client_type.map(|it| LITE_CLIENT_TYPES.contains(&it));
    Ok(Some(Settings { client_type: asked.client_type, ..settings }))
}

/// The settings for a producer. Also notes its topics, for the checks of transactions.
fn for_producer(call: &Call, publishing: Publishing) -> Result<Settings> {
    for name in &publishing.topics {
        // One forbidden topic must not stop the checks of the others. A send reports it.
        if let Ok(topic) = call.topic_name(name, Action::Describe) {
            call.note_published_topic(topic.into(), name, false)?;
        }
    }

    let exponential = ExponentialBackoff {
        initial: Time::from_ms(10),
        max: Duration::from_secs(1).into(),
        multiplier: 2.0,
    };
    let body_bytes_max = BODY_BYTES_MAX.try_into().unwrap_or(i32::MAX);
    Ok(Settings {
        retry_policy: Some(RetryPolicy {
            attempts_max: 3,
            exponential: Some(exponential),
            listed: None,
        }),
        publishing: Some(Publishing { body_bytes_max, validates_type: true, ..publishing }),
        ..Settings::default()
    })
}

/// The settings for a consumer, which follow from those of its group.
fn for_consumer(call: &Call, subscription: Subscription) -> Result<Settings> {
    let settings = call.shared.gateway.group_settings(&call.group(&subscription.group)?);
    let attempts = settings.leases.delivery_count_limit;
    let delays = (1..attempts).map(|failed| retry_delay(&settings.leases, failed).into()).collect();
    let exponential = ExponentialBackoff {
        initial: retry_delay(&settings.leases, 1).into(),
        max: retry_delay(&settings.leases, attempts).into(),
        multiplier: 2.0,
    };
    let is_listed = call.reads_listed_delays();
    Ok(Settings {
        retry_policy: Some(RetryPolicy {
            attempts_max: attempts.into(),
            exponential: (!is_listed).then_some(exponential),
            listed: is_listed.then_some(ListedBackoff { delays }),
        }),
        subscription: Some(Subscription {
            is_fifo: Some(settings.consume_order == ConsumeOrder::Fifo && call.keeps_order()),
            batch_size: Some(PUSH_BATCH),
            long_poll: Some(LONG_POLL_MAX.into()),
            lite_topics_max: Some(LITE_TOPICS_MAX.into()),
            lite_name_bytes_max: Some(LITE_NAME_BYTES_MAX.into()),
            ..subscription
        }),
        ..Settings::default()
    })
}
