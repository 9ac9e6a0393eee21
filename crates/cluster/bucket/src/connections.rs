//! Carries the requests of `object_store` over the network of `env`, and reuses the connections.
//!
//! They run on threads of their own, because an object would hold up a thread that serves clients
//! for milliseconds.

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
use security::web::{self, Connection};
use tokio::runtime::{Builder, Runtime};

use crate::error_response::sanitize_message;
use crate::store::{AttemptError, BucketError, run_with_stall_timeout};

/// S3 closes a connection after about 20 idle seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle connections that are kept.
const IDLE_CONNECTIONS_MAX: usize = 32;
/// No object is larger.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// One thread for this many processors. That limits how much CPU the bucket traffic can take.
const PROCESSORS_PER_THREAD: usize = 2;

/// With a larger buffer, the kernel would take a whole object at once, and its slow upload would
/// look like silence.
const UNSENT_BYTES_MAX: u32 = 16 << 10;

pub(crate) const CANCELLED: &str = "the request was cancelled";

/// The HTTP connections to the object store and its credential endpoints, with the threads that
/// serve them.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionPool(Arc<PoolState>);

#[derive(Debug)]
struct PoolState {
    plain_env: Env,
    /// The network for HTTPS, created on first use, so that a machine without CA certificates can
    /// still use an endpoint without TLS.
    tls_env: OnceLock<Result<Env, String>>,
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
    last_used_at: Duration,
}

impl Drop for PoolState {
    /// Shuts the runtime down in the background, because an async task may drop this and must not
    /// wait for threads.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl ConnectionPool {
    /// Creates an empty connection pool with its own runtime. A `ca_file` is read at once, so that
    /// a wrong path fails here. Otherwise TLS is set up at its first use.
    pub(crate) fn new(env: &Env, ca_file: Option<&Path>) -> Result<ConnectionPool, String> {
        let tls_env = match ca_file {
            Some(_) => OnceLock::from(Ok(env_with_tls(env, ca_file)?)),
            None => OnceLock::new(),
        };

        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads(processors.div_ceil(PROCESSORS_PER_THREAD))
            .thread_name("walser-bucket")
            .enable_all()
            .build();
        let runtime = Some(runtime.map_err(|error| error.to_string())?);
        Ok(ConnectionPool(Arc::new(PoolState {
            plain_env: env.clone(),
            tls_env,
            idle: Mutex::default(),
            runtime,
        })))
    }

    /// Runs `work` on the pool's own threads, away from those that serve clients. Dropping the
    /// future cancels it. `None` if the threads have ended.
    pub(crate) async fn run_on_pool_threads<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        // A `JoinSet` aborts its task when it is dropped.
        let mut tasks = JoinSet::new();
        if let Some(runtime) = &self.0.runtime {
            let _entered = runtime.enter();
            tasks.spawn(work);
        }
        tasks.join_next().await?.ok()
    }

    /// Sends a request over an idle connection to its server, or over a new one, and reads the
    /// whole response. Fails if no byte moves for too long. After a success, the connection goes
    /// back to the pool.
    async fn round_trip(&self, request: HttpRequest) -> Result<HttpResponse, AttemptError> {
        let url = request.uri();
        let server = format!("{:?}{:?}", url.scheme(), url.authority());
        let mut connection = match self.take_idle(&server) {
            Some(connection) => connection,
            // Connecting shows no progress, so the stall timeout limits all of it.
            None => run_with_stall_timeout(|| 0, self.connect_to(url))
                .await?
                .map_err(classify_connection_error)?,
        };

        let socket = connection.socket();
        let bytes_moved = || socket.iter().flat_map(|socket| socket.traffic()).sum();
        let response =
            run_with_stall_timeout(bytes_moved, send_request(&mut connection, request)).await?;
        let response = response.map_err(classify_connection_error)?;

        let mut idle = self.0.idle.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(IdleConnection {
                server,
                connection,
                last_used_at: self.0.plain_env.clock.monotonic(),
            });
        }
        Ok(response)
    }

    /// Takes the most recently used idle connection to `server`. Also drops the idle connections
    /// that are closed or too old.
    fn take_idle(&self, server: &str) -> Option<Connection> {
        let mut idle = self.0.idle.lock();
        let now = self.0.plain_env.clock.monotonic();
        idle.retain(
            |IdleConnection {
                 connection,
                 last_used_at,
                 ..
             }| {
                now.saturating_sub(*last_used_at) < IDLE_TIMEOUT && !connection.is_closed()
            },
        );
        let index = idle.iter().rposition(|entry| entry.server == server)?;
        Some(idle.remove(index).connection)
    }

    /// Opens a connection to the server of `url`, with TLS for `https`. Limits the kernel's send
    /// buffer, so that the socket's counters show the progress of an upload.
    async fn connect_to(&self, url: &Uri) -> Result<Connection, web::HttpError> {
        let PoolState {
            plain_env, tls_env, ..
        } = &*self.0;
        let env = match url.scheme_str() {
            Some("https") => tls_env
                .get_or_init(|| env_with_tls(plain_env, None))
                .clone()?,
            _ => plain_env.clone(),
        };

        let connection = Connection::open(&env, url).await?;
        if let Some(socket) = connection.socket() {
            socket.limit_unsent(UNSENT_BYTES_MAX);
        }
        Ok(connection)
    }
}

