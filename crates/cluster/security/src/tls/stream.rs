//! The handshakes of both sides, and the encrypted stream after them.
//!
//! rustls reads 4 KiB at a time. [`ReadAhead`] turns those reads into few system calls, and holds no memory while
//! the connection is idle.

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
pub(crate) struct Incoming(StartHandshake<ReadAhead>);

impl Incoming {
    pub(crate) async fn read(stream: Stream) -> io::Result<Incoming> {
        LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await.map(Incoming)
    }

    /// Whether the client has named this protocol in its ALPN list.
    pub(crate) fn has_purpose(&self, purpose: &[u8]) -> bool {
        self.0.client_hello().alpn().is_some_and(|mut offered| offered.any(|it| it == purpose))
    }

    /// Completes the server's side of the handshake.
    pub(crate) async fn accept(self, config: Arc<ServerConfig>) -> io::Result<Established> {
        Ok(Established(self.0.into_stream(config).await?.into()))
    }
}

/// A connection whose handshake is complete.
pub(crate) struct Established(TlsStream<ReadAhead>);

impl Established {
    /// Runs the client's side of the handshake with the server that has this name or address.
    pub(crate) async fn dial(
        config: Arc<ClientConfig>,
        host: String,
        stream: Stream,
    ) -> io::Result<Established> {
        let host = ServerName::try_from(host).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(host, ReadAhead::new(stream)).await?;
        Ok(Established(stream.into()))
    }

    /// The peer's certificate, and then the issuers that it has sent. Empty if it has shown none.
    pub(crate) fn peer_chain(&self) -> Vec<CertificateDer<'static>> {
        let (_, tls) = self.0.get_ref();
        tls.peer_certificates().unwrap_or_default().to_vec()
    }

    /// The TCP connection below TLS.
    pub(crate) fn socket(&self) -> Option<Arc<Socket>> {
        let (ahead, _) = self.0.get_ref();
        ahead.below.socket()
    }

    /// The encrypted stream. It keeps `peer` alive for as long as it is open.
    pub(crate) fn into_stream(self, peer: Option<Arc<Peer>>) -> Stream {
        Stream::Layered(Box::new(Encrypted { below: self.0, _peer: peer }))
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
    /// The hash of the server's certificate, which binds a login to this connection (RFC 5929, `tls-server-end-point`).
    ///
    /// `None` if the certificate's signature names no hash function.
    #[must_use]
    pub fn channel_binding(&self) -> Option<Vec<u8>> {
        let der = self.certificate.as_ref()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;

        let id = parsed.signature_algorithm.algorithm.to_id_string();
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

impl From<Established> for Secured {
    fn from(connection: Established) -> Secured {
        let certificate = connection.peer_chain().into_iter().next();
        Secured { stream: connection.into_stream(None), certificate }
    }
}

#[derive(Debug)]
struct Encrypted {
    below: TlsStream<ReadAhead>,
    _peer: Option<Arc<Peer>>,
}

impl Layer for Encrypted {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (ahead, tls) = self.below.get_ref();
        if tls.wants_read() && ahead.buffer.is_empty() {
            ahead.below.poll_readable(context)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn unit_bytes(&self) -> Option<usize> {
        Some(RECORD_BYTES)
    }

    fn socket(&self) -> Option<Arc<Socket>> {
        let (ahead, _) = self.below.get_ref();
        ahead.below.socket()
    }

    fn into_below(self: Box<Self>) -> Option<Stream> {
        Some(match self.below {
            TlsStream::Client(stream) => stream.into_inner().0.below,
            TlsStream::Server(stream) => stream.into_inner().0.below,
        })
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.below).poll_read(context, into)) {
            // Many clients close without TLS's `close_notify`. Frames have lengths, so a truncated one is noticed anyway.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }
}

#[derive(Debug)]
struct ReadAhead {
    below: Stream,
    buffer: BytesMut,
}

impl ReadAhead {
    fn new(below: Stream) -> ReadAhead {
        ReadAhead { below, buffer: BytesMut::new() }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffer = std::mem::take(&mut self.buffer);
        if buffer.is_empty() {
            ready!(self.below.poll_readable(context))?;
            buffer.reserve(READ_BYTES);
            ready!(pin!(self.below.read_buf(&mut buffer)).poll(context))?;
        }

        let len = buffer.len().min(into.remaining());
        into.put_slice(&buffer[..len]);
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
                Pin::new(&mut self.below).poll_write(context, bytes)
            }

            fn poll_write_vectored(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
                parts: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.below).poll_write_vectored(context, parts)
            }

            fn poll_flush(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<io::Result<()>> {
                Pin::new(&mut self.below).poll_flush(context)
            }

            fn poll_shutdown(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<io::Result<()>> {
                Pin::new(&mut self.below).poll_shutdown(context)
            }
        }
    };
}

writes_below!(Encrypted);
writes_below!(ReadAhead);
