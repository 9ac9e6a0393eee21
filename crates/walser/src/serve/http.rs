//! Opens the HTTP listeners, and starts their front end.
//!
//! The default listener never fails a start. A listener on a network address needs TLS and a login.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use broker::Waiting;
use broker::config::{BrokerConfig, Listener, Protocol};
use env::Env;
use env::net::Listener as Socket;
use gateway::Gateway;
use listeners::{Tls, bind};

use super::failure::{StartError, cannot_listen};

/// How long a node that waits for its cluster leaves connections unanswered.
const SILENT_FOR: Duration = Duration::from_secs(1);

/// Listeners that are bound but not served yet.
#[derive(Default)]
pub(super) struct Bound {
    sockets: Vec<(Socket, Tls)>,
    pub urls: Vec<String>,
}

pub(super) async fn bind(env: &Env, config: &BrokerConfig) -> Result<Bound, StartError> {
    let http = config.http();
    let mut bound = Bound::default();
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

    let beside = config.beside_kafka(Protocol::HTTP).map(|(listener, has_tls)| {
        vec![
            Listener { name: if has_tls { "HTTPS" } else { "HTTP" }.to_owned(), ..listener }
                .to_string(),
        ]
    });

    for text in beside.as_ref().unwrap_or(&http.listeners) {
        let mut listener = parse(text, config)?;
        let (socket, address) =
            match bind::bind(env, &listener.host_and_port(), http.has_default_listener).await {
                Ok(bound) => bound,
                Err(_) if http.has_default_listener && beside.is_none() => {
                    tracing::warn!(
                        "cannot listen on loopback, so there is no console; set http.listeners"
                    );
                    continue;
                }
                // `--port` does not help here, so this is reported as a mistake in the settings.
                Err(error) => {
                    return Err(invalid(
                        "http.listeners",
                        text,
                        &cannot_listen(&listener, &error).to_string(),
                    ));
                }
            };

        listener.port = address.port();
        if listener.is_every_address() {
            "localhost".clone_into(&mut listener.host);
        }

        bound.urls.push(format!(
            "{}{}/",
            listener.to_string().to_ascii_lowercase(),
            http.path_prefix
        ));

        let socket = listeners::proxy::behind(socket, &config.security);
        bound
            .sockets
            .push((socket, if listener.name == "HTTPS" { Tls::Required } else { Tls::Off }));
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

impl Bound {
    /// Reports on every listener whom the node waits for, until the future is dropped.
    pub async fn serve_waiting(&mut self, waiting: &Waiting) -> Infallible {
        // An ordinary restart is over by then, and the requests that came meanwhile are served.
        env::clock::sleep(SILENT_FOR).await;
        let mut all: Vec<_> = self
            .sockets
            .iter_mut()
            .map(|(socket, tls)| Box::pin(http::serve_waiting(waiting, socket, *tls)))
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
    pub fn serve(self, gateway: &Arc<Gateway>) -> Option<http::Server> {
        self.sockets.first()?;
        let server = http::Server::new(
            gateway.clone(),
            super::open_files::open_files_max(),
            super::protocols::additions(),
        );
        self.sockets.into_iter().for_each(|(socket, tls)| server.listen(socket, tls));
        Some(server)
    }
}
