//! A counted connection that fails when its peer stops reading.
//!
//! Both rules are below HTTP, so they also hold after an upgrade to WebSocket.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use env::clock::{Deadline, Timer};
use env::net::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::{CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX};

/// The address of each open connection.
#[derive(Clone, Default)]
pub(crate) struct Places(Arc<Mutex<Vec<IpAddr>>>);

/// Counts a connection until it is dropped.
pub(crate) struct Place(Places, IpAddr);

impl Places {
    pub fn take(&self, address: IpAddr) -> Option<Place> {
        let mut open = self.0.lock();
        let has_room = address.is_loopback()
            || open.iter().filter(|it| **it == address).count() < CONNECTIONS_PER_ADDRESS_MAX;
        (has_room && open.len() < CONNECTIONS_MAX).then(|| {
            open.push(address);
            Place(self.clone(), address)
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.0.0.lock();
        if let Some(at) = open.iter().position(|it| *it == self.1) {
            open.swap_remove(at);
        }
    }
}

pub(crate) struct Socket {
    stream: Stream,
    patience: Duration,
    /// Runs while the peer takes no bytes.
    stall: Option<Timer>,
    place: Place,
}

impl Socket {
    pub fn new(stream: Stream, patience: Duration, place: Place) -> Socket {
        Socket { stream, patience, stall: None, place }
    }

    fn watch<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.stall = None;
            return polled;
        }
        ready!(
            self.stall
                .get_or_insert_with(|| Timer::at(Deadline::after(self.patience)))
                .poll(context)
        );
        tracing::info!(peer = %self.place.1, "HTTP connection closed: does not read its answers");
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
        self.watch(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.watch(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watch(context, polled)
    }
}
