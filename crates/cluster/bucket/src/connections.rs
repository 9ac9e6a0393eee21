//! Carries the requests of `object_store` over the network of `env`, and reuses the connections.
//!
//! They run on threads of their own, because an object would hold up a thread that serves clients for milliseconds.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use env::{Env, JoinSet};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::Response;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use parking_lot::Mutex;
use security::web::{self, Connection, Failure};
use tokio::runtime::{Builder, Runtime};

/// S3 closes a connection after about 20 idle seconds.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Idle connections that are kept.
const KEPT_MAX: usize = 32;
/// No object is larger.
const ANSWER_BYTES_MAX: usize = 1 << 30;
/// One thread for this many processors. That limits how much CPU the bucket traffic can take.
const PROCESSORS_PER_THREAD: usize = 2;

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
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let Shared { plain, with_tls, idle, .. } = &*self.0;
        let (head, body) = request.into_parts();
        let server = format!("{:?}{:?}", head.uri.scheme(), head.uri.authority());

        let reused = {
            let mut idle = idle.lock();
            let now = plain.clock.monotonic();
            idle.retain(|IdleConnection { connection, used, .. }| {
                now.saturating_sub(*used) < IDLE_MAX && !connection.is_closed()
            });
            idle.iter().rposition(|it| it.server == server).map(|at| idle.remove(at).connection)
        };

        let mut connection = match reused {
            Some(connection) => connection,
            None if head.uri.scheme_str() == Some("https") => {
                Connection::open(
                    &with_tls.get_or_init(|| trusting(plain, None)).clone()?,
                    &head.uri,
                )
                .await?
            }
            None => Connection::open(plain, &head.uri).await?,
        };

        // The connection adds the host itself.
        let headers = head.headers.iter().filter(|(name, _)| *name != "host");
        let headers = headers
            .map(|(name, value)| Ok((name.as_str(), str::from_utf8(value.as_bytes())?)))
            .collect::<Result<Vec<_>, Failure>>()?;

        let response = connection
            .send(head.method.clone(), &head.uri, &headers, body.collect().await?.to_bytes())
            .await?;
        let (head, body) = response.into_parts();
        let body = web::body(Response::new(body), ANSWER_BYTES_MAX).await?;
        let mut idle = idle.lock();
        if idle.len() < KEPT_MAX {
            idle.push(IdleConnection { server, connection, used: plain.clock.monotonic() });
        }

        Ok(Response::from_parts(
            head,
            HttpResponseBody::new(Full::new(body).map_err(|never| match never {})),
        ))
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
        let failure = |error| HttpError::new(HttpErrorKind::Request, std::io::Error::other(error));
        let connections = self.clone();
        Box::pin(async move {
            let answer =
                self.on_own_threads(async move { connections.exchange(request).await }).await;
            answer.unwrap_or_else(|| Err(Failure::from(CANCELLED))).map_err(failure)
        })
    }
}

impl HttpConnector for Connections {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
