//! Carries a stream of bytes in the messages of a WebSocket. The boundaries between received
//! messages mean nothing.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use env::net::{Layer, Stream};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Chain, Join, ReadBuf, ReadHalf, WriteHalf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::{
    Callback, ErrorResponse, Request, Response,
};
use tokio_tungstenite::tungstenite::http::header::{HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use tokio_tungstenite::tungstenite::http::{HeaderValue, StatusCode, Uri};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

/// Every connection keeps its buffer for reading.
const READ_BYTES: usize = 4 << 10;
/// The most bytes in a message that is sent.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// What a front end accepts in a WebSocket handshake and afterwards.
#[derive(Clone, Copy, Debug)]
pub struct HandshakeOptions<'a> {
    /// A client has to offer one of these, if there are any.
    pub subprotocols: &'a [&'static str],
    /// The origins of web pages that may connect besides local ones. `None` allows all, for a
    /// broker that requires authentication.
    pub origins: Option<&'a [String]>,
    /// The largest message.
    pub message_bytes_max: usize,
    /// The protocol is text. Its clients may send text messages, and may offer no subprotocol.
    pub is_text: bool,
}

/// A stream with the bytes that were read from it before.
type PrefixedStream = Join<Chain<io::Cursor<Bytes>, ReadHalf<Stream>>, WriteHalf<Stream>>;

#[derive(Debug)]
struct WebSocketLayer {
    messages: WebSocketStream<PrefixedStream>,
    tcp_socket: Option<Arc<env::net::Socket>>,
    unread: Bytes,
    is_text: bool,
}

/// Performs the WebSocket handshake, at any path, and returns the byte stream inside.
/// `already_read` holds the bytes of the HTTP request that were read from `stream` before. The
/// caller sets a time limit.
pub async fn accept(
    stream: Stream,
    already_read: Bytes,
    options: HandshakeOptions<'_>,
) -> io::Result<Stream> {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        // Responses to pings would pile up for a client that does not read.
        .max_write_buffer_size(4 * WRITE_BYTES_MAX)
        .max_frame_size(Some(options.message_bytes_max))
        .max_message_size(Some(options.message_bytes_max));

    let tcp_socket = stream.socket();
    let (reader, writer) = tokio::io::split(stream);
    let rewound = tokio::io::join(
        AsyncReadExt::chain(io::Cursor::new(already_read), reader),
        writer,
    );
    let messages = tokio_tungstenite::accept_hdr_async_with_config(rewound, options, Some(config));
    let messages = messages.await.map_err(io::Error::other)?;
    Ok(Stream::Layered(Box::new(WebSocketLayer {
        messages,
        tcp_socket,
        unread: Bytes::new(),
        is_text: options.is_text,
    })))
}

impl Callback for HandshakeOptions<'_> {
    /// Checks the origin of a WebSocket upgrade request, and chooses the subprotocol.
    fn on_request(
        self,
        request: &Request,
        mut response: Response,
    ) -> Result<Response, ErrorResponse> {
        let rejection = |status, text: String| {
            let mut rejection = ErrorResponse::new(Some(text));
            *rejection.status_mut() = status;
            rejection
        };
        let headers = request.headers();
        let header_text = |name| {
            headers
                .get(name)
                .map(|value| value.to_str().unwrap_or_default())
        };

        if let (Some(allowed), Some(origin)) = (self.origins, header_text(ORIGIN))
            && !is_origin_allowed(origin, header_text(HOST).unwrap_or_default(), allowed)
        {
            let advice = "This broker has no authentication. Add the page's origin to http.allowed.origins.\n";
            return Err(rejection(StatusCode::FORBIDDEN, advice.to_owned()));
        }

        // The client of a text protocol need not offer a subprotocol.
        if self.subprotocols.is_empty()
            || (self.is_text && !headers.contains_key(SEC_WEBSOCKET_PROTOCOL))
        {
            return Ok(response);
        }

        let offers = headers
            .get_all(SEC_WEBSOCKET_PROTOCOL)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let find_supported =
            |offer: &str| self.subprotocols.iter().find(|name| **name == offer.trim());
        let Some(chosen) = offers
            .flat_map(|list| list.split(','))
            .find_map(find_supported)
        else {
            let advice = format!(
                "Ask for the subprotocol {}.\n",
                self.subprotocols.join(" or ")
            );
            return Err(rejection(StatusCode::BAD_REQUEST, advice));
        };

        response
            .headers_mut()
            .insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
        Ok(response)
    }
}

