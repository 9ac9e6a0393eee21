//! The client's side of HTTP/1.1, for servers that the settings name.
//!
//! A connection has TLS if its `Env` dials with TLS. Deliberately absent: redirects and timeouts.

mod common;
mod proxy;

use std::sync::Arc;

use bytes::Bytes;
use env::net::Socket;
use env::{Env, JoinSet};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;

pub use self::common::{HttpError, address};
use self::proxy::Proxy;
use crate::tls;

/// The most memory that the head of a response can make us reserve.
const RESERVED_BYTES_MAX: usize = 8 << 20;

/// A connection to one server. Dropping it closes it.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    socket: Option<Arc<Socket>>,
    _connection_task: JoinSet<hyper::Result<()>>,
}

impl Connection {
    /// Opens an HTTP/1.1 connection to the server of `url`, through the proxy in `HTTPS_PROXY` if
    /// that applies. Sends no request yet.
    #[env::boxed]
    pub async fn open(env: &Env, url: &Uri) -> Result<Connection, HttpError> {
        let address = address(url).ok_or("the URL is neither http nor https")?;
        let stream = match Proxy::for_url(url, &|name| std::env::var(name).ok())? {
            Some(proxy) => proxy.tunnel(env, &address).await?,
            None => tls::connect(env, &address).await?,
        };

        let socket = stream.socket();
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let mut connection_task = JoinSet::new();
        connection_task.spawn(connection);
        Ok(Connection {
            sender,
            socket,
            _connection_task: connection_task,
        })
    }

    /// The TCP connection below it, which counts its traffic.
    #[must_use]
    pub fn socket(&self) -> Option<Arc<Socket>> {
        self.socket.clone()
    }

    /// Whether the server has closed it.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends an HTTP request, and waits for the head of the response.
    #[env::boxed]
    pub async fn send(
        &mut self,
        method: Method,
        url: &Uri,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Response<Incoming>, HttpError> {
        let target = match url.query() {
            Some(query) => format!("{}?{query}", url.path()),
            None => url.path().to_owned(),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(
                "host",
                url.authority().map_or("", |authority| authority.as_str()),
            )
            .header("user-agent", "walser");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }

        let request = request.body(Full::new(body))?;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}

/// Reads the body of an HTTP response. Fails if it has more than `bytes_max`.
pub async fn read_body(response: Response<Incoming>, bytes_max: usize) -> Result<Bytes, HttpError> {
    let mut body = Limited::new(response.into_body(), bytes_max);
    let declared_len = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    // Each part is copied while it is in the processor's cache, and the connection can reuse its
    // buffer.
    let mut bytes = Vec::with_capacity(declared_len.min(RESERVED_BYTES_MAX));
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
    }
    Ok(bytes.into())
}
