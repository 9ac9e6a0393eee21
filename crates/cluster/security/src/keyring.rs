//! The keys and certificates of one listener, and the peers that it has accepted.
//!
//! New files take effect for new connections. An open connection stays, unless its peer is no
//! longer trusted or is revoked. A new certificate that cannot work is refused, and the working one
//! stays in use.

use std::io;
use std::sync::Arc;

use access::Secret;
use arc_swap::ArcSwap;
use config::{ClientAuth, KeyStoreSource, ListenerSecurity, TlsSettings};
use env::Env;
use env::net::{Handshake, PendingStream, Stream};
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};

use crate::authority::CertificateAuthority;
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::mapping::PrincipalMapping;
use crate::revoked::RevokedKeys;
use crate::security_dir::SecurityDir;
use crate::store;
use crate::tls::renewal::CertificateAudience;
use crate::tls::{self, Peer, PeerRole, TlsConnection, TlsMaterial, TlsPeers};

#[derive(Debug)]
pub(crate) struct Keyring {
    settings: TlsSettings,
    client_auth: ClientAuth,
    /// Whether the cluster's own authority issues the listener's certificate.
    is_managed: bool,
    pub(crate) principal_mapping: PrincipalMapping,
    pub(crate) tls_configs: ArcSwap<TlsConfigs>,
    /// What the stores had at the last attempt to load them.
    last_contents: Mutex<Vec<Option<Secret>>>,
    /// Why those contents are not in use.
    pub(crate) rejection: Mutex<Option<SetupError>>,
    revoked: Arc<RevokedKeys>,
    peers: TlsPeers,
}

/// The configurations for each kind of peer.
#[derive(Debug)]
pub(crate) struct TlsConfigs {
    pub(crate) for_clients: Arc<ServerConfig>,
    /// Asks for no certificate.
    pub(crate) without_client_auth: Arc<ServerConfig>,
    /// Asks for a certificate if the listener does, and goes on without.
    pub(crate) for_front_ends: Arc<ServerConfig>,
    /// `None` if there is no authority to check other nodes with.
    pub(crate) for_nodes: Option<NodeConfigs>,
    /// The listener's own certificates, and the authorities of clients.
    pub(crate) material: TlsMaterial,
}

/// Both sides of a connection between nodes.
#[derive(Debug)]
pub(crate) struct NodeConfigs {
    pub(crate) server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    material: TlsMaterial,
}

impl Keyring {
    /// Loads a TLS listener's keystore, truststore and principal mapping rules. If the cluster's CA
    /// manages the listener, it begins with a certificate in memory, because the security directory
    /// may not exist yet.
    pub(crate) fn open(
        env: &Env,
        listener: &ListenerSecurity,
        authority: Option<&CertificateAuthority>,
        security_dir: &SecurityDir,
        revoked: Arc<RevokedKeys>,
    ) -> Result<Keyring, SetupError> {
        let authority = authority.filter(|_| listener.uses_cluster_ca());
        let mut settings = listener.tls.clone();
        let mut initial_settings = listener.tls.clone();
        if let Some(authority) = authority {
            settings.keystore = Some(KeyStoreSource::File(
                security_dir.node_key_file(),
                Secret::default(),
            ));
            initial_settings.keystore = Some(KeyStoreSource::Text(
                authority.issue_for_node(env, &["localhost".to_owned()])?,
            ));
        }

        // If all client certificates come from the cluster's CA, their common name is the user
        // name.
        let trusts_only_cluster_ca = authority.is_some() && settings.truststore.is_none();
        let default_rules = if trusts_only_cluster_ca {
            "RULE:CN=(.*)/$1/"
        } else {
            "DEFAULT"
        };
        Ok(Keyring {
            last_contents: Mutex::new(read_store_contents(env, &initial_settings, authority)),
            rejection: Mutex::default(),
            tls_configs: ArcSwap::from_pointee(TlsConfigs::new(
                env,
                &initial_settings,
                listener.client_auth,
                authority,
                None,
            )?),
            principal_mapping: PrincipalMapping::parse(
                listener.mapping_rules.as_deref().unwrap_or(default_rules),
            )?,
            client_auth: listener.client_auth,
            is_managed: authority.is_some(),
            settings,
            revoked,
            peers: TlsPeers::default(),
        })
    }

