//! The server's side of NATS for one connection. Any NATS client can use it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use env::net::Stream;
use serde_json::json;
use subjects::codec::{Fault, Op};

use super::shared::Shared;
use super::table::ClientCapabilities;
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::wire::{self, End, Outbox, Side};

struct Connection {
    shared: Arc<Shared>,
    id: u64,
    outbox: Arc<Outbox>,
    is_verbose: AtomicBool,
}

/// Greets a client, serves it until its connection ends, and then removes its subscriptions.
pub(super) async fn serve(shared: Arc<Shared>, stream: Stream) {
    let outbox = Arc::new(Outbox::default());
    let info = json!({
        "server_id": "hub", "server_name": "hub", "version": "2.10.0", "go": "", "host": "", "port": 0,
        "proto": 1, "headers": true, "max_payload": PAYLOAD_BYTES_MAX,
    });
    outbox.put_line(&format!("INFO {info}"));

    let id = shared.switch.lock().table.join(outbox.clone());
    let connection = Connection { shared, id, outbox, is_verbose: AtomicBool::new(false) };
    match wire::run(stream, BytesMut::new(), &connection.outbox, &connection).await {
        End::Closed | End::Io(_) => {}
        end => tracing::warn!(reason = %end, "the hub has ended a connection"),
    }
    connection.shared.change(|it| it.leave(id));
}

impl Connection {
    fn complain(&self, text: &str) {
        self.outbox.put_line(&format!("-ERR '{text}'"));
    }
}

impl Side for Connection {
    const PAYLOAD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX;

    fn receive(&self, op: Op<'_>) -> Result<(), Fault> {
        let Connection { shared, id, .. } = self;
        match op {
            Op::Publish(message) => shared.change(|it| it.publish(*id, &message)),
            Op::Subscribe { filter, queue, sid } => {
                if let Err(text) = shared.change(|it| it.subscribe(*id, sid, filter, queue)) {
                    self.complain(text);
                    return Ok(());
                }
            }
            Op::Unsubscribe(sid, max) => shared.change(|it| it.table.unsubscribe(*id, sid, max)),
            Op::Connect(json) => {
                let abilities: ClientCapabilities =
                    serde_json::from_slice(json).map_err(|_| Fault::Unknown)?;
                self.is_verbose.store(abilities.verbose, Ordering::Relaxed);
                shared.change(|it| it.table.describe(*id, abilities));
            }
            Op::Ping => {
                self.outbox.put_line("PONG");
                return Ok(());
            }
            Op::Pong | Op::Ok => return Ok(()),
            Op::Deliver(..) | Op::Info(_) | Op::Error(_) => return Err(Fault::Unknown),
        }

        if self.is_verbose.load(Ordering::Relaxed) {
            self.outbox.put_line("+OK");
        }
        Ok(())
    }

    fn ping(&self) {
        self.outbox.put_line("PING");
    }

    fn refuse(&self, fault: Fault) {
        self.complain(fault.text());
    }
}
