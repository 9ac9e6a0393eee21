//! A counted connection that fails when its peer stops reading.
//!
//! Both rules are below HTTP, so they also hold after an upgrade to WebSocket.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::budget::Budget;
use broker::security::Caller;
use env::clock::{Deadline, Timer};
use env::net::Stream;
use listeners::{
    ConnectionCounter, ConnectionLimits, ConnectionPermit, SlowConsumerMonitor, UnsentBytes,
};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::{CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX, HEAD_BYTES_MAX};

/// What a TLS handshake offers.
pub(crate) const ALPN_PROTOCOLS: &[&[u8]] = &[b"http/1.1"];

/// Creates the counter that limits HTTP connections, in total and for each address except loopback.
pub(crate) fn connection_counts() -> Arc<ConnectionCounter> {
    let limits = |address: IpAddr| {
        let is_local = address.to_canonical().is_loopback();
        let per_address_max = if is_local {
            usize::MAX
        } else {
            CONNECTIONS_PER_ADDRESS_MAX
        };
        ConnectionLimits {
            total: (CONNECTIONS_MAX, "HTTP connections"),
            per_ip: (per_address_max, "HTTP connections of one address"),
        }
    };
    ConnectionCounter::new("http", limits, None)
}

/// The permit of a connection, shared with its requests.
#[derive(Clone)]
pub struct ConnectionSlot(Arc<Mutex<ConnectionPermit>>);

impl ConnectionSlot {
    pub(crate) fn new(permit: ConnectionPermit) -> ConnectionSlot {
        ConnectionSlot(Arc::new(Mutex::new(permit)))
    }

    /// Counts the connection against its user's limit. Returns false if that is reached, and the
    /// connection has to end.
    pub fn assign(&self, caller: &Caller) -> bool {
        self.0.lock().assign_user(caller)
    }

    /// Counts the connection in `counts` instead. Returns false, and changes nothing, if their
    /// limit or that of `owner` is reached.
    pub fn move_to(&self, counts: &Arc<ConnectionCounter>, owner: Option<Arc<str>>) -> bool {
        self.0.lock().move_to(counts, owner)
    }
}

pub(crate) struct Socket {
    stream: Stream,
    write_timeout: Duration,
    /// Runs while the peer takes no bytes.
    stall_timer: Option<Timer>,
    slot: ConnectionSlot,
    budget: Budget,
    backlog: SlowConsumerMonitor,
}

impl Socket {
    pub fn new(
        stream: Stream,
        write_timeout: Duration,
        slot: ConnectionSlot,
        budget: Budget,
    ) -> Socket {
        Socket {
            stream,
            write_timeout,
            stall_timer: None,
            slot,
            budget,
            backlog: SlowConsumerMonitor::default(),
        }
    }

    /// Passes the result of a write through. Fails it if the peer has read nothing for the write
    /// timeout, or if its unsent bytes hold memory that other connections need.
    fn check_slow_peer<T>(
        &mut self,
        context: &mut Context<'_>,
        write_result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let unsent = write_result.is_pending().then_some(UnsentBytes {
            unreserved: HEAD_BYTES_MAX,
            sent_total: 0,
        });
        let holds_needed_memory =
            self.backlog
                .should_disconnect(context, (&self.budget, "http"), unsent);
        if holds_needed_memory {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if write_result.is_ready() {
            self.stall_timer = None;
            return write_result;
        }

        ready!(
            self.stall_timer
                .get_or_insert_with(|| Timer::at(Deadline::after(self.write_timeout)))
                .poll(context)
        );
        tracing::info!(peer = %self.slot.0.lock().address(), "HTTP connection closed: does not read its answers");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_slow_peer(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.check_slow_peer(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.check_slow_peer(context, polled)
    }
}