    /// Reloads the listener's keystore and truststore if they or the cluster's CA have changed.
    /// Returns whether anything new is in use. `audience` says who has to accept the listener's
    /// certificate.
    ///
    /// After an error, the old keys and the old truststore stay. If only the new certificate is
    /// rejected, the new truststore takes effect, and `rejection` has the reason.
    pub(crate) fn reload(
        &self,
        env: &Env,
        authority: Option<&CertificateAuthority>,
        audience: CertificateAudience<'_>,
    ) -> Result<bool, SetupError> {
        let authority = authority.filter(|_| self.is_managed);
        let new_contents = read_store_contents(env, &self.settings, authority);
        let old_contents = std::mem::replace(&mut *self.last_contents.lock(), new_contents.clone());
        // Unchanged files that were rejected are checked again, because time can change the
        // outcome: the new certificate becomes valid, or the working one expires.
        if old_contents == new_contents && self.rejection.lock().is_none() {
            return Ok(false);
        }

        let load = |keys| TlsConfigs::new(env, &self.settings, self.client_auth, authority, keys);
        let loaded =
            load(None).inspect_err(|error| *self.rejection.lock() = Some(error.clone()))?;
        let in_use = self.tls_configs.load_full();
        // A managed listener's certificate comes from the cluster's own CA, so it needs no check.
        let defect = if self.is_managed {
            None
        } else {
            loaded.material.renewal_defect(&in_use.material, audience)
        };
        let Some(defect) = defect else {
            self.tls_configs.store(Arc::new(loaded));
            *self.rejection.lock() = None;
            return Ok(true);
        };

        let name = self
            .settings
            .keystore
            .as_ref()
            .map(store::name)
            .unwrap_or_default();
        *self.rejection.lock() = Some(SetupError(format!(
            "the new certificate in {name} {defect}"
        )));
        let has_new_trust = !loaded.material.has_same_truststore(&in_use.material);
        if has_new_trust {
            self.tls_configs
                .store(Arc::new(load(Some(&in_use.material))?));
        }
        Ok(has_new_trust)
    }

    /// Whether the operator provides the listener's certificate, and that has this key.
    pub(crate) fn depends_on_key(&self, key_id: &str) -> bool {
        let tls_configs = self.tls_configs.load();
        !self.is_managed
            && tls_configs
                .material
                .chain
                .first()
                .is_some_and(|leaf| leaf.key_id == key_id)
    }

    /// Whether an authority that the listener trusts, or one above its own certificate, has this
    /// key.
    pub(crate) fn has_authority_with_key(&self, key_id: &str) -> bool {
        let tls_configs = self.tls_configs.load();
        let mut certificates = tls_configs.material.trusted_certificates();
        certificates.extend(tls_configs.material.chain.iter().cloned());
        certificates
            .iter()
            .any(|certificate| certificate.is_authority && certificate.key_id == key_id)
    }

