//! Starts and stops the HTTP server, with the console, the API and the metrics.
//!
//! The default listener never fails a start. A listener on a network address needs TLS and a login.

use broker::config::Protocol;

use crate::serve::adapter::Entry;
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[LISTENERS],
    driver: None,
    adapter: cfg_select! {
        feature = "http" => Some(crate::serve::adapter::boxed::<built::Http>),
        _ => None,
    },
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::HTTP,
    label: "console",
    feature: "http",
    addresses: |config| config.http().listeners,
};

#[cfg(feature = "http")]
mod built {
    use std::time::Duration;

    use broker::WaitingNode;
    use broker::config::{BrokerConfig, HttpConfig, Listener, Protocol};
    use gateway::Gateway;
    use http::Server;
    use listeners::{Tls, bind};

    use crate::serve::adapter::{Adapter, EndlessFuture, Node, StopPhase, run_all};
    use crate::serve::failure::{StartError, cannot_listen};
    use crate::serve::sockets::{Binder, BoundSocket, Sockets, start_server};

    /// How long a node that waits for its cluster leaves connections unanswered.
    const SILENT_FOR: Duration = Duration::from_secs(1);

    #[derive(Default)]
    pub(super) struct Http {
        sockets: Sockets,
        server: Option<Server>,
    }

    impl Adapter for Http {
        /// Binds the HTTP listeners, and records the console's URL for each. If no setting names a listener, a taken port gives way to a
        /// free one.
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            let config = binder.config;
            let settings = config.http();
            check_settings(&settings)?;

            let beside_kafka = listener_beside_kafka(config);
            let is_optional = settings.has_default_listener && beside_kafka.is_none();
            let texts = beside_kafka.map_or(settings.listeners, |it| vec![it.to_string()]);

            for text in texts {
                let listener = parse_listener(&text, config)?;
                let may_move = settings.has_default_listener;
                let bound = bind::bind(binder.env, &listener.host_and_port(), may_move).await;
                let (socket, address) = match bound {
                    Ok(bound) => bound,
                    Err(_) if is_optional => {
                        tracing::warn!(
                            "cannot listen on loopback, so there is no console; set http.listeners"
                        );
                        continue;
                    }
                    // `--port` does not help here, so this is reported as a mistake in the settings.
                    Err(error) => {
                        let advice = cannot_listen(&listener, &error).to_string();
                        return Err(invalid("http.listeners", &text, &advice));
                    }
                };

                let socket = listeners::proxy::behind(socket, &config.security);
                let tls = if listener.name == "HTTPS" { Tls::Required } else { Tls::Off };
                self.sockets.push(BoundSocket { socket, address, tls });

                let url = console_url(listener, address.port(), &settings.path_prefix);
                binder.addresses.console_urls.push(url);
            }
            Ok(())
        }

        /// Reports on every listener whom the node waits for.
        fn serve_waiting<'a>(&'a mut self, waiting: &'a WaitingNode) -> Option<EndlessFuture<'a>> {
            Some(Box::pin(async move {
                // An ordinary restart is over by then, and the requests that came meanwhile are served.
                env::clock::sleep(SILENT_FOR).await;

                let mut serving: Vec<EndlessFuture<'_>> = Vec::new();
                for BoundSocket { socket, tls, .. } in &mut self.sockets {
                    serving.push(Box::pin(http::serve_waiting(waiting, socket, *tls)));
                }
                run_all(serving).await
            }))
        }

        fn serve(&mut self, node: &Node<'_>) {
            let new =
                || Server::new(node.gateway.clone(), node.open_files_max, node.additions.clone());
            self.server = start_server(&mut self.sockets, new, Server::listen);
        }

        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::FailReadiness
                && let Some(server) = &self.server
            {
                server.leave();
            }
            if phase == StopPhase::CloseHttp
                && let Some(server) = self.server.take()
            {
                server.stop().await;
            }
        }
    }

    /// Fails if the path prefix has unsafe characters, or if an allowed origin has no scheme, or has a path or a wildcard.
    fn check_settings(settings: &HttpConfig) -> Result<(), StartError> {
        let prefix = &settings.path_prefix;
        if !prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte)) {
            return Err(invalid("http.path.prefix", prefix, "use letters, digits and / - _ ."));
        }

        let is_origin =
            |text: &str| text.split_once("://").is_some_and(|(_, host)| !host.contains(['/', '*']));
        if let Some(origin) = settings.allowed_origins.iter().find(|it| !is_origin(it)) {
            let advice = "name each origin, such as https://app.example.com";
            return Err(invalid("http.allowed.origins", origin, advice));
        }
        Ok(())
    }

    /// The listener that the setting `protocols` asks for, if it does.
    fn listener_beside_kafka(config: &BrokerConfig) -> Option<Listener> {
        let (listener, has_tls) = config.beside_kafka(Protocol::HTTP)?;
        let scheme = if has_tls { "HTTPS" } else { "HTTP" };
        Some(Listener { name: scheme.to_owned(), ..listener })
    }

    /// Parses an item of `http.listeners`, and refuses one that other machines could reach unprotected.
    fn parse_listener(text: &str, config: &BrokerConfig) -> Result<Listener, StartError> {
        let listener = Listener::parse(text).or_else(|| Listener::parse(&format!("http://{text}")));
        let Some(listener) = listener.filter(|it| ["HTTP", "HTTPS"].contains(&it.name.as_str()))
        else {
            return Err(invalid("http.listeners", text, "write HOST:PORT or https://HOST:PORT"));
        };

        let is_protected = listener.name == "HTTPS" && config.security.is_enforced;
        if listener.is_loopback() || is_protected || config.security.allows_insecure {
            return Ok(listener);
        }

        Err(invalid(
            "http.listeners",
            text,
            "other machines could reach it; use https:// on a broker with authentication (--secure), or start with --insecure",
        ))
    }

    /// The URL at which a browser on this machine finds the console.
    fn console_url(mut listener: Listener, bound_port: u16, path_prefix: &str) -> String {
        listener.port = bound_port;
        if listener.is_every_address() {
            "localhost".clone_into(&mut listener.host);
        }
        format!("{}{path_prefix}/", listener.to_string().to_ascii_lowercase())
    }

    fn invalid(setting: &str, value: &str, advice: &str) -> StartError {
        StartError::Settings(format!("{setting} cannot have '{value}': {advice}"))
    }
}
