//! The handshakes of both sides, and the encrypted stream after them.
//!
//! rustls reads 4 KiB at a time. [`ReadAhead`] turns those reads into few system calls, and holds
//! no memory while the connection is idle.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use env::net::{Layer, Socket, Stream};
use ring::digest;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::Acceptor;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector, TlsStream};

use super::peers::Peer;

/// One read from the socket: a few records of TLS.
const READ_BYTES: usize = 64 << 10;
/// The most plain bytes in a record of TLS.
const RECORD_BYTES: usize = 16 << 10;

/// A connection whose client has sent its first message.
pub(crate) struct IncomingHandshake(StartHandshake<ReadAhead>);

impl IncomingHandshake {
    pub(crate) async fn read(stream: Stream) -> io::Result<IncomingHandshake> {
        LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream))
            .await
            .map(IncomingHandshake)
    }

    /// Whether the client has named this protocol in its ALPN list.
    pub(crate) fn offers_alpn(&self, alpn: &[u8]) -> bool {
        self.0
            .client_hello()
            .alpn()
            .is_some_and(|mut offered| offered.any(|protocol| protocol == alpn))
    }

    /// Completes the server's side of the handshake.
    pub(crate) async fn accept(self, config: Arc<ServerConfig>) -> io::Result<TlsConnection> {
        Ok(TlsConnection(self.0.into_stream(config).await?.into()))
    }
}

/// A connection whose handshake is complete.
pub(crate) struct TlsConnection(TlsStream<ReadAhead>);

impl TlsConnection {
    /// Runs the client's side of the handshake with the server that has this name or address.
    pub(crate) async fn dial(
        config: Arc<ClientConfig>,
        host: String,
        stream: Stream,
    ) -> io::Result<TlsConnection> {
        let host = ServerName::try_from(host).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config)
            .connect(host, ReadAhead::new(stream))
            .await?;
        Ok(TlsConnection(stream.into()))
    }

    /// The peer's certificate, and then the issuers that it has sent. Empty if it has shown none.
    pub(crate) fn peer_chain(&self) -> Vec<CertificateDer<'static>> {
        let (_, tls) = self.0.get_ref();
        tls.peer_certificates().unwrap_or_default().to_vec()
    }

    /// The TCP connection below TLS.
    pub(crate) fn socket(&self) -> Option<Arc<Socket>> {
        let (read_ahead, _) = self.0.get_ref();
        read_ahead.inner.socket()
    }

    /// The encrypted stream. It keeps `peer` alive for as long as it is open.
    pub(crate) fn into_stream(self, peer: Option<Arc<Peer>>) -> Stream {
        Stream::Layered(Box::new(Encrypted {
            inner: self.0,
            _peer: peer,
        }))
    }
}

/// A client's connection after the handshake.
#[derive(Debug)]
pub struct Secured {
    /// The encrypted stream.
    pub stream: Stream,
    certificate: Option<CertificateDer<'static>>,
}

impl Secured {
    /// The hash of the server's certificate, which binds a login to this connection (RFC 5929,
    /// `tls-server-end-point`).
    ///
    /// `None` if the certificate's signature names no hash function.
    #[must_use]
    pub fn channel_binding(&self) -> Option<Vec<u8>> {
        let der = self.certificate.as_ref()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;

        let id = parsed.signature_algorithm.algorithm.to_id_string();
        // These are the OID prefixes of RSA and ECDSA signatures. The rest of the OID names the
        // hash.
        let with_rsa = id.strip_prefix("1.2.840.113549.1.1.");
        let with_ecdsa = id.strip_prefix("1.2.840.10045.4.");
        let hash = match (with_rsa, with_ecdsa) {
            // SHA-256 also stands in for MD5 and SHA-1.
            (Some("4" | "5" | "11"), _) | (_, Some("1" | "3.2")) => &digest::SHA256,
            (Some("12"), _) | (_, Some("3.3")) => &digest::SHA384,
            (Some("13"), _) | (_, Some("3.4")) => &digest::SHA512,
            _ => return None,
        };
        Some(digest::digest(hash, der).as_ref().to_vec())
    }
}

impl From<TlsConnection> for Secured {
    fn from(connection: TlsConnection) -> Secured {
        let certificate = connection.peer_chain().into_iter().next();
        Secured {
            stream: connection.into_stream(None),
            certificate,
        }
    }
}

#[derive(Debug)]
struct Encrypted {
    inner: TlsStream<ReadAhead>,
    _peer: Option<Arc<Peer>>,
}

impl Layer for Encrypted {
    /// Ready at once if TLS or the read-ahead buffer has data, and otherwise when the socket is
    /// readable.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (read_ahead, tls) = self.inner.get_ref();
        if tls.wants_read() && read_ahead.buffer.is_empty() {
            read_ahead.inner.poll_readable(context)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn record_bytes(&self) -> Option<usize> {
        Some(RECORD_BYTES)
    }

    fn socket(&self) -> Option<Arc<Socket>> {
        let (read_ahead, _) = self.inner.get_ref();
        read_ahead.inner.socket()
    }

    fn into_inner(self: Box<Self>) -> Option<Stream> {
        Some(match self.inner {
            TlsStream::Client(stream) => stream.into_inner().0.inner,
            TlsStream::Server(stream) => stream.into_inner().0.inner,
        })
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        destination: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.inner).poll_read(context, destination)) {
            // Many clients close without TLS's `close_notify`. Frames have lengths, so a truncated
            // one is noticed anyway.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }
}

#[derive(Debug)]
struct ReadAhead {
    inner: Stream,
    buffer: BytesMut,
}

impl ReadAhead {
    fn new(below: Stream) -> ReadAhead {
        ReadAhead {
            inner: below,
            buffer: BytesMut::new(),
        }
    }
}

impl AsyncRead for ReadAhead {
    /// Serves small reads from a buffer that is filled with one large read of the socket. The
    /// buffer is allocated only when the socket is readable and freed once it is empty, so that an
    /// idle connection holds no memory.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        destination: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffer = std::mem::take(&mut self.buffer);
        if buffer.is_empty() {
            ready!(self.inner.poll_readable(context))?;
            buffer.reserve(READ_BYTES);
            ready!(pin!(self.inner.read_buf(&mut buffer)).poll(context))?;
        }

        let len = buffer.len().min(destination.remaining());
        destination.put_slice(&buffer[..len]);
        buffer.advance(len);
        if !buffer.is_empty() {
            self.buffer = buffer;
        }
        Poll::Ready(Ok(()))
    }
}

macro_rules! writes_below {
    ($stream:ty) => {
        impl AsyncWrite for $stream {
            fn poll_write(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.inner).poll_write(context, bytes)
            }

            fn poll_write_vectored(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
                parts: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.inner).poll_write_vectored(context, parts)
            }

            fn poll_flush(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<io::Result<()>> {
                Pin::new(&mut self.inner).poll_flush(context)
            }

            fn poll_shutdown(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<io::Result<()>> {
                Pin::new(&mut self.inner).poll_shutdown(context)
            }
        }
    };
}

writes_below!(Encrypted);
writes_below!(ReadAhead);
