//! A TCP connection that counts its bytes, and that another task can shut down.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The owner's side. It reads and writes without a lock.
#[derive(Debug)]
pub struct Tcp {
    half: OwnedReadHalf,
    pub(super) socket: Arc<Socket>,
}

/// What others may know of a connection. It does not keep the connection open.
#[derive(Debug)]
pub struct Socket {
    /// Only a second handle of the descriptor. `None` once the owner has gone.
    half: Mutex<Option<OwnedWriteHalf>>,
    received: AtomicU64,
    sent: AtomicU64,
}

impl Socket {
    /// The bytes that were received and sent, with those of TLS.
    #[must_use]
    pub fn traffic(&self) -> [u64; 2] {
        [self.received.load(Relaxed), self.sent.load(Relaxed)]
    }

    /// Ends both directions. The owner sees the same as when its peer has gone.
    pub fn shut_down(&self) {
        if let Some(half) = &*self.half.lock() {
            _ = shutdown(half.as_ref(), Shutdown::Both);
        }
    }
}

/// Only the owner changes a count, so that needs no atomic addition.
fn add(count: &AtomicU64, bytes: usize) {
    count.store(count.load(Relaxed) + bytes as u64, Relaxed);
}

impl Tcp {
    pub(super) fn new(stream: TcpStream) -> io::Result<Tcp> {
        stream.set_nodelay(true)?;
        let (half, other) = stream.into_split();
        Ok(Tcp {
            half,
            socket: Arc::new(Socket {
                half: Mutex::new(Some(other)),
                received: Default::default(),
                sent: Default::default(),
            }),
        })
    }

    pub(super) fn stream(&self) -> &TcpStream {
        self.half.as_ref()
    }

    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.half).poll_read(context, buffer))?;
        add(&self.socket.received, buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }

    /// Calls `send` once the socket takes bytes. If that would block, it has to tell the runtime, as `try_io` does.
    pub(super) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        send: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream().poll_write_ready(context))?;
            match send(self.stream()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return Poll::Ready(done.inspect(|it| add(&self.socket.sent, *it))),
            }
        }
    }

    pub(super) fn end_writing(&self) -> io::Result<()> {
        match shutdown(self.stream(), Shutdown::Write) {
            Err(Errno::NOTCONN) => Ok(()),
            outcome => Ok(outcome?),
        }
    }
}

impl Drop for Tcp {
    fn drop(&mut self) {
        // Dropping that half would end the writing with a call of its own.
        self.socket.half.lock().take().into_iter().for_each(OwnedWriteHalf::forget);
    }
}
