//! Unix sockets, for processes on one machine. A simulated network has none.

use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};

use tokio::net::UnixStream;

use super::network::Net;
use super::stream::{Layer, Stream};

/// Accepts connections at a path. Dropping it removes the socket's file.
#[derive(Debug)]
pub struct UnixListener {
    socket: tokio::net::UnixListener,
    path: PathBuf,
}

impl Net {
    /// Listens on a Unix socket. It replaces a stale socket file that a dead process has left, and
    /// no other file.
    pub async fn listen_unix(&self, path: &Path) -> io::Result<UnixListener> {
        self.ensure_not_simulated()?;
        let is_socket = path
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && UnixStream::connect(path).await.is_err_and(is_refused) {
            rustix::fs::unlink(path)?;
        }
        let path = path.to_owned();
        let socket = tokio::net::UnixListener::bind(&path)?;
        Ok(UnixListener {
            socket,
            path: std::path::absolute(path)?,
        })
    }

    /// Connects to the socket at a path.
    pub async fn connect_unix(&self, path: &Path) -> io::Result<Stream> {
        self.ensure_not_simulated()?;
        Ok(Stream::Layered(Box::new(UnixStream::connect(path).await?)))
    }

    fn ensure_not_simulated(&self) -> io::Result<()> {
        self.simulated()
            .map_or(Ok(()), |_| Err(io::ErrorKind::Unsupported.into()))
    }
}

impl UnixListener {
    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<Stream> {
        Ok(Stream::Layered(Box::new(self.socket.accept().await?.0)))
    }
}

impl Drop for UnixListener {
    fn drop(&mut self) {
        let _ = rustix::fs::unlink(&self.path);
    }
}

impl Layer for UnixStream {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_read_ready(context)
    }
}
