//! Calls the handler of a request, and encodes its response.
//!
//! An error is a RocketMQ status inside a successful gRPC response. Only the telemetry stream and
//! broken requests get gRPC errors.

use std::sync::Arc;

use bytes::Bytes;
use env::clock::timeout;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use prost::Message;

use crate::call::{Call, decode};
use crate::connection_memory::CallOverflow;
use crate::grpc::{RequestReader, Response, WhenOutOfMemory};
use crate::handlers::{lite, offsets, pending, pull, receive, route, send, settle, telemetry};
use crate::limits::{CALL_TIME_MAX, REQUEST_BYTES_MAX, SEND_BYTES_MAX};
use crate::peer::GrpcConnection;
use crate::proto::Outcome;
use crate::status::{Code, Result, Status};

const SERVICE: &str = "/apache.rocketmq.v2.MessagingService/";

/// The encoded messages of a response.
type EncodedMessages = Vec<Vec<u8>>;

/// Serves one gRPC call: authenticates it, reads its request within the node's memory budget, and
/// runs its handler. A handler's error becomes a RocketMQ status in a successful gRPC response.
pub(crate) async fn handle_call(
    connection: Arc<GrpcConnection>,
    request: Request<Incoming>,
) -> Response {
    let (head, body) = request.into_parts();
    let Some(method) = head.uri.path().strip_prefix(SERVICE) else {
        return tonic::Status::unimplemented("Walser serves only the MessagingService").into_http();
    };

    let budget = connection.server.gateway.budget();
    let call = Call::begin(&connection, head.headers).await;
    let quota_owner = call
        .as_ref()
        .map(|call| budget.quota_owner(call.agent.caller(), "rocketmq"));
    let quota_owner = quota_owner.unwrap_or_default();
    // Only sends wait for memory. Other calls may be long polls, which would hold borrowed memory
    // for as long as they wait.
    let when_out_of_memory = if method == "SendMessage" {
        WhenOutOfMemory::Wait
    } else {
        WhenOutOfMemory::Reject
    };
    let overflow = CallOverflow::new(&connection.memory, quota_owner.clone());
    let mut input = RequestReader::new(
        body,
        budget.request_reservation_for(quota_owner),
        overflow,
        when_out_of_memory,
    );
    if method == "Telemetry" {
        return telemetry::handle(call, input);
    }

    let bytes_max = if method == "SendMessage" {
        SEND_BYTES_MAX
    } else {
        REQUEST_BYTES_MAX
    };
    let outcome = match call {
        Err(status) => {
            // A response before the end of the request would reset the stream.
            timeout(CALL_TIME_MAX, input.discard()).await;
            Err(status)
        }
        Ok(call) => match timeout(CALL_TIME_MAX, input.read_unary(bytes_max)).await {
            None => Err(Code::TimedOut.with_message("the request did not arrive in time")),
            Some(Err(error)) => return error.into_http(),
            Some(Ok(request)) => async { start_handler(&call, method, request)?.await }.await,
        },
    };

    let messages = outcome.unwrap_or_else(|status| {
        tracing::debug!(method, status.code, status.message, "RocketMQ call refused");
        encode_unary((status, ()))
    });
    connection.send_progress.build_response(
        messages,
        budget,
        connection.period_token.lock().clone(),
    )
}

/// Decodes the request of a gRPC method, and returns the future that runs its handler and encodes
/// the response.
fn start_handler<'a>(
    call: &'a Call,
    method: &str,
    request: Bytes,
) -> Result<BoxFuture<'a, Result<EncodedMessages>>> {
    macro_rules! run {
        ($handler:path, $encode:path) => {
            $handler(call, decode(request)?)
                .map(|outcome| outcome.map($encode))
                .boxed()
        };
    }
    Ok(match method {
        "SendMessage" => {
            send::check_decoded_size(&request)?;
            run!(send::handle, encode_unary)
        }
        "ReceiveMessage" => run!(receive::handle, encode_stream),
        "AckMessage" => run!(settle::acknowledge, encode_unary),
        "ChangeInvisibleDuration" => run!(settle::change_invisibility, encode_unary),
        "ForwardMessageToDeadLetterQueue" => {
            run!(settle::forward_to_dead_letter_queue, encode_success)
        }
        "QueryRoute" => run!(route::query_route, encode_success),
        "QueryAssignment" => run!(route::query_assignment, encode_success),
        "EndTransaction" => run!(pending::end_transaction, encode_success),
        "RecallMessage" => run!(pending::recall, encode_success),
        "PullMessage" => run!(pull::handle, encode_stream),
        "UpdateOffset" => run!(offsets::update_offset, encode_success),
        "GetOffset" => run!(offsets::get_offset, encode_success),
        "QueryOffset" => run!(offsets::query_offset, encode_success),
        // Looking up the session marks the client as alive.
        "Heartbeat" => std::future::ready(call.touch_session().map(|_| encode_success(()))).boxed(),
        "NotifyClientTermination" => call.end_session().map(|()| Ok(encode_success(()))).boxed(),
        "SyncLiteSubscription" => run!(lite::handle, encode_success),
        _ => return Err(Code::NotImplemented.with_message("Walser does not know this call")),
    })
}

/// Encodes a response of one message, given its status and its other fields. Protobuf merges
/// concatenated messages.
fn encode_unary(response: (Status, impl Message)) -> EncodedMessages {
    let (status, rest) = response;
    vec![[Outcome { status }.encode_to_vec(), rest.encode_to_vec()].concat()]
}

fn encode_success(rest: impl Message) -> EncodedMessages {
    encode_unary((Status::ok(), rest))
}

fn encode_stream(messages: Vec<impl Message>) -> EncodedMessages {
    messages
        .into_iter()
        .map(|message| message.encode_to_vec())
        .collect()
}
