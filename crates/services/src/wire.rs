//! Moves the bytes of one connection, for the client and for the hub.
//!
//! Any task writes into the [`Outbox`], and never waits for the socket. The connection's task sends all that has
//! gathered there in one write. It also reads, and ends the connection if the other side is too slow or silent.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::{Buf, BytesMut};
use env::clock::{sleep, timeout};
use env::net::Stream;
use parking_lot::Mutex;
use subjects::codec::{self, Fault, Op, ParseOutcome};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use crate::limits::{
    BUFFER_BYTES, PENDING_BYTES_MAX, PING_INTERVAL, PINGS_MAX, STALL, UNSENT_BYTES_MAX,
};

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    #[error("the connection was closed")]
    Closed,
    #[error("the other side reads too slowly")]
    Slow,
    #[error("the other side does not answer")]
    Silent,
    #[error("{}", .0.text())]
    Fault(Fault),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// One side's part in the protocol.
pub(crate) trait Side: Sync {
    /// The largest message that it accepts.
    const PAYLOAD_BYTES_MAX: usize;

    fn receive(&self, op: Op<'_>) -> Result<(), Fault>;

    fn ping(&self);

    /// The other side has broken the protocol. What this writes is still sent.
    fn refuse(&self, _fault: Fault) {}
}

/// The unsent bytes of a connection.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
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

impl Outbox {
    /// Appends whole operations, unless the outbox is closed.
    pub(crate) fn put(&self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut pending = self.pending.lock();
        if pending.is_closed {
            return;
        }
        if pending.bytes.len() > PENDING_BYTES_MAX {
            *pending = Pending { bytes: Vec::new(), is_closed: true };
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

    /// Waits until the outbox has had room.
    pub(crate) async fn room(&self) {
        let emptied = self.emptied.notified();
        if self.is_full() {
            emptied.await;
        }
    }

    /// Writes the outbox's bytes to the socket as they come, until the outbox is closed. Fails if a write stalls for `STALL`.
    async fn send(&self, mut writer: impl AsyncWrite + Unpin) -> Result<(), End> {
        let mut bytes = Vec::new();
        loop {
            let is_last = {
                let mut pending = self.pending.lock();
                std::mem::swap(&mut pending.bytes, &mut bytes);
                pending.is_closed
            };
            if bytes.len() >= UNSENT_BYTES_MAX {
                self.emptied.notify_waiters();
            }

            for part in bytes.chunks(4 * BUFFER_BYTES) {
                timeout(STALL, writer.write_all(part)).await.ok_or(End::Slow)??;
            }

            timeout(STALL, writer.flush()).await.ok_or(End::Slow)??;
            if is_last {
                return Ok(());
            }

            bytes.clear();
            bytes.shrink_to(4 * BUFFER_BYTES);
            self.filled.notified().await;
        }
    }
}

/// Runs a connection until it ends. `unread` is what a handshake has left.
pub(crate) async fn run<S: Side>(
    stream: Stream,
    mut unread: BytesMut,
    outbox: &Outbox,
    side: &S,
) -> End {
    let (mut reader, writer) = tokio::io::split(stream);
    let silences = AtomicU8::new(0);
    let mut sending = pin!(outbox.send(writer));
    let receiving = read_until(&mut reader, &mut unread, S::PAYLOAD_BYTES_MAX, |op| {
        silences.store(0, Ordering::Relaxed);
        side.receive(op).err()
    });
    let end = tokio::select! {
        biased;
        () = outbox.overflowed.notified() => End::Slow,
        sent = &mut sending => sent.err().unwrap_or(End::Closed),
        received = receiving => received.map_or_else(|end| end, End::Fault),
        () = watch(&silences, side) => End::Silent,
    };

    if let End::Fault(fault) = end {
        side.refuse(fault);
        outbox.close();
        let _ = timeout(STALL, sending).await;
    }

    outbox.close();
    end
}

/// Reads operations until `take` returns something.
pub(crate) async fn read_until<T>(
    reader: &mut (impl AsyncRead + Unpin),
    unread: &mut BytesMut,
    payload_max: usize,
    mut take: impl FnMut(Op<'_>) -> Option<T>,
) -> Result<T, End> {
    loop {
        while let ParseOutcome::Whole(op, len) =
            codec::parse(unread, payload_max).map_err(End::Fault)?
        {
            let taken = take(op);
            unread.advance(len);
            if let Some(taken) = taken {
                return Ok(taken);
            }
        }

        unread.reserve(BUFFER_BYTES);
        if unread.is_empty() && unread.capacity() > 4 * BUFFER_BYTES {
            *unread = BytesMut::with_capacity(BUFFER_BYTES);
        }
        if reader.read_buf(unread).await? == 0 {
            return Err(End::Closed);
        }
    }
}

/// Pings a connection while it is silent. Returns once `PINGS_MAX` pings have gone unanswered.
async fn watch(silences: &AtomicU8, side: &impl Side) {
    loop {
        sleep(PING_INTERVAL).await;
        match silences.fetch_add(1, Ordering::Relaxed) {
            0 => {}
            1..=PINGS_MAX => side.ping(),
            _ => return,
        }
    }
}

/// A request on this subject declares a service. Its payload is the JSON of a pattern and a [`Mode`].
pub(crate) const DECLARE: &str = "$WALSER.DECLARE";
