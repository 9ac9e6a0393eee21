//! Calls the handler of a request, and encodes its answer.
//!
//! A refusal is a status inside a successful gRPC response. Only the telemetry stream and broken requests get
//! gRPC errors.

use std::sync::Arc;

use bytes::Bytes;
use env::clock::timeout;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use prost::Message;

use crate::call::{Call, decode};
use crate::grpc::{Input, Response, Shortage};
use crate::handlers::{lite, offsets, pending, pull, receive, route, send, settle, telemetry};
use crate::inflow::Excess;
use crate::limits::{CALL_TIME_MAX, REQUEST_BYTES_MAX, SEND_BYTES_MAX};
use crate::peer::Peer;
use crate::proto::Outcome;
use crate::status::{Code, Result, Status};

const SERVICE: &str = "/apache.rocketmq.v2.MessagingService/";

/// The encoded messages of a response.
type Frames = Vec<Vec<u8>>;

/// Serves one gRPC call: identifies its caller, reads its request, and runs its handler.
pub(crate) async fn answer(peer: Arc<Peer>, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    let Some(method) = head.uri.path().strip_prefix(SERVICE) else {
        return tonic::Status::unimplemented("Walser serves only the MessagingService").into_http();
    };

    let budget = peer.shared.gateway.budget();
    let call = Call::begin(&peer, head.headers).await;
    let payer = call.as_ref().map(|it| budget.payer(it.agent.caller(), "rocketmq"));
    let payer = payer.unwrap_or_default();
    // Other calls may be long polls, which would keep a loan for as long as they wait.
    let shortage = if method == "SendMessage" { Shortage::Wait } else { Shortage::Refuse };
    let excess = Excess::new(&peer.inflow, payer.clone());
    let mut input = Input::new(body, budget.grant_for(payer), excess, shortage);
    if method == "Telemetry" {
        return telemetry::handle(call, input);
    }

    let bytes_max = if method == "SendMessage" { SEND_BYTES_MAX } else { REQUEST_BYTES_MAX };
    let outcome = match call {
        Err(status) => {
            timeout(CALL_TIME_MAX, input.discard()).await;
            Err(status)
        }
        Ok(call) => match timeout(CALL_TIME_MAX, input.only(bytes_max)).await {
            None => Err(Code::TimedOut.because("the request did not arrive in time")),
            Some(Err(error)) => return error.into_http(),
            Some(Ok(request)) => async { handler(&call, method, request)?.await }.await,
        },
    };

    let frames = outcome.unwrap_or_else(|status| {
        tracing::debug!(method, status.code, status.message, "RocketMQ call refused");
        unary((status, ()))
    });
    peer.progress.answer(frames, budget, peer.period.lock().clone())
}

/// Decodes the request of a method, and returns the future of its handler.
fn handler<'a>(
    call: &'a Call,
    method: &str,
    request: Bytes,
) -> Result<BoxFuture<'a, Result<Frames>>> {
    macro_rules! run {
        ($handler:path, $encode:path) => {
            $handler(call, decode(request)?).map(|outcome| outcome.map($encode)).boxed()
        };
    }
    Ok(match method {
        "SendMessage" => {
            send::check_shape(&request)?;
            run!(send::handle, unary)
        }
        "ReceiveMessage" => run!(receive::handle, streamed),
        "AckMessage" => run!(settle::acknowledge, unary),
        "ChangeInvisibleDuration" => run!(settle::change_invisibility, unary),
        "ForwardMessageToDeadLetterQueue" => run!(settle::reject, ok),
        "QueryRoute" => run!(route::query, ok),
        "QueryAssignment" => run!(route::assign, ok),
        "EndTransaction" => run!(pending::end_transaction, ok),
        "RecallMessage" => run!(pending::recall, ok),
        "PullMessage" => run!(pull::handle, streamed),
        "UpdateOffset" => run!(offsets::update, ok),
        "GetOffset" => run!(offsets::get, ok),
        "QueryOffset" => run!(offsets::query, ok),
        "Heartbeat" => std::future::ready(call.session().map(|_| ok(()))).boxed(),
        "NotifyClientTermination" => call.end_session().map(|()| Ok(ok(()))).boxed(),
        "SyncLiteSubscription" => run!(lite::handle, ok),
        _ => return Err(Code::NotImplemented.because("Walser does not know this call")),
    })
}

/// Encodes a response of one message, given its status and its other fields. Protobuf merges concatenated messages.
fn unary(response: (Status, impl Message)) -> Frames {
    let (status, rest) = response;
    vec![[Outcome { status }.encode_to_vec(), rest.encode_to_vec()].concat()]
}

fn ok(rest: impl Message) -> Frames {
    unary((Status::ok(), rest))
}

fn streamed(messages: Vec<impl Message>) -> Frames {
    messages.into_iter().map(|message| message.encode_to_vec()).collect()
}
