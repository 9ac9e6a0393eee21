//! Moves the bytes of one connection, for the client and for the hub.
//!
//! Any task writes into the [`SendBuffer`], and never waits for the socket. The connection's task
//! sends all that has gathered there in one write. It also reads, and ends the connection if the
//! other side is too slow or silent.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::{Buf, BytesMut};
use env::clock::{sleep, timeout};
use env::net::Stream;
use parking_lot::Mutex;
use subjects::codec::{self, NatsOp, NatsProtocolError, ParseOutcome};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use crate::limits::{
    BUFFER_BYTES, PENDING_BYTES_MAX, PING_INTERVAL, PINGS_MAX, STALL, UNSENT_BYTES_MAX,
};

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the connection was closed")]
    Closed,
    #[error("the other side reads too slowly")]
    SlowReader,
    #[error("the other side does not answer")]
    Unresponsive,
    #[error("{}", .0.text())]
    ProtocolError(NatsProtocolError),
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// One side's part in the protocol.
pub(crate) trait ProtocolHandler: Sync {
    /// The largest message that it accepts.
    const PAYLOAD_BYTES_MAX: usize;

    fn receive(&self, op: NatsOp<'_>) -> Result<(), NatsProtocolError>;

    fn ping(&self);

    /// The other side has broken the protocol. What this writes is still sent.
    fn on_protocol_error(&self, _error: NatsProtocolError) {}
}

/// The unsent bytes of a connection.
#[derive(Debug, Default)]
pub(crate) struct SendBuffer {
    pending: Mutex<Pending>,
    filled: Notify,
    emptied: Notify,
    overflowed: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    bytes: Vec<u8>,
    is_closed: bool,
}

impl SendBuffer {
    /// Appends whole NATS operations to the connection's unsent bytes, unless it is closed. If the
    /// peer has fallen too far behind, drops them all and closes the connection.
    pub(crate) fn put(&self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut pending = self.pending.lock();
        if pending.is_closed {
            return;
        }
        if pending.bytes.len() > PENDING_BYTES_MAX {
            *pending = Pending {
                bytes: Vec::new(),
                is_closed: true,
            };
            return self.overflowed.notify_one();
        }

        let was_empty = pending.bytes.is_empty();
        write(&mut pending.bytes);
        drop(pending);
        if was_empty {
            self.filled.notify_one();
        }
    }

    pub(crate) fn put_line(&self, line: &str) {
        self.put(|out| out.extend(line.bytes().chain(*b"\r\n")));
    }

    /// Ends the connection once the bytes so far are sent.
    pub(crate) fn close(&self) {
        self.pending.lock().is_closed = true;
        self.filled.notify_one();
        self.emptied.notify_waiters();
    }

    pub(crate) fn is_full(&self) -> bool {
        let pending = self.pending.lock();
        pending.bytes.len() >= UNSENT_BYTES_MAX && !pending.is_closed
    }

    /// Waits until the buffer is no longer full.
    pub(crate) async fn wait_for_capacity(&self) {
        let emptied = self.emptied.notified();
        if self.is_full() {
            emptied.await;
        }
    }

    /// Writes the buffered bytes to the socket as they come, until the buffer is closed. Fails if a
    /// write or a flush exceeds the timeout `STALL`.
    async fn write_loop(&self, mut writer: impl AsyncWrite + Unpin) -> Result<(), CloseReason> {
        let mut bytes = Vec::new();
        loop {
            let is_last = {
                let mut pending = self.pending.lock();
                std::mem::swap(&mut pending.bytes, &mut bytes);
                pending.is_closed
            };
            // The buffer was full, so senders may be waiting for space.
            if bytes.len() >= UNSENT_BYTES_MAX {
                self.emptied.notify_waiters();
            }

            // The timeout applies to each part, so that a slow but steady reader is not cut off.
            for part in bytes.chunks(4 * BUFFER_BYTES) {
                timeout(STALL, writer.write_all(part))
                    .await
                    .ok_or(CloseReason::SlowReader)??;
            }

            timeout(STALL, writer.flush())
                .await
                .ok_or(CloseReason::SlowReader)??;
            if is_last {
                return Ok(());
            }

            bytes.clear();
            // Release the memory of a burst.
            bytes.shrink_to(4 * BUFFER_BYTES);
            self.filled.notified().await;
        }
    }
}

/// Runs a NATS connection: passes incoming operations to `handler`, writes `send_buffer` to the
/// socket, and pings a silent peer. Returns why the connection has ended. `unread` has the bytes
/// that the handshake has read ahead.
pub(crate) async fn run_connection<S: ProtocolHandler>(
    stream: Stream,
    mut unread: BytesMut,
    send_buffer: &SendBuffer,
    handler: &S,
) -> CloseReason {
    let (mut reader, writer) = tokio::io::split(stream);
    let silent_intervals = AtomicU8::new(0);
    let mut sending = pin!(send_buffer.write_loop(writer));
    let receiving = read_until(&mut reader, &mut unread, S::PAYLOAD_BYTES_MAX, |op| {
        silent_intervals.store(0, Ordering::Relaxed);
        handler.receive(op).err()
    });
    let reason = tokio::select! {
        biased;
        () = send_buffer.overflowed.notified() => CloseReason::SlowReader,
        sent = &mut sending => sent.err().unwrap_or(CloseReason::Closed),
        received = receiving => received.map_or_else(|reason| reason, CloseReason::ProtocolError),
        () = ping_until_dead(&silent_intervals, handler) => CloseReason::Unresponsive,
    };

    // Tell the peer about its protocol error before closing.
    if let CloseReason::ProtocolError(error) = reason {
        handler.on_protocol_error(error);
        send_buffer.close();
        let _ = timeout(STALL, sending).await;
    }

    send_buffer.close();
    reason
}

/// Reads NATS operations and passes each to `handle`, until that returns a value. `unread` buffers
/// the bytes that are not parsed yet.
pub(crate) async fn read_until<T>(
    reader: &mut (impl AsyncRead + Unpin),
    unread: &mut BytesMut,
    payload_max: usize,
    mut handle: impl FnMut(NatsOp<'_>) -> Option<T>,
) -> Result<T, CloseReason> {
    loop {
        while let ParseOutcome::Complete(op, len) =
            codec::parse(unread, payload_max).map_err(CloseReason::ProtocolError)?
        {
            let result = handle(op);
            unread.advance(len);
            if let Some(result) = result {
                return Ok(result);
            }
        }

        unread.reserve(BUFFER_BYTES);
        // Release the memory of a burst.
        if unread.is_empty() && unread.capacity() > 4 * BUFFER_BYTES {
            *unread = BytesMut::with_capacity(BUFFER_BYTES);
        }
        if reader.read_buf(unread).await? == 0 {
            return Err(CloseReason::Closed);
        }
    }
}

/// Pings a connection while its peer is silent. Returns once `PINGS_MAX` pings have had no
/// response. The reading side resets `silent_intervals` to 0 whenever something arrives.
async fn ping_until_dead(silent_intervals: &AtomicU8, handler: &impl ProtocolHandler) {
    loop {
        sleep(PING_INTERVAL).await;
        match silent_intervals.fetch_add(1, Ordering::Relaxed) {
            0 => {}
            1..=PINGS_MAX => handler.ping(),
            _ => return,
        }
    }
}

/// A request on this subject declares a service. Its payload is the JSON of a pattern and a
/// [`Mode`].
pub(crate) const DECLARE_SUBJECT: &str = "$WALSER.DECLARE";