    /// Rejects a TLS connection whose peer is revoked or no longer trusted. Otherwise it remembers
    /// the peer for [`Keyring::close_untrusted`].
    ///
    /// Returns the stream, and the peer's certificate if it has shown one.
    pub(crate) fn admit(
        &self,
        connection: TlsConnection,
        role: PeerRole,
    ) -> io::Result<(Stream, Option<Certificate>)> {
        let chain = connection.peer_chain();
        let Some(leaf) = chain.first() else {
            return Ok((connection.into_stream(None), None));
        };
        let certificate = Certificate::parse(leaf).map_err(io::Error::other)?;
        let peer = Arc::new(Peer {
            role,
            chain,
            key_id: certificate.key_id.clone(),
            verified_at: self.tls_configs.load().material.now(),
            socket: connection.socket(),
        });

        // The check comes second, so that a change during the handshake is noticed here or by the
        // next `close_untrusted`.
        self.peers.add(&peer);
        if !self.trusts_peer(&peer) {
            let reason = format!(
                "the certificate of '{}' with the key {} is revoked or no longer trusted",
                certificate.subject, certificate.key_id
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok((connection.into_stream(Some(peer)), Some(certificate)))
    }

    /// Closes the connections of peers that a handshake would now reject, and returns how many
    /// those were.
    pub(crate) fn close_untrusted(&self) -> usize {
        self.peers.close_rejected(|peer| self.trusts_peer(peer))
    }

    /// Whether a peer's certificate is not revoked, and the current truststore for its role trusts
    /// it.
    fn trusts_peer(&self, peer: &Peer) -> bool {
        let tls_configs = self.tls_configs.load();
        let material = match (peer.role, &tls_configs.for_nodes) {
            (PeerRole::Node, Some(nodes)) => &nodes.material,
            _ => &tls_configs.material,
        };
        !self.revoked.contains(&peer.key_id) && material.trusts(peer)
    }
}

/// Dials other nodes with the current certificate of a listener.
#[derive(Debug)]
pub(crate) struct NodeDialer(pub(crate) Arc<Keyring>);

impl Handshake for NodeDialer {
    /// Runs the client's side of TLS towards another node with this node's current certificate, and
    /// checks that the peer is not revoked.
    fn run(&self, stream: Stream, host: &str) -> PendingStream {
        let keyring = self.0.clone();
        let host = host.to_owned();
        Box::pin(async move {
            let tls_configs = keyring.tls_configs.load_full();
            let node_configs = tls_configs
                .for_nodes
                .as_ref()
                .ok_or(io::ErrorKind::Unsupported)?;
            let connection = TlsConnection::dial(node_configs.client.clone(), host, stream).await?;
            let (stream, _) = keyring.admit(connection, PeerRole::Node)?;
            Ok(stream)
        })
    }
}

/// Reads the raw bytes of a listener's keystore, its truststore and the cluster's CA, to notice a
/// change. A store that cannot be read counts as `None`.
fn read_store_contents(
    env: &Env,
    settings: &TlsSettings,
    authority: Option<&CertificateAuthority>,
) -> Vec<Option<Secret>> {
    let stores = settings.keystore.iter().chain(&settings.truststore);
    let trusted = authority.map(|authority| Secret::new(authority.trusted_pem()));
    stores
        .map(|store| store::read(env, store).ok())
        .chain([trusted])
        .collect()
}

impl TlsConfigs {
    /// Reads a listener's keystore and truststore, and builds its TLS configurations for each kind
    /// of peer. With `keys`, it takes the key and the certificates from there instead of the
    /// keystore. `authority` is the cluster's CA, if that manages the listener.
    fn new(
        env: &Env,
        settings: &TlsSettings,
        client_auth: ClientAuth,
        authority: Option<&CertificateAuthority>,
        keys: Option<&TlsMaterial>,
    ) -> Result<TlsConfigs, SetupError> {
        let cluster_ca =
            authority.map(|authority| KeyStoreSource::Text(Secret::new(authority.trusted_pem())));
        let client_settings = TlsSettings {
            truststore: settings.truststore.clone().or_else(|| cluster_ca.clone()),
            ..settings.clone()
        };

        // With the cluster's own CA, nodes trust that CA alone. It issues server certificates only
        // to nodes, so any host will do.
        let node_settings = match cluster_ca {
            Some(trust) => TlsSettings {
                truststore: Some(trust),
                ignores_host: true,
                ..settings.clone()
            },
            None => settings.clone(),
        };

        let material = match keys {
            Some(keys) => TlsMaterial::load_with_keys_of(env, &client_settings, keys)?,
            None => TlsMaterial::load(env, &client_settings)?,
        };
        Ok(TlsConfigs {
            for_clients: material.server_config(client_auth)?,
            without_client_auth: material.server_config(ClientAuth::None)?,
            // Protocols other than Kafka check for a missing certificate after the handshake, so
            // they never require one here.
            for_front_ends: material.server_config(match client_auth {
                ClientAuth::None => ClientAuth::None,
                ClientAuth::Requested | ClientAuth::Required => ClientAuth::Requested,
            })?,
            for_nodes: NodeConfigs::new(env, &node_settings, &material)?,
            material,
        })
    }
}

impl NodeConfigs {
    /// Builds both sides' TLS configurations for connections between nodes, with the key and
    /// certificates of `keys`. `None` without a truststore, because other nodes could not be
    /// checked.
    fn new(
        env: &Env,
        settings: &TlsSettings,
        keys: &TlsMaterial,
    ) -> Result<Option<NodeConfigs>, SetupError> {
        if settings.truststore.is_none() {
            return Ok(None);
        }

        let material = TlsMaterial::load_with_keys_of(env, settings, keys)?;
        Ok(Some(NodeConfigs {
            server: material.server_config_for_nodes()?,
            client: material.client_config(Some(tls::ALPN_NODE))?,
            material,
        }))
    }
}

#[cfg(test)]
mod tests;
