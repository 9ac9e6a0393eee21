//! Sends texts over a WebSocket.
//!
//! The library's buffer keeps the size of the largest frame. So a long text goes in fragments,
//! which axum's socket cannot send.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::FromRequestParts;
use axum::extract::ws::WebSocketUpgrade;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, BoxStream};
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::call::{AppState, Call};
use crate::error::{Result, invalid};
use crate::response::header_text;

/// Clients send nothing but pings and a close.
const INCOMING_BYTES_MAX: usize = 1024;

const FRAGMENT_BYTES: usize = 64 << 10;

/// A valid request for a WebSocket.
pub(crate) struct ValidatedUpgrade {
    app: Arc<AppState>,
    on_upgrade: OnUpgrade,
    accept_key: String,
}

impl ValidatedUpgrade {
    /// Validates a request for a WebSocket upgrade. `None` if the request does not ask for one.
    pub async fn from_request(
        Call { app, head, .. }: &mut Call,
    ) -> Result<Option<ValidatedUpgrade>> {
        if !header_text(&head.headers, "upgrade")
            .is_some_and(|value| value.eq_ignore_ascii_case("websocket"))
        {
            return Ok(None);
        }

        // axum's extractor only validates the request. It removes the upgrade, so that is cloned
        // first.
        let on_upgrade = head.extensions.get::<OnUpgrade>().cloned();
        drop(
            WebSocketUpgrade::from_request_parts(head, &())
                .await
                .map_err(|rejection| invalid(rejection.body_text()))?,
        );

        let accept_key = derive_accept_key(
            header_text(&head.headers, "sec-websocket-key")
                .unwrap_or_default()
                .as_bytes(),
        );
        Ok(on_upgrade.map(|on_upgrade| ValidatedUpgrade {
            app: app.clone(),
            on_upgrade,
            accept_key,
        }))
    }

    /// Returns the response that opens the WebSocket, and spawns a task that sends `texts` over it
    /// and closes it after the last. A text counts against the node's memory budget until it is
    /// sent.
    pub fn send_texts(self, texts: BoxStream<'static, String>) -> Response {
        let ValidatedUpgrade {
            app,
            on_upgrade: socket,
            accept_key,
        } = self;
        let delivery_budget = app.gateway.budget().deliveries().clone();
        let mut frames = texts
            .flat_map(move |text| {
                stream::iter(fragments(delivery_budget.charge_until_dropped(text.into())))
            })
            .map(Ok);
        app.tasks.spawn(async move {
            let config = WebSocketConfig::default()
                .read_buffer_size(INCOMING_BYTES_MAX)
                .write_buffer_size(FRAGMENT_BYTES / 2)
                .max_frame_size(Some(INCOMING_BYTES_MAX))
                .max_message_size(Some(INCOMING_BYTES_MAX));
            let socket = TokioIo::new(socket.await.ok()?);
            let (mut sink, mut incoming) =
                WebSocketStream::from_raw_socket(socket, Role::Server, Some(config))
                    .await
                    .split();

            // Reading responds to pings, and notices a close.
            let reading = async { while let Some(Ok(_)) = incoming.next().await {} };
            tokio::select! {
                sent = sink.send_all(&mut frames) => sent.ok()?,
                () = reading => {}
            }
            drop(frames);
            sink.close().await.ok()
        });

        let headers = [
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-accept", &accept_key),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Splits a text into the frames of one WebSocket message, each of at most `FRAGMENT_BYTES`.
fn fragments(text: Bytes) -> impl Iterator<Item = Message> {
    (0..text.len()).step_by(FRAGMENT_BYTES).map(move |start| {
        let end = text.len().min(start + FRAGMENT_BYTES);
        let kind = if start == 0 {
            Data::Text
        } else {
            Data::Continue
        };
        Message::Frame(Frame::message(
            text.slice(start..end),
            OpCode::Data(kind),
            end == text.len(),
        ))
    })
}