/// Whether a web page from `origin` may open a WebSocket to a broker that requires no
/// authentication. Otherwise any page could reach the broker through its visitor's browser.
///
/// Local and `allowed` origins may. So may an origin that equals `host`, the request's `Host`
/// header, as some programs send it. That counts only for an IP address, because DNS rebinding can
/// point any host name at the broker.
fn is_origin_allowed(origin: &str, host: &str, allowed: &[String]) -> bool {
    let origin = origin.to_ascii_lowercase();
    let uri = origin
        .parse::<Uri>()
        .ok()
        .filter(|uri| uri.scheme().is_some());
    let is_local_or_broker = uri
        .as_ref()
        .and_then(Uri::authority)
        .is_some_and(|authority| {
            let address = authority.host().trim_matches(['[', ']']).parse::<IpAddr>();
            authority.host() == "localhost"
                || address.is_ok_and(|address| address.is_loopback() || authority == host)
        });
    is_local_or_broker || allowed.contains(&origin)
}

impl Layer for WebSocketLayer {
    fn poll_readable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn record_bytes(&self) -> Option<usize> {
        Some(WRITE_BYTES_MAX)
    }

    fn socket(&self) -> Option<Arc<env::net::Socket>> {
        self.tcp_socket.clone()
    }

    fn into_inner(self: Box<Self>) -> Option<Stream> {
        let (reader, writer) = self.messages.into_inner().into_inner();
        Some(reader.into_inner().1.unsplit(writer))
    }
}

impl AsyncRead for WebSocketLayer {
    /// Reads the payloads of WebSocket messages as one stream of bytes. A text message is an error
    /// unless the protocol is text.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.messages.poll_next_unpin(context))
                .transpose()
                .map_err(io::Error::other)?
            {
                Some(Message::Binary(bytes)) => self.unread = bytes,
                Some(Message::Text(text)) if self.is_text => self.unread = text.into(),
                Some(Message::Text(_)) => {
                    return Poll::Ready(Err(io::Error::other("a text message")));
                }
                Some(Message::Close(_)) | None => return Poll::Ready(Ok(())),
                // Pings and pongs carry no data for the protocol.
                Some(_) => {}
            }
        }

        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WebSocketLayer {
    /// Sends up to `WRITE_BYTES_MAX` bytes as one WebSocket message: as text if the protocol is
    /// text and they are valid UTF-8, and otherwise as binary.
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.messages.poll_ready_unpin(context)).map_err(io::Error::other)?;
        let bytes = bytes.get(..WRITE_BYTES_MAX).unwrap_or(bytes);
        let message = match self.is_text.then(|| str::from_utf8(bytes).ok()).flatten() {
            Some(text) => Message::text(text),
            None => Message::Binary(Bytes::copy_from_slice(bytes)),
        };
        let result = self.messages.start_send_unpin(message);
        Poll::Ready(result.map(|()| bytes.len()).map_err(io::Error::other))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.messages
            .poll_flush_unpin(context)
            .map_err(io::Error::other)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.messages
            .poll_close_unpin(context)
            .map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_local_and_listed_pages_are_welcome() {
        for (origin, host, expected) in [
            ("http://localhost:8000", "127.0.0.1:1883", true),
            ("http://[::1]:8000", "127.0.0.1:1883", true),
            ("http://10.0.0.7:1883", "10.0.0.7:1883", true),
            ("HTTPS://app.example.com", "10.0.0.7:1883", true),
            ("http://10.0.0.8", "10.0.0.7:1883", false),
            ("http://rebound.example:1883", "rebound.example:1883", false),
            ("http://localhost.example.com", "127.0.0.1:1883", false),
            ("null", "127.0.0.1:1883", false),
            ("", "", false),
        ] {
            let allowed = ["https://app.example.com".to_owned()];
            assert_eq!(
                super::is_origin_allowed(origin, host, &allowed),
                expected,
                "{origin}"
            );
        }
    }
}
