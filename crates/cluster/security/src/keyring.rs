//! The keys and certificates of one listener. New files take effect for new connections.

use std::sync::Arc;

use access::Secret;
use arc_swap::ArcSwap;
use config::{ClientAuth, ListenerSecurity, Store, TlsSettings};
use env::Env;
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};

use crate::authority::{Authority, Folder};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::mapping::Mapping;
use crate::store;
use crate::tls::{self, Dialer, Material};

#[derive(Debug)]
pub(crate) struct Keyring {
    settings: TlsSettings,
    client_auth: ClientAuth,
    /// The cluster's authority, if it issues the listener's certificate.
    managed: Option<Store>,
    pub(crate) mapping: Mapping,
    pub(crate) current: ArcSwap<Loaded>,
    /// Dials other nodes. `None` if there is no authority to check them with.
    pub(crate) dialer: Option<Arc<Dialer>>,
    /// What the stores had at the last attempt to load them.
    seen: Mutex<Vec<Option<Secret>>>,
}

/// The configurations for each kind of peer.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) for_clients: Arc<ServerConfig>,
    /// Asks for no certificate.
    pub(crate) for_anyone: Arc<ServerConfig>,
    /// Asks for a certificate if the listener does, and goes on without.
    pub(crate) for_front_ends: Arc<ServerConfig>,
    pub(crate) for_nodes: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
    pub(crate) chain: Vec<Certificate>,
}

impl Keyring {
    /// A managed listener begins with a certificate in memory, because its folder may not exist yet.
    pub(crate) fn open(
        env: &Env,
        listener: &ListenerSecurity,
        authority: Option<&Authority>,
        folder: &Folder,
    ) -> Result<Keyring, SetupError> {
        let mut settings = listener.tls.clone();
        let mut first = listener.tls.clone();
        let mut managed = None;
        if let Some(authority) = authority.filter(|_| listener.is_managed()) {
            settings.keys = Some(Store::File(folder.node(), Secret::default()));
            first.keys =
                Some(Store::Text(authority.issue_for_node(env, &["localhost".to_owned()])?));
            managed = Some(Store::Text(Secret::new(authority.certificate_pem())));
        }

        let issues_all = managed.is_some() && settings.trust.is_none();
        let default_rules = if issues_all { "RULE:CN=(.*)/$1/" } else { "DEFAULT" };
        let seen = Mutex::new(contents(env, &first));
        let loaded = Loaded::new(env, &first, listener.client_auth, managed.as_ref())?;
        Ok(Keyring {
            mapping: Mapping::parse(listener.mapping_rules.as_deref().unwrap_or(default_rules))?,
            dialer: loaded.for_nodes.as_ref().map(|(_, dialing)| Dialer::new(dialing.clone())),
            current: ArcSwap::from_pointee(loaded),
            client_auth: listener.client_auth,
            settings,
            managed,
            seen,
        })
    }

    /// Loads the stores if they have changed, and says whether they had. After an error, the old keys stay in use.
    pub(crate) fn reload(&self, env: &Env) -> Result<bool, SetupError> {
        let found = contents(env, &self.settings);
        if std::mem::replace(&mut *self.seen.lock(), found.clone()) == found {
            return Ok(false);
        }
        let loaded = Loaded::new(env, &self.settings, self.client_auth, self.managed.as_ref())?;
        if let (Some(dialer), Some((_, dialing))) = (&self.dialer, &loaded.for_nodes) {
            dialer.0.store(dialing.clone());
        }
        self.current.store(Arc::new(loaded));
        Ok(true)
    }
}

fn contents(env: &Env, settings: &TlsSettings) -> Vec<Option<Secret>> {
    settings.keys.iter().chain(&settings.trust).map(|it| store::read(env, it).ok()).collect()
}

impl Loaded {
    fn new(
        env: &Env,
        settings: &TlsSettings,
        client_auth: ClientAuth,
        managed: Option<&Store>,
    ) -> Result<Loaded, SetupError> {
        let trust = settings.trust.as_ref().or(managed).cloned();
        let has_trust = trust.is_some();
        let material = Material::load(env, &TlsSettings { trust, ..settings.clone() })?;

        // Managed nodes trust their own authority alone. It issues server certificates only to nodes, so any host will do.
        let own = managed.map(|it| TlsSettings {
            trust: Some(it.clone()),
            ignores_host: true,
            ..settings.clone()
        });
        let own = own.map(|settings| Material::load(env, &settings)).transpose()?;
        let of_nodes = own.as_ref().unwrap_or(&material);
        Ok(Loaded {
            for_clients: material.server(client_auth)?,
            for_anyone: material.server(ClientAuth::None)?,
            for_front_ends: material.server(match client_auth {
                ClientAuth::None => ClientAuth::None,
                ClientAuth::Requested | ClientAuth::Required => ClientAuth::Requested,
            })?,
            for_nodes: match has_trust {
                true => Some((of_nodes.server_for_nodes()?, of_nodes.client(Some(tls::NODE))?)),
                false => None,
            },
            chain: material.chain,
        })
    }
}
