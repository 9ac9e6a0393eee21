//! A TCP connection that counts its bytes, and that another task can shut down.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// A TCP connection, as held by the task that owns it. It reads and writes without a lock.
#[derive(Debug)]
pub struct Tcp {
    read_half: OwnedReadHalf,
    pub(super) socket: Arc<Socket>,
}

/// A shared handle with which other tasks read the traffic of a connection or shut it down. It does
/// not keep the connection open.
#[derive(Debug)]
pub struct Socket {
    /// Serves only as a second handle of the descriptor. `None` once the [`Tcp`] is dropped.
    write_half: Mutex<Option<OwnedWriteHalf>>,
    received: AtomicU64,
    sent: AtomicU64,
}

impl Socket {
    /// The numbers of bytes received and sent, in this order, including the overhead of TLS.
    #[must_use]
    pub fn traffic(&self) -> [u64; 2] {
        [self.received.load(Relaxed), self.sent.load(Relaxed)]
    }

    /// Whether the peer has closed or reset the connection. Bytes before that may still be unread.
    #[must_use]
    pub fn is_closed_by_peer(&self) -> bool {
        // The handle is gone once the owner has dropped the connection.
        let Some(write_half) = &*self.write_half.lock() else {
            return true;
        };
        let ready = pin!(write_half.as_ref().ready(Interest::READABLE));
        // Poll once, without waiting.
        match ready.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(ready)) => ready.is_read_closed(),
            Poll::Ready(Err(_)) => true,
            Poll::Pending => false,
        }
    }

    /// Limits the unsent bytes that the kernel buffers, so that [`Socket::traffic`] shows how fast
    /// the peer reads.
    pub fn limit_unsent(&self, bytes: u32) {
        if let Some(write_half) = &*self.write_half.lock() {
            crate::os::limit_unsent(write_half.as_ref(), bytes);
        }
    }

    /// Shuts down both directions. The owner sees the same as when its peer has disconnected.
    pub fn shut_down(&self) {
        if let Some(write_half) = &*self.write_half.lock() {
            _ = shutdown(write_half.as_ref(), Shutdown::Both);
        }
    }
}

/// Adds `bytes` to a traffic counter. Only the connection's owner changes it, so no atomic addition
/// is needed.
fn add_traffic(count: &AtomicU64, bytes: usize) {
    count.store(count.load(Relaxed) + bytes as u64, Relaxed);
}

impl Tcp {
    /// Wraps a TCP connection, and turns off Nagle's algorithm. The write half goes into the shared
    /// `Socket`, with which other tasks can shut the connection down and read its byte counts.
    pub(super) fn new(stream: TcpStream) -> io::Result<Tcp> {
        stream.set_nodelay(true)?;
        let (read_half, write_half) = stream.into_split();
        Ok(Tcp {
            read_half,
            socket: Arc::new(Socket {
                write_half: Mutex::new(Some(write_half)),
                received: Default::default(),
                sent: Default::default(),
            }),
        })
    }

    pub(super) fn stream(&self) -> &TcpStream {
        self.read_half.as_ref()
    }

    /// Reads from the socket, and counts the bytes received.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.read_half).poll_read(context, buffer))?;
        add_traffic(&self.socket.received, buffer.filled().len() - filled_before);
        Poll::Ready(Ok(()))
    }

    /// Calls `send` once the socket is writable, and counts the bytes sent. If `send` would block,
    /// it has to clear the socket's readiness, as `try_io` does.
    pub(super) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        send: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream().poll_write_ready(context))?;
            match send(self.stream()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => {
                    return Poll::Ready(
                        result.inspect(|sent| add_traffic(&self.socket.sent, *sent)),
                    );
                }
            }
        }
    }

    pub(super) fn shut_down_write(&self) -> io::Result<()> {
        match shutdown(self.stream(), Shutdown::Write) {
            // The connection is already gone.
            Err(Errno::NOTCONN) => Ok(()),
            outcome => Ok(outcome?),
        }
    }
}

impl Drop for Tcp {
    fn drop(&mut self) {
        // Dropping the write half would shut down the writing direction with an extra system call.
        self.socket
            .write_half
            .lock()
            .take()
            .into_iter()
            .for_each(OwnedWriteHalf::forget);
    }
}
