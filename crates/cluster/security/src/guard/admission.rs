//! From an accepted socket to a caller: the rate of connections, TLS, and certificates of clients
//! and nodes.
//!
//! A peer is a node if it asks to be one on the listener for nodes, and [`super::nodes`] accepts
//! its certificate.

use std::io;
use std::net::IpAddr;

use env::net::Stream;

use super::{ListenerState, SecurityGuard};
use crate::audit::Event;
use crate::caller::{Authentication, Caller};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::Keyring;
use crate::tls::{self, IncomingHandshake, PeerRole};

/// A connection that has passed the rate limits and the TLS handshake.
#[derive(Debug)]
pub struct AdmittedConnection {
    /// The connection, with TLS if the listener has it.
    pub stream: Stream,
    /// The peer, as far as it is known.
    pub caller: Caller,
    /// Whether the peer has to log in with SASL before anything else.
    pub needs_login: bool,
}

impl SecurityGuard {
    /// Admits a new connection to a listener: applies the connection rate limits, and runs the TLS
    /// handshake if the listener has TLS. `None` if the connection is rejected, or has only served
    /// a joining node. The calling code must apply a timeout.
    #[env::boxed]
    pub async fn admit(
        &self,
        listener_name: &str,
        stream: Stream,
        address: IpAddr,
    ) -> Option<AdmittedConnection> {
        let mut caller = self.anonymous(address);
        let Some(listener) = self.find_listener(listener_name) else {
            // A listener without security settings is usable only while nothing is enforced.
            return self.is_auth_disabled().then_some(AdmittedConnection {
                stream,
                caller,
                needs_login: false,
            });
        };

        if let Some(keyring) = &listener.keyring {
            let admitted = Box::pin(self.admit_with_tls(listener, keyring, stream, address)).await;
            // Only TLS errors are logged, and not health probes that just open the port.
            if let Some(error) = admitted
                .as_ref()
                .err()
                .filter(|error| error.kind() == io::ErrorKind::InvalidData)
            {
                tracing::debug!(%address, %error, "TLS handshake failed");
                self.audit_event(
                    Event::LoginFailed,
                    &caller,
                    ["TLS", listener_name, &error.to_string()],
                );
            }
            return admitted.ok()?;
        }

        if self.treats_all_peers_as_nodes(listener) {
            caller.authentication = Authentication::Node;
        } else if !self
            .throttle_connection(listener.rate_limit_default(), address)
            .await
        {
            return None;
        }
        Some(AdmittedConnection {
            stream,
            caller,
            needs_login: listener.settings.protocol.has_sasl(),
        })
    }

    /// Runs the TLS handshake, and identifies the peer by its certificate unless it has to
    /// authenticate with SASL. Other nodes announce themselves by ALPN. Returns `None` if the
    /// connection exceeds the rate limit, or if a joining node has only fetched the cluster's CA.
    async fn admit_with_tls(
        &self,
        listener: &ListenerState,
        keyring: &Keyring,
        stream: Stream,
        address: IpAddr,
    ) -> io::Result<Option<AdmittedConnection>> {
        let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        let incoming = IncomingHandshake::read(stream).await?;
        let tls_configs = keyring.tls_configs.load_full();
        let claims_to_be_node = listener.is_inter_broker && incoming.offers_alpn(tls::ALPN_NODE);
        let node_configs = if claims_to_be_node {
            tls_configs.for_nodes.as_ref()
        } else {
            None
        };

        // Connection quotas do not apply to nodes, which must always be able to reach each other.
        if node_configs.is_none()
            && !self
                .throttle_connection(listener.rate_limit_default(), address)
                .await
        {
            return Ok(None);
        }

        let wants_to_join = listener.is_inter_broker && incoming.offers_alpn(tls::ALPN_JOIN);
        if wants_to_join && let Some(authority) = self.authority.load_full() {
            let stream = incoming
                .accept(tls_configs.without_client_auth.clone())
                .await?
                .into_stream(None);
            if !authority.serve_join_request(&self.env, stream).await? {
                return Err(invalid(
                    "the token for joining is wrong or has expired".to_owned(),
                ));
            }
            self.audit_change(
                &self.anonymous(address),
                "Join",
                "the cluster's authority",
                "handed out",
            );
            return Ok(None);
        }

        let (config, role) = match node_configs {
            Some(nodes) => (&nodes.server, PeerRole::Node),
            None => (&tls_configs.for_clients, PeerRole::Client),
        };
        let connection = incoming.accept(config.clone()).await?;
        let chain = connection.peer_chain();
        let (stream, certificate) = keyring.admit(connection, role)?;
        let needs_login = listener.settings.protocol.has_sasl() && node_configs.is_none();
        // On a SASL listener, a certificate does not authenticate a client.
        let Some(certificate) = certificate.filter(|_| !needs_login) else {
            return Ok(Some(AdmittedConnection {
                stream,
                caller: self.anonymous(address),
                needs_login,
            }));
        };

        let subject = &certificate.subject;
        let user = keyring.principal_mapping.user_of(&certificate.subject);
        let caller = if node_configs.is_some() {
            self.admit_node(listener, keyring, &certificate)
                .map_err(invalid)?;
            Caller::new(
                user.as_ref().unwrap_or(subject),
                address,
                Authentication::Node,
            )
        } else {
            let user = user.ok_or_else(|| {
                invalid(format!(
                    "no rule in ssl.principal.mapping.rules matches '{subject}'"
                ))
            })?;
            let chain = chain.iter().filter_map(|der| Certificate::parse(der).ok());
            let issuers = chain.map(|chain_entry| chain_entry.issuer).collect();
            self.authenticate_certificate(&user, &certificate, issuers, address)?
        };

        self.audit_certificate_login(&caller, &listener.settings.name, &certificate);
        Ok(Some(AdmittedConnection {
            stream,
            caller,
            needs_login,
        }))
    }

    /// Whether every peer on this listener counts as a node. As in Kafka, that is so if the
    /// inter-broker listener has neither TLS nor authentication, and `User:ANONYMOUS` is a super
    /// user.
    fn treats_all_peers_as_nodes(&self, listener: &ListenerState) -> bool {
        let is_unprotected = listener.keyring.is_none() && !listener.settings.has_authentication();
        listener.is_inter_broker
            && is_unprotected
            && !self.is_auth_disabled()
            && self.is_super_user("User:ANONYMOUS")
    }

    /// Checks that nodes can authenticate each other on the inter-broker listener. The error says
    /// which setting to change.
    pub fn check_inter_broker_authentication(&self) -> Result<(), SetupError> {
        let Some(listener) = self
            .listeners
            .iter()
            .find(|listener| listener.is_inter_broker)
        else {
            return Ok(());
        };
        let advice = match &listener.keyring {
            Some(keyring) if keyring.tls_configs.load().for_nodes.is_some() => {
                return self.check_own_certificate(listener, keyring);
            }
            None if self.is_auth_disabled() || self.treats_all_peers_as_nodes(listener) => {
                return Ok(());
            }
            Some(_) => "set ssl.truststore.location to the CA of their certificates",
            None => {
                "set inter.broker.listener.name to a listener with TLS, or to a PLAINTEXT listener with User:ANONYMOUS in super.users"
            }
        };
        Err(SetupError(format!(
            "nodes cannot recognize each other on {}; {advice}",
            listener.settings.name
        )))
    }
}
