//! Carries the requests of `object_store` over the network of `env`, and reuses the connections.
//!
//! They run on threads of their own, because an object would hold up a thread that serves clients for milliseconds.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use env::{Env, JoinSet};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::{Response, Uri};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use parking_lot::Mutex;
use security::web::{self, Connection, Failure};
use tokio::runtime::{Builder, Runtime};

use crate::refusal::printable;
use crate::store::{BucketError, Fault, while_progressing};

/// S3 closes a connection after about 20 idle seconds.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Idle connections that are kept.
const KEPT_MAX: usize = 32;
/// No object is larger.
const ANSWER_BYTES_MAX: usize = 1 << 30;
/// One thread for this many processors. That limits how much CPU the bucket traffic can take.
const PROCESSORS_PER_THREAD: usize = 2;

/// With a larger buffer, the kernel would take a whole object at once, and its slow upload would look like silence.
const UNSENT_BYTES_MAX: u32 = 16 << 10;

pub(crate) const CANCELLED: &str = "the request was cancelled";

#[derive(Clone, Debug)]
pub(crate) struct Connections(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    plain: Env,
    /// The network for HTTPS, created on first use, so that a machine without CA certificates can still use an endpoint without TLS.
    with_tls: OnceLock<Result<Env, String>>,
    idle: Mutex<Vec<IdleConnection>>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

#[derive(Debug)]
struct IdleConnection {
    /// The scheme and the address of its server.
    server: String,
    connection: Connection,
    /// The monotonic time of its last use.
    used: Duration,
}

impl Drop for Shared {
    /// Shuts the runtime down in the background, because an async task may drop this and must not wait for threads.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Connections {
    /// Creates an empty connection pool with its own runtime. A file of `authorities` is read at once, so that a wrong path fails here.
    /// Otherwise TLS is set up at its first use.
    pub(crate) fn new(env: &Env, authorities: Option<&Path>) -> Result<Connections, String> {
        let with_tls = match authorities {
            Some(_) => OnceLock::from(Ok(trusting(env, authorities)?)),
            None => OnceLock::new(),
        };

        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads(processors.div_ceil(PROCESSORS_PER_THREAD))
            .thread_name("walser-bucket")
            .enable_all()
            .build();
        let runtime = Some(runtime.map_err(|error| error.to_string())?);
        Ok(Connections(Arc::new(Shared {
            plain: env.clone(),
            with_tls,
            idle: Mutex::default(),
            runtime,
        })))
    }

    /// Runs `work` on the bucket's threads. Dropping the future cancels it. `None` if the threads have ended.
    pub(crate) async fn on_own_threads<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let mut running = JoinSet::new();
        if let Some(runtime) = &self.0.runtime {
            let _entered = runtime.enter();
            running.spawn(work);
        }
        running.join_next().await?.ok()
    }

    /// Sends a request over an idle connection to its server, or over a new one, and reads the whole response.
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Fault> {
        let url = request.uri();
        let server = format!("{:?}{:?}", url.scheme(), url.authority());
        let mut connection = match self.take_idle(&server) {
            Some(connection) => connection,
            None => while_progressing(|| 0, self.connect_to(url)).await?.map_err(classify)?,
        };

        let socket = connection.socket();
        let bytes_moved = || socket.iter().flat_map(|socket| socket.traffic()).sum();
        let response = while_progressing(bytes_moved, send(&mut connection, request)).await?;
        let response = response.map_err(classify)?;

        let mut idle = self.0.idle.lock();
        if idle.len() < KEPT_MAX {
            idle.push(IdleConnection { server, connection, used: self.0.plain.clock.monotonic() });
        }
        Ok(response)
    }

    fn take_idle(&self, server: &str) -> Option<Connection> {
        let mut idle = self.0.idle.lock();
        let now = self.0.plain.clock.monotonic();
        idle.retain(|IdleConnection { connection, used, .. }| {
            now.saturating_sub(*used) < IDLE_MAX && !connection.is_closed()
        });
        idle.iter().rposition(|it| it.server == server).map(|at| idle.remove(at).connection)
    }

    async fn connect_to(&self, url: &Uri) -> Result<Connection, Failure> {
        let Shared { plain, with_tls, .. } = &*self.0;
        let env = match url.scheme_str() {
            Some("https") => with_tls.get_or_init(|| trusting(plain, None)).clone()?,
            _ => plain.clone(),
        };

        let connection = Connection::open(&env, url).await?;
        if let Some(socket) = connection.socket() {
            socket.limit_unsent(UNSENT_BYTES_MAX);
        }
        Ok(connection)
    }
}

async fn send(connection: &mut Connection, request: HttpRequest) -> Result<HttpResponse, Failure> {
    let (head, body) = request.into_parts();
    // The connection adds the host itself.
    let headers = head.headers.iter().filter(|(name, _)| *name != "host");
    let headers = headers
        .map(|(name, value)| Ok((name.as_str(), str::from_utf8(value.as_bytes())?)))
        .collect::<Result<Vec<_>, Failure>>()?;
    let body = body.collect().await?.to_bytes();

    let response = connection.send(head.method.clone(), &head.uri, &headers, body).await?;
    let (head, body) = response.into_parts();
    let body = web::body(Response::new(body), ANSWER_BYTES_MAX).await?;
    let body = HttpResponseBody::new(Full::new(body).map_err(|never| match never {}));
    Ok(Response::from_parts(head, body))
}

/// A handshake that TLS refuses, as for a certificate, is final. Every other failure of a connection can pass.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn classify(failure: Failure) -> Fault {
    let causes = std::iter::successors(Some(&*failure as &dyn Error), |cause| (*cause).source());
    let cause = printable(&causes.last().map(ToString::to_string).unwrap_or_default());
    match failure.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::InvalidData) => BucketError::Failed(cause).into(),
        _ => Fault::Transient(cause),
    }
}

fn trusting(env: &Env, authorities: Option<&Path>) -> Result<Env, String> {
    security::dial_trusting(env, authorities).map_err(|error| error.to_string())
}

impl HttpService for Connections {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        let failure = |fault: Fault| HttpError::new(HttpErrorKind::Request, fault);
        let connections = self.clone();
        Box::pin(async move {
            let answer =
                self.on_own_threads(async move { connections.exchange(request).await }).await;
            answer.unwrap_or_else(|| Err(Fault::Transient(CANCELLED.to_owned()))).map_err(failure)
        })
    }
}

impl HttpConnector for Connections {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
