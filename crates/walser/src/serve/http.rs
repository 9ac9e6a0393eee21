//! Opens the HTTP listeners, and starts their front end.
//!
//! The default listener never fails a start. A listener on a network address needs TLS and a login.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;

use broker::config::{BrokerConfig, Listener};
use broker::{Broker, Waiting};
use env::Env;
use env::net::Listener as Socket;

use super::{StartError, cannot_listen, listen};

/// How many ports are tried from the default on, before the system chooses one.
const PORTS_TRIED: u16 = 20;

/// Listeners that are bound but not served yet.
#[derive(Default)]
pub(super) struct Bound {
    /// Each with whether it has TLS.
    sockets: Vec<(Socket, bool)>,
    pub urls: Vec<String>,
}

pub(super) async fn bind(env: &Env, config: &BrokerConfig) -> Result<Bound, StartError> {
    let (http, mut bound) = (config.http(), Bound::default());
    if !http.path_prefix.bytes().all(|it| it.is_ascii_alphanumeric() || b"/-_.".contains(&it)) {
        return Err(invalid(
            "http.path.prefix",
            &http.path_prefix,
            "use letters, digits and / - _ .",
        ));
    }
    let is_origin =
        |text: &&String| text.split_once("://").is_some_and(|it| !it.1.contains(['/', '*']));
    if let Some(origin) = http.allowed_origins.iter().find(|it| !is_origin(it)) {
        return Err(invalid(
            "http.allowed.origins",
            origin,
            "name each origin, such as https://app.example.com",
        ));
    }
    for text in &http.listeners {
        let mut listener = parse(text, config)?;
        let socket = match http.has_default_listener {
            true => first_free(env, listener.port).await,
            // `--port` does not help here, so this is reported as a mistake in the settings.
            false => Some(
                listen(env, &listener)
                    .await
                    .map_err(|it| invalid("http.listeners", text, &it.to_string()))?,
            ),
        };
        let Some(socket) = socket else { continue };
        listener.port =
            socket.local_address().map_err(|error| cannot_listen(&listener, &error))?.port();
        if listener.is_every_address() {
            "localhost".clone_into(&mut listener.host);
        }
        bound.urls.push(format!(
            "{}{}/",
            listener.to_string().to_ascii_lowercase(),
            http.path_prefix
        ));
        bound.sockets.push((socket, listener.name == "HTTPS"));
    }
    Ok(bound)
}

fn invalid(setting: &str, value: &str, advice: &str) -> StartError {
    StartError::Settings(format!("{setting} cannot have '{value}': {advice}"))
}

fn parse(text: &str, config: &BrokerConfig) -> Result<Listener, StartError> {
    let listener = Listener::parse(text).or_else(|| Listener::parse(&format!("http://{text}")));
    let Some(listener) = listener.filter(|it| ["HTTP", "HTTPS"].contains(&it.name.as_str())) else {
        return Err(invalid("http.listeners", text, "write HOST:PORT or https://HOST:PORT"));
    };
    let is_protected = listener.name == "HTTPS" && config.security.is_enforced;
    if listener.is_loopback() || is_protected || config.security.allows_insecure {
        return Ok(listener);
    }
    Err(invalid(
        "http.listeners",
        text,
        "other machines could reach it; use https:// on a broker with a login (--secure), or start with --insecure",
    ))
}

async fn first_free(env: &Env, first: u16) -> Option<Socket> {
    for port in (first..first + PORTS_TRIED).chain([0]) {
        if let Ok(socket) = env.net.listen(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await {
            return Some(socket);
        }
    }
    tracing::warn!("cannot listen on loopback, so there is no console; set http.listeners");
    None
}

impl Bound {
    /// Reports on every listener whom the node waits for, until the future is dropped.
    pub async fn serve_waiting(&mut self, waiting: &Waiting) -> Infallible {
        let mut all: Vec<_> = self
            .sockets
            .iter_mut()
            .map(|(socket, is_tls)| Box::pin(http::serve_waiting(waiting, socket, *is_tls)))
            .collect();
        std::future::poll_fn(|context| {
            all.iter_mut()
                .map(|it| it.as_mut().poll(context))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        })
        .await
    }

    /// `None` if HTTP is turned off.
    pub fn serve(self, broker: &Arc<Broker>, kafka: &kafka::Server) -> Option<http::Server> {
        self.sockets.first()?;
        let server = http::Server::new(broker.clone(), client::Pipes(Arc::new(kafka.pipes())));
        self.sockets.into_iter().for_each(|(socket, is_tls)| server.listen(socket, is_tls));
        Some(server)
    }
}
