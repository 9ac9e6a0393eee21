//! The server's side of NATS for one connection. Any NATS client can use it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use env::net::Stream;
use serde_json::json;
use subjects::codec::{NatsOp, NatsProtocolError};

use super::shared::HubShared;
use super::table::ClientCapabilities;
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::wire::{self, CloseReason, ProtocolHandler, SendBuffer};

struct Connection {
    shared: Arc<HubShared>,
    id: u64,
    send_buffer: Arc<SendBuffer>,
    is_verbose: AtomicBool,
}

/// Serves one client of the in-process NATS server: sends `INFO`, runs the connection until it
/// ends, and then removes its subscriptions.
pub(super) async fn serve(shared: Arc<HubShared>, stream: Stream) {
    let send_buffer = Arc::new(SendBuffer::default());
    let info = json!({
        "server_id": "hub", "server_name": "hub", "version": "2.10.0", "go": "", "host": "", "port": 0,
        "proto": 1, "headers": true, "max_payload": PAYLOAD_BYTES_MAX,
    });
    send_buffer.put_line(&format!("INFO {info}"));

    let id = shared
        .state
        .lock()
        .routes
        .add_connection(send_buffer.clone());
    let connection = Connection {
        shared,
        id,
        send_buffer,
        is_verbose: AtomicBool::new(false),
    };
    match wire::run_connection(
        stream,
        BytesMut::new(),
        &connection.send_buffer,
        &connection,
    )
    .await
    {
        CloseReason::Closed | CloseReason::Io(_) => {}
        close_reason => tracing::warn!(reason = %close_reason, "the hub has ended a connection"),
    }
    connection
        .shared
        .with_state(|state| state.remove_connection(id));
}

impl Connection {
    fn send_error(&self, text: &str) {
        self.send_buffer.put_line(&format!("-ERR '{text}'"));
    }
}

impl ProtocolHandler for Connection {
    const PAYLOAD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX;

    /// Handles one NATS operation from the client, and confirms it with `+OK` in verbose mode.
    /// Fails on one that only a server may send.
    fn receive(&self, op: NatsOp<'_>) -> Result<(), NatsProtocolError> {
        let Connection { shared, id, .. } = self;
        match op {
            NatsOp::Publish(message) => shared.with_state(|state| state.publish(*id, &message)),
            NatsOp::Subscribe { filter, queue, sid } => {
                if let Err(text) =
                    shared.with_state(|state| state.subscribe(*id, sid, filter, queue))
                {
                    self.send_error(text);
                    return Ok(());
                }
            }
            NatsOp::Unsubscribe(sid, max) => {
                shared.with_state(|state| state.routes.unsubscribe(*id, sid, max));
            }
            NatsOp::Connect(json) => {
                let capabilities: ClientCapabilities = serde_json::from_slice(json)
                    .map_err(|_| NatsProtocolError::UnknownOperation)?;
                self.is_verbose
                    .store(capabilities.verbose, Ordering::Relaxed);
                shared.with_state(|state| state.routes.set_capabilities(*id, capabilities));
            }
            NatsOp::Ping => {
                self.send_buffer.put_line("PONG");
                return Ok(());
            }
            NatsOp::Pong | NatsOp::Ok => return Ok(()),
            NatsOp::Deliver(..) | NatsOp::Info(_) | NatsOp::Error(_) => {
                return Err(NatsProtocolError::UnknownOperation);
            }
        }

        if self.is_verbose.load(Ordering::Relaxed) {
            self.send_buffer.put_line("+OK");
        }
        Ok(())
    }

    fn ping(&self) {
        self.send_buffer.put_line("PING");
    }

    fn on_protocol_error(&self, error: NatsProtocolError) {
        self.send_error(error.text());
    }
}
