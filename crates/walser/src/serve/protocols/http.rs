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
        feature = "http" => Some(crate::serve::adapter::new_adapter::<built::Http>),
        _ => None,
    },
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::HTTP,
    label: "console",
    feature: "http",
    read_addresses: |config| config.http().listeners,
};

#[cfg(feature = "http")]
mod built {
    use std::time::Duration;

    use broker::NodeInStartup;
    use broker::config::{BrokerConfig, HttpConfig, Listener, Protocol};
    use gateway::Gateway;
    use http::Server;
    use listeners::{Tls, bind};

    use crate::serve::adapter::{Adapter, EndlessFuture, ServeContext, StopPhase, run_all};
    use crate::serve::failure::{StartError, listen_error};
    use crate::serve::sockets::{Binder, BoundSocket, Sockets, start_server};

    /// How long a node that waits for its cluster leaves connections unanswered.
    const STARTUP_RESPONSE_DELAY: Duration = Duration::from_secs(1);

    #[derive(Default)]
    pub(super) struct Http {
        sockets: Sockets,
        server: Option<Server>,
    }

    impl Adapter for Http {
        /// Binds the HTTP listeners, and records the web console's URL for each. If no setting
        /// names a listener, a port in use is replaced by a free one, and a failure to bind is only
        /// a warning.
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            let config = binder.config;
            let settings = config.http();
            check_http_settings(&settings)?;

            let derived_listener = listener_on_kafka_host(config);
            let is_optional = settings.has_default_listener && derived_listener.is_none();
            let listener_specs =
                derived_listener.map_or(settings.listeners, |listener| vec![listener.to_string()]);

            for spec in listener_specs {
                let listener = parse_listener(&spec, config)?;
                let bound = if settings.has_default_listener {
                    bind::bind_default(binder.env, &listener.host_and_port()).await
                } else {
                    bind::bind(binder.env, &listener.host_and_port()).await
                };
                let (socket, address) = match bound {
                    Ok(bound) => bound,
                    Err(_) if is_optional => {
                        tracing::warn!(
                            "cannot listen on loopback, so there is no console; set http.listeners"
                        );
                        continue;
                    }
                    // `--port` does not help here, so this is reported as a mistake in the
                    // settings.
                    Err(error) => {
                        let advice = listen_error(&listener, &error).to_string();
                        return Err(invalid_setting("http.listeners", &spec, &advice));
                    }
                };

                let socket = listeners::proxy::apply_proxy_settings(socket, &config.security);
                let tls = if listener.name == "HTTPS" {
                    Tls::Required
                } else {
                    Tls::Off
                };
                self.sockets.push(BoundSocket {
                    socket,
                    address,
                    tls,
                });

                let url = console_url(listener, address.port(), &settings.path_prefix);
                binder.addresses.console_urls.push(url);
            }
            Ok(())
        }

        /// While the node still waits for its cluster, responds on every HTTP listener with what it
        /// waits for.
        fn serve_during_startup<'a>(
            &'a mut self,
            waiting_node: &'a NodeInStartup,
        ) -> Option<EndlessFuture<'a>> {
            Some(Box::pin(async move {
                // An ordinary restart is over by then, and the requests that came meanwhile are
                // served.
                env::clock::sleep(STARTUP_RESPONSE_DELAY).await;

                let mut serving: Vec<EndlessFuture<'_>> = Vec::new();
                for BoundSocket { socket, tls, .. } in &mut self.sockets {
                    serving.push(Box::pin(http::serve_waiting(waiting_node, socket, *tls)));
                }
                run_all(serving).await
            }))
        }

        /// Starts the HTTP server on the bound sockets, with the routes that the other protocols
        /// add.
        fn serve(&mut self, context: &ServeContext<'_>) {
            let new_server = || {
                Server::new(
                    context.gateway.clone(),
                    context.open_files_max,
                    context.http_additions.clone(),
                )
            };
            self.server = start_server(&mut self.sockets, new_server, Server::listen);
        }

        /// Takes part in the node's phased shutdown: first fails the readiness probe, so that load
        /// balancers choose other nodes, and in a later phase stops the HTTP server.
        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::FailReadiness
                && let Some(server) = &self.server
            {
                server.mark_stopping();
            }
            if phase == StopPhase::CloseHttp
                && let Some(server) = self.server.take()
            {
                server.stop().await;
            }
        }
    }

    /// Fails if the path prefix has unsafe characters, or if an allowed origin has no scheme, or
    /// has a path or a wildcard.
    fn check_http_settings(settings: &HttpConfig) -> Result<(), StartError> {
        let prefix = &settings.path_prefix;
        if !prefix
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte))
        {
            return Err(invalid_setting(
                "http.path.prefix",
                prefix,
                "use letters, digits and / - _ .",
            ));
        }

        let is_origin = |text: &str| {
            text.split_once("://")
                .is_some_and(|(_, host)| !host.contains(['/', '*']))
        };
        if let Some(origin) = settings
            .allowed_origins
            .iter()
            .find(|origin| !is_origin(origin))
        {
            let advice = "name each origin, such as https://app.example.com";
            return Err(invalid_setting("http.allowed.origins", origin, advice));
        }
        Ok(())
    }

    /// The HTTP listener on the host of the Kafka listener, if the setting `protocols` enables one.
    fn listener_on_kafka_host(config: &BrokerConfig) -> Option<Listener> {
        let (listener, has_tls) = config.derived_listener(Protocol::HTTP)?;
        let scheme = if has_tls { "HTTPS" } else { "HTTP" };
        Some(Listener {
            name: scheme.to_owned(),
            ..listener
        })
    }

    /// Parses an item of `http.listeners`. Rejects a listener that other machines could reach
    /// without TLS and authentication, unless insecure listeners are allowed.
    fn parse_listener(text: &str, config: &BrokerConfig) -> Result<Listener, StartError> {
        let listener = Listener::parse(text).or_else(|| Listener::parse(&format!("http://{text}")));
        let Some(listener) =
            listener.filter(|listener| ["HTTP", "HTTPS"].contains(&listener.name.as_str()))
        else {
            return Err(invalid_setting(
                "http.listeners",
                text,
                "write HOST:PORT or https://HOST:PORT",
            ));
        };

        let is_protected = listener.name == "HTTPS" && config.security.enforces_acls;
        if listener.is_loopback() || is_protected || config.security.allows_insecure {
            return Ok(listener);
        }

        Err(invalid_setting(
            "http.listeners",
            text,
            "other machines could reach it; use https:// on a broker with authentication (--secure), or start with --insecure",
        ))
    }

    /// The URL at which a browser on this machine finds the console.
    fn console_url(mut listener: Listener, bound_port: u16, path_prefix: &str) -> String {
        listener.port = bound_port;
        if listener.is_wildcard() {
            "localhost".clone_into(&mut listener.host);
        }
        format!(
            "{}{path_prefix}/",
            listener.to_string().to_ascii_lowercase()
        )
    }

    fn invalid_setting(setting: &str, value: &str, advice: &str) -> StartError {
        StartError::Settings(format!("{setting} cannot have '{value}': {advice}"))
    }
}