/// Sends a request of the `object_store` library over `connection`, and reads the whole response
/// into memory.
async fn send_request(
    connection: &mut Connection,
    request: HttpRequest,
) -> Result<HttpResponse, web::HttpError> {
    let (head, body) = request.into_parts();
    // The connection adds the host itself.
    let headers = head.headers.iter().filter(|(name, _)| *name != "host");
    let headers = headers
        .map(|(name, value)| Ok((name.as_str(), str::from_utf8(value.as_bytes())?)))
        .collect::<Result<Vec<_>, web::HttpError>>()?;
    let body = body.collect().await?.to_bytes();

    let response = connection
        .send(head.method.clone(), &head.uri, &headers, body)
        .await?;
    let (head, body) = response.into_parts();
    let body = web::read_body(Response::new(body), RESPONSE_BYTES_MAX).await?;
    let body = HttpResponseBody::new(Full::new(body).map_err(|never| match never {}));
    Ok(Response::from_parts(head, body))
}

/// Decides whether a failed connection is worth a retry. A rejected TLS handshake, as for a bad
/// certificate, is permanent, and shows as `InvalidData`. Every other failure is transient.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn classify_connection_error(failure: web::HttpError) -> AttemptError {
    let causes = std::iter::successors(Some(&*failure as &dyn Error), |root_cause| {
        (*root_cause).source()
    });
    let root_cause = sanitize_message(&causes.last().map(ToString::to_string).unwrap_or_default());
    match failure.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::InvalidData) => BucketError::Failed(root_cause).into(),
        _ => AttemptError::Transient(root_cause),
    }
}

/// A copy of `env` that connects with TLS, and trusts the certificates in `ca_file` or else those
/// of the system.
fn env_with_tls(env: &Env, ca_file: Option<&Path>) -> Result<Env, String> {
    security::dial_trusting(env, ca_file).map_err(|error| error.to_string())
}

impl HttpService for ConnectionPool {
    /// Sends a request of the `object_store` library on the pool's threads, and wraps a failure in
    /// the library's error type.
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        let to_http_error = |error: AttemptError| HttpError::new(HttpErrorKind::Request, error);
        let pool = self.clone();
        Box::pin(async move {
            let result = self
                .run_on_pool_threads(async move { pool.round_trip(request).await })
                .await;
            result
                .unwrap_or_else(|| Err(AttemptError::Transient(CANCELLED.to_owned())))
                .map_err(to_http_error)
        })
    }
}

impl HttpConnector for ConnectionPool {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
