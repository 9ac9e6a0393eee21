//! The keys and certificates of one listener, and the peers that it has accepted.
//!
//! New files take effect for new connections. An open connection stays, unless its peer is no longer trusted or is revoked.
//! A new certificate that cannot work is refused, and the working one stays in use.

use std::io;
use std::sync::Arc;

use access::Secret;
use arc_swap::ArcSwap;
use config::{ClientAuth, ListenerSecurity, Store, TlsSettings};
use env::Env;
use env::net::{Handshake, PendingStream, Stream};
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};

use crate::authority::Authority;
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::folder::Folder;
use crate::mapping::Mapping;
use crate::revoked::RevokedKeys;
use crate::store;
use crate::tls::renewal::Audience;
use crate::tls::{self, Established, Material, Peer, PeerRole, Peers};

#[derive(Debug)]
pub(crate) struct Keyring {
    settings: TlsSettings,
    client_auth: ClientAuth,
    /// Whether the cluster's own authority issues the listener's certificate.
    is_managed: bool,
    pub(crate) mapping: Mapping,
    pub(crate) current: ArcSwap<Loaded>,
    /// What the stores had at the last attempt to load them.
    seen: Mutex<Vec<Option<Secret>>>,
    /// Why those contents are not in use.
    pub(crate) refusal: Mutex<Option<SetupError>>,
    revoked: Arc<RevokedKeys>,
    peers: Peers,
}

/// The configurations for each kind of peer.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) for_clients: Arc<ServerConfig>,
    /// Asks for no certificate.
    pub(crate) for_anyone: Arc<ServerConfig>,
    /// Asks for a certificate if the listener does, and goes on without.
    pub(crate) for_front_ends: Arc<ServerConfig>,
    /// `None` if there is no authority to check other nodes with.
    pub(crate) for_nodes: Option<NodeConfigs>,
    /// The listener's own certificates, and the authorities of clients.
    pub(crate) material: Material,
}

/// Both sides of a connection between nodes.
#[derive(Debug)]
pub(crate) struct NodeConfigs {
    pub(crate) accepting: Arc<ServerConfig>,
    dialing: Arc<ClientConfig>,
    material: Material,
}

impl Keyring {
    /// A managed listener begins with a certificate in memory, because its folder may not exist yet.
    pub(crate) fn open(
        env: &Env,
        listener: &ListenerSecurity,
        authority: Option<&Authority>,
        folder: &Folder,
        revoked: Arc<RevokedKeys>,
    ) -> Result<Keyring, SetupError> {
        let authority = authority.filter(|_| listener.is_managed());
        let mut settings = listener.tls.clone();
        let mut first = listener.tls.clone();
        if let Some(authority) = authority {
            settings.keys = Some(Store::File(folder.node(), Secret::default()));
            first.keys =
                Some(Store::Text(authority.issue_for_node(env, &["localhost".to_owned()])?));
        }

        let issues_all = authority.is_some() && settings.trust.is_none();
        let default_rules = if issues_all { "RULE:CN=(.*)/$1/" } else { "DEFAULT" };
        Ok(Keyring {
            seen: Mutex::new(contents(env, &first, authority)),
            refusal: Mutex::default(),
            current: ArcSwap::from_pointee(Loaded::new(
                env,
                &first,
                listener.client_auth,
                authority,
                None,
            )?),
            mapping: Mapping::parse(listener.mapping_rules.as_deref().unwrap_or(default_rules))?,
            client_auth: listener.client_auth,
            is_managed: authority.is_some(),
            settings,
            revoked,
            peers: Peers::default(),
        })
    }

    /// Loads the stores if they or the authority have changed, and says whether anything new is in
    /// use. After an error, the old keys and the old truststore stay. If only the new certificate is
    /// refused, the new truststore takes effect, and [`Keyring::refusal`] has the reason.
    pub(crate) fn reload(
        &self,
        env: &Env,
        authority: Option<&Authority>,
        audience: Audience<'_>,
    ) -> Result<bool, SetupError> {
        let authority = authority.filter(|_| self.is_managed);
        let found = contents(env, &self.settings, authority);
        let seen = std::mem::replace(&mut *self.seen.lock(), found.clone());
        // Time can end a refusal: the new certificate becomes valid, or the working one expires.
        if seen == found && self.refusal.lock().is_none() {
            return Ok(false);
        }

        let load = |keys| Loaded::new(env, &self.settings, self.client_auth, authority, keys);
        let loaded = load(None).inspect_err(|error| *self.refusal.lock() = Some(error.clone()))?;
        let working = self.current.load_full();
        // A managed node issues its certificate itself.
        let objection = if self.is_managed {
            None
        } else {
            loaded.material.objection(&working.material, audience)
        };
        let Some(objection) = objection else {
            self.current.store(Arc::new(loaded));
            *self.refusal.lock() = None;
            return Ok(true);
        };

        let name = self.settings.keys.as_ref().map(store::name).unwrap_or_default();
        *self.refusal.lock() =
            Some(SetupError(format!("the new certificate in {name} {objection}")));
        let has_new_trust = !loaded.material.has_truststore_of(&working.material);
        if has_new_trust {
            self.current.store(Arc::new(load(Some(&working.material))?));
        }
        Ok(has_new_trust)
    }

