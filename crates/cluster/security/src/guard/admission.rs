//! From an accepted socket to a caller: the rate of connections, TLS, and certificates of clients and nodes.
//!
//! A peer is a node if it asks to be one on the listener for nodes, and [`super::nodes`] accepts its certificate.

use std::io;
use std::net::IpAddr;

use env::net::Stream;

use super::{Gate, Guard};
use crate::audit::Event;
use crate::caller::{Caller, Proof};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::Keyring;
use crate::tls::{self, Incoming, PeerRole};

/// A connection that has passed the rate limits and the TLS handshake.
#[derive(Debug)]
pub struct Admitted {
    /// The connection, with TLS if the listener has it.
    pub stream: Stream,
    /// The peer, as far as it is known.
    pub caller: Caller,
    /// Whether the peer has to log in with SASL before anything else.
    pub needs_login: bool,
}

impl Guard {
    /// Admits a connection to a listener. `None` if it is refused, or needs nothing more. The calling code must apply a timeout.
    #[env::boxed]
    pub async fn admit(&self, listener: &str, stream: Stream, address: IpAddr) -> Option<Admitted> {
        let mut caller = self.anonymous(address);
        let Some(gate) = self.gate(listener) else {
            return self.is_open().then_some(Admitted { stream, caller, needs_login: false });
        };

        if let Some(keyring) = &gate.keyring {
            let admitted = Box::pin(self.admit_with_tls(gate, keyring, stream, address)).await;
            // Only TLS errors are logged, and not health probes that just open the port.
            if let Some(error) =
                admitted.as_ref().err().filter(|it| it.kind() == io::ErrorKind::InvalidData)
            {
                tracing::debug!(%address, %error, "TLS handshake failed");
                self.record(Event::LoginFailed, &caller, ["TLS", listener, &error.to_string()]);
            }
            return admitted.ok()?;
        }

        if self.trusts_everybody(gate) {
            caller.proof = Proof::Node;
        } else if !self.wait_for_turn(gate.settings.has_login(), address).await {
            return None;
        }
        Some(Admitted { stream, caller, needs_login: gate.settings.protocol.has_sasl() })
    }

    /// Runs the TLS handshake, and identifies the peer by its certificate unless it has to log in with SASL. Returns `None` if the
    /// connection exceeds the rate limit, or if a joining node has only fetched the cluster's authority.
    async fn admit_with_tls(
        &self,
        gate: &Gate,
        keyring: &Keyring,
        stream: Stream,
        address: IpAddr,
    ) -> io::Result<Option<Admitted>> {
        let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
        let incoming = Incoming::read(stream).await?;
        let keys = keyring.current.load_full();
        let claims_to_be_node = gate.is_for_nodes && incoming.has_purpose(tls::NODE);
        let for_nodes = if claims_to_be_node { keys.for_nodes.as_ref() } else { None };

        // Connection quotas do not apply to nodes, which must always be able to reach each other.
        if for_nodes.is_none() && !self.wait_for_turn(gate.settings.has_login(), address).await {
            return Ok(None);
        }

        let wants_to_join = gate.is_for_nodes && incoming.has_purpose(tls::JOIN);
        if wants_to_join && let Some(authority) = self.authority.load_full() {
            let stream = incoming.accept(keys.for_anyone.clone()).await?.into_stream(None);
            if !authority.hand_out(&self.env, stream).await? {
                return Err(invalid("the token for joining is wrong or has expired".to_owned()));
            }
            self.changed(&self.anonymous(address), "Join", "the cluster's authority", "handed out");
            return Ok(None);
        }

        let (config, role) = match for_nodes {
            Some(nodes) => (&nodes.accepting, PeerRole::Node),
            None => (&keys.for_clients, PeerRole::Client),
        };
        let connection = incoming.accept(config.clone()).await?;
        let chain = connection.peer_chain();
        let (stream, certificate) = keyring.admit(connection, role)?;
        let needs_login = gate.settings.protocol.has_sasl() && for_nodes.is_none();
        // With SASL, a certificate is no login.
        let Some(certificate) = certificate.filter(|_| !needs_login) else {
            return Ok(Some(Admitted { stream, caller: self.anonymous(address), needs_login }));
        };

        let subject = &certificate.subject;
        let user = keyring.mapping.user(&certificate.subject);
        let caller = if for_nodes.is_some() {
            self.admit_node(gate, keyring, &certificate).map_err(invalid)?;
            Caller::new(user.as_ref().unwrap_or(subject), address, Proof::Node)
        } else {
            let user = user.ok_or_else(|| {
                invalid(format!("no rule in ssl.principal.mapping.rules matches '{subject}'"))
            })?;
            let chain = chain.iter().filter_map(|der| Certificate::parse(der).ok());
            let issuers = chain.map(|link| link.issuer).collect();
            self.check_certificate(&user, &certificate, issuers, address)?
        };

        self.record_certificate(&caller, &gate.settings.name, &certificate);
        Ok(Some(Admitted { stream, caller, needs_login }))
    }

    /// Whether every peer on this listener counts as a node. As in Kafka, that is so if the listener for nodes has neither TLS nor a login,
    /// and `User:ANONYMOUS` is a super user.
    fn trusts_everybody(&self, gate: &Gate) -> bool {
        let is_bare = gate.keyring.is_none() && !gate.settings.has_login();
        gate.is_for_nodes && is_bare && !self.is_open() && self.is_super_user("User:ANONYMOUS")
    }

    /// Checks that the settings let nodes recognize each other.
    pub fn check_for_cluster(&self) -> Result<(), SetupError> {
        let Some(gate) = self.gates.iter().find(|gate| gate.is_for_nodes) else { return Ok(()) };
        let fix = match &gate.keyring {
            Some(keyring) if keyring.current.load().for_nodes.is_some() => {
                return self.check_own_certificate(gate, keyring);
            }
            None if self.is_open() || self.trusts_everybody(gate) => return Ok(()),
            Some(_) => "set ssl.truststore.location to the CA of their certificates",
            None => {
                "set inter.broker.listener.name to a listener with TLS, or to a PLAINTEXT listener with User:ANONYMOUS in super.users"
            }
        };
        Err(SetupError(format!(
            "nodes cannot recognize each other on {}; {fix}",
            gate.settings.name
        )))
    }
}
