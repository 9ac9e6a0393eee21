//! Telemetry: a client reports its settings and gets the broker's. A producer also gets its
//! transaction checks here.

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
use crate::driver::rpc::CheckerSupport;
use crate::grpc::{RequestReader, Response, streaming_response};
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

struct TelemetryStream {
    call: Call,
    input: RequestReader,
    session: Arc<Mutex<Session>>,
    commands: mpsc::Receiver<Vec<u8>>,
}

/// Opens a client's telemetry stream, on which it exchanges settings with the broker and gets
/// transaction checks. It replaces the client's earlier stream.
pub(crate) fn handle(call: Result<Call>, input: RequestReader) -> Response {
    match call.and_then(|call| Ok((call.touch_session()?, call))) {
        Err(status) => to_grpc_status(status).into_http(),
        Ok((session, call)) => {
            let (sender, commands) = mpsc::channel(1);
            session.lock().telemetry_stream = Some((call.agent.caller().clone(), sender));
            streaming_response(stream::try_unfold(
                TelemetryStream {
                    call,
                    input,
                    session,
                    commands,
                },
                |mut stream| async {
                    Ok(stream
                        .next_command()
                        .await?
                        .map(|command| (command, stream)))
                },
            ))
        }
    }
}

fn to_grpc_status(status: Status) -> tonic::Status {
    match status {
        _ if status.is(Code::Unauthorized) => tonic::Status::unauthenticated(status.message),
        _ if status.is(Code::Forbidden) => tonic::Status::permission_denied(status.message),
        _ if status.is(Code::Busy) => tonic::Status::resource_exhausted(status.message),
        _ => tonic::Status::invalid_argument(status.message),
    }
}

impl TelemetryStream {
    /// Waits for the next command to the client: a transaction check, or the response to its
    /// settings. `None` ends the stream.
    async fn next_command(&mut self) -> std::result::Result<Option<Vec<u8>>, tonic::Status> {
        loop {
            let report = tokio::select! {
                Some(command) = self.commands.recv() => return Ok(Some(command)),
                report = self.input.next_message(REQUEST_BYTES_MAX) => report?,
            };
            let Some(report) = report else {
                return Ok(None);
            };
            if let settings @ Some(_) =
                negotiate_settings(&self.call, report).map_err(to_grpc_status)?
            {
                return Ok(Some(
                    Command {
                        status: Status::ok(),
                        settings,
                        check: None,
                    }
                    .encode_to_vec(),
                ));
            }
        }
    }
}

/// When its stream ends, a client is probably gone. So its session counts as dead until the next
/// heartbeat.
impl Drop for TelemetryStream {
    fn drop(&mut self) {
        // A newer stream of the client closes the channel of this one.
        if !self.commands.is_closed() {
            self.session.lock().alive_until = self.call.server.now();
        }
    }
}

/// Handles a client's report on the telemetry stream. If it carries the client's settings, returns
/// the broker's settings for that client. `None` for any other report.
fn negotiate_settings(call: &Call, report: Bytes) -> Result<Option<Settings>> {
    let Some(client_settings) = decode::<Report>(report)?.settings else {
        return Ok(None);
    };
    // The stream outlives the check of its signature, so the credentials may have been revoked
    // since.
    Code::Unauthorized.ensure(
        call.server
            .gateway
            .guard()
            .is_login_current(call.agent.caller()),
        "the secret key is no longer valid",
    )?;

    let settings = match (client_settings.publishing, client_settings.subscription) {
        (Some(publishing), _) => producer_settings(call, publishing)?,
        (_, Some(subscription)) => consumer_settings(call, subscription)?,
        _ => {
            return Err(Code::BadClientType
                .with_message("the settings are neither a producer's nor a consumer's"));
        }
    };
    // A lite consumer subscribes to single record keys within a topic.
    call.touch_session()?.lock().is_lite = client_settings
        .client_type
        .map(|client_type| LITE_CLIENT_TYPES.contains(&client_type));
    Ok(Some(Settings {
        client_type: client_settings.client_type,
        ..settings
    }))
}

/// Builds the retry policy and size limit for a producer. Also records its topics, so that it can
/// get transaction checks for them.
fn producer_settings(call: &Call, publishing: Publishing) -> Result<Settings> {
    for name in &publishing.topics {
        // One forbidden topic must not stop the checks of the others. A send reports it.
        if let Ok(topic) = call.authorized_topic_name(name, Action::Describe) {
            call.register_producer_topic(topic.into(), name, CheckerSupport::Unknown)?;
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
        publishing: Some(Publishing {
            body_bytes_max,
            validates_type: true,
            ..publishing
        }),
        ..Settings::default()
    })
}

/// Builds the settings that the broker sends to a gRPC consumer: its retry policy and receive
/// options, from the settings of its group.
///
/// The retry delays go as a list to clients that understand one, and as an exponential backoff to
/// the others.
fn consumer_settings(call: &Call, subscription: Subscription) -> Result<Settings> {
    let settings = call
        .server
        .gateway
        .group_settings(&call.authorized_group(&subscription.group)?);
    let attempts = settings.leases.delivery_count_limit;
    let delays = (1..attempts)
        .map(|failed_deliveries| retry_delay(&settings.leases, failed_deliveries).into())
        .collect();
    let exponential = ExponentialBackoff {
        initial: retry_delay(&settings.leases, 1).into(),
        max: retry_delay(&settings.leases, attempts).into(),
        multiplier: 2.0,
    };
    let uses_delay_list = call.client_supports_delay_list();
    Ok(Settings {
        retry_policy: Some(RetryPolicy {
            attempts_max: attempts.into(),
            exponential: (!uses_delay_list).then_some(exponential),
            listed: uses_delay_list.then_some(ListedBackoff { delays }),
        }),
        subscription: Some(Subscription {
            is_fifo: Some(
                settings.consume_order == ConsumeOrder::Fifo && call.client_preserves_order(),
            ),
            batch_size: Some(PUSH_BATCH),
            long_poll: Some(LONG_POLL_MAX.into()),
            lite_topics_max: Some(LITE_TOPICS_MAX.into()),
            lite_name_bytes_max: Some(LITE_NAME_BYTES_MAX.into()),
            ..subscription
        }),
        ..Settings::default()
    })
}