    /// Whether the operator provides the listener's certificate, and that has this key.
    pub(crate) fn depends_on_key(&self, key_id: &str) -> bool {
        let keys = self.current.load();
        !self.is_managed && keys.material.chain.first().is_some_and(|own| own.key_id == key_id)
    }

    /// Whether an authority that the listener trusts, or one above its own certificate, has this key.
    pub(crate) fn has_authority_with_key(&self, key_id: &str) -> bool {
        let keys = self.current.load();
        let mut all = keys.material.trusted_certificates();
        all.extend(keys.material.chain.iter().cloned());
        all.iter().any(|certificate| certificate.is_authority && certificate.key_id == key_id)
    }

    /// Refuses a connection whose peer has a revoked key. Otherwise it remembers the peer for [`Keyring::close_untrusted`].
    ///
    /// Returns the stream, and the peer's certificate if it has shown one.
    pub(crate) fn admit(
        &self,
        connection: Established,
        role: PeerRole,
    ) -> io::Result<(Stream, Option<Certificate>)> {
        let chain = connection.peer_chain();
        let Some(own) = chain.first() else { return Ok((connection.into_stream(None), None)) };
        let shown = Certificate::parse(own).map_err(io::Error::other)?;
        let peer = Arc::new(Peer {
            role,
            chain,
            key_id: shown.key_id.clone(),
            verified_at: self.current.load().material.now(),
            socket: connection.socket(),
        });

        // The check comes second, so that a change during the handshake is noticed here or by the next `close_untrusted`.
        self.peers.add(&peer);
        if !self.accepts(&peer) {
            let reason = format!(
                "the certificate of '{}' with the key {} is revoked or no longer trusted",
                shown.subject, shown.key_id
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok((connection.into_stream(Some(peer)), Some(shown)))
    }

    /// Closes the connections of peers that a handshake would now refuse, and returns how many those were.
    pub(crate) fn close_untrusted(&self) -> usize {
        self.peers.close_unless(|peer| self.accepts(peer))
    }

    fn accepts(&self, peer: &Peer) -> bool {
        let keys = self.current.load();
        let material = match (peer.role, &keys.for_nodes) {
            (PeerRole::Node, Some(nodes)) => &nodes.material,
            _ => &keys.material,
        };
        !self.revoked.contains(&peer.key_id) && material.trusts(peer)
    }
}

/// Dials other nodes with the current certificate of a listener.
#[derive(Debug)]
pub(crate) struct NodeDialer(pub(crate) Arc<Keyring>);

impl Handshake for NodeDialer {
    fn run(&self, stream: Stream, host: &str) -> PendingStream {
        let keyring = self.0.clone();
        let host = host.to_owned();
        Box::pin(async move {
            let keys = keyring.current.load_full();
            let nodes = keys.for_nodes.as_ref().ok_or(io::ErrorKind::Unsupported)?;
            let connection = Established::dial(nodes.dialing.clone(), host, stream).await?;
            let (stream, _) = keyring.admit(connection, PeerRole::Node)?;
            Ok(stream)
        })
    }
}

/// The bytes of everything that [`Loaded::new`] reads, to notice a change. A store that cannot be read counts as `None`.
fn contents(
    env: &Env,
    settings: &TlsSettings,
    authority: Option<&Authority>,
) -> Vec<Option<Secret>> {
    let stores = settings.keys.iter().chain(&settings.trust);
    let trusted = authority.map(|authority| Secret::new(authority.trusted_pem()));
    stores.map(|store| store::read(env, store).ok()).chain([trusted]).collect()
}

impl Loaded {
    /// Reads the stores. With `keys`, it takes the key and the certificates from there instead.
    fn new(
        env: &Env,
        settings: &TlsSettings,
        client_auth: ClientAuth,
        authority: Option<&Authority>,
        keys: Option<&Material>,
    ) -> Result<Loaded, SetupError> {
        let own_authority = authority.map(|it| Store::Text(Secret::new(it.trusted_pem())));
        let of_clients = TlsSettings {
            trust: settings.trust.clone().or_else(|| own_authority.clone()),
            ..settings.clone()
        };

        // Managed nodes trust their own authority alone. It issues server certificates only to nodes, so any host will do.
        let of_nodes = match own_authority {
            Some(trust) => {
                TlsSettings { trust: Some(trust), ignores_host: true, ..settings.clone() }
            }
            None => settings.clone(),
        };

        let material = match keys {
            Some(keys) => Material::load_with_keys_of(env, &of_clients, keys)?,
            None => Material::load(env, &of_clients)?,
        };
        Ok(Loaded {
            for_clients: material.server(client_auth)?,
            for_anyone: material.server(ClientAuth::None)?,
            for_front_ends: material.server(match client_auth {
                ClientAuth::None => ClientAuth::None,
                ClientAuth::Requested | ClientAuth::Required => ClientAuth::Requested,
            })?,
            for_nodes: NodeConfigs::new(env, &of_nodes, &material)?,
            material,
        })
    }
}

impl NodeConfigs {
    fn new(
        env: &Env,
        settings: &TlsSettings,
        keys: &Material,
    ) -> Result<Option<NodeConfigs>, SetupError> {
        if settings.trust.is_none() {
            return Ok(None);
        }

        let material = Material::load_with_keys_of(env, settings, keys)?;
        Ok(Some(NodeConfigs {
            accepting: material.server_for_nodes()?,
            dialing: material.client(Some(tls::NODE))?,
            material,
        }))
    }
}

#[cfg(test)]
mod tests;
