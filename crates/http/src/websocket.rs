//! Sends texts over a WebSocket.
//!
//! The library's buffer keeps the size of the largest frame. So a long text goes in fragments, which axum's socket cannot send.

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

use crate::call::{App, Call};
use crate::error::{Result, invalid};
use crate::response::header;

/// Clients send nothing but pings and a close.
const INCOMING_BYTES_MAX: usize = 1024;

const FRAGMENT_BYTES: usize = 64 << 10;

/// A valid request for a WebSocket.
pub(crate) struct Upgrade {
    app: Arc<App>,
    socket: OnUpgrade,
    accept: String,
}

impl Upgrade {
    /// Validates a request for a WebSocket upgrade. `None` if the request does not ask for one.
    pub async fn of(Call { app, head, .. }: &mut Call) -> Result<Option<Upgrade>> {
        if !header(&head.headers, "upgrade").is_some_and(|it| it.eq_ignore_ascii_case("websocket"))
        {
            return Ok(None);
        }

        let socket = head.extensions.get::<OnUpgrade>().cloned();
        drop(
            WebSocketUpgrade::from_request_parts(head, &())
                .await
                .map_err(|it| invalid(it.body_text()))?,
        );

        let accept = derive_accept_key(
            header(&head.headers, "sec-websocket-key").unwrap_or_default().as_bytes(),
        );
        Ok(socket.map(|socket| Upgrade { app: app.clone(), socket, accept }))
    }

    /// The response that opens the socket. It closes after the last text.
    pub fn send(self, texts: BoxStream<'static, String>) -> Response {
        let Upgrade { app, socket, accept } = self;
        let deliveries = app.gateway.budget().deliveries().clone();
        let mut frames = texts
            .flat_map(move |it| stream::iter(fragments(deliveries.counted(it.into()))))
            .map(Ok);
        app.tasks.spawn(async move {
            let config = WebSocketConfig::default()
                .read_buffer_size(INCOMING_BYTES_MAX)
                .write_buffer_size(FRAGMENT_BYTES / 2)
                .max_frame_size(Some(INCOMING_BYTES_MAX))
                .max_message_size(Some(INCOMING_BYTES_MAX));
            let socket = TokioIo::new(socket.await.ok()?);
            let (mut sink, mut incoming) =
                WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await.split();

            // Reading answers pings, and notices a close.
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
            ("sec-websocket-accept", &accept),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Splits a text into the frames of one WebSocket message, each of at most `FRAGMENT_BYTES`.
fn fragments(text: Bytes) -> impl Iterator<Item = Message> {
    (0..text.len()).step_by(FRAGMENT_BYTES).map(move |start| {
        let end = text.len().min(start + FRAGMENT_BYTES);
        let kind = if start == 0 { Data::Text } else { Data::Continue };
        Message::Frame(Frame::message(
            text.slice(start..end),
            OpCode::Data(kind),
            end == text.len(),
        ))
    })
}
