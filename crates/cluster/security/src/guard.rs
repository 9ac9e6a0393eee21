//! The guard of one node: its state, and how it starts.
//!
//! [`SecurityGuard::open`] writes nothing, so that a failed start changes nothing.
//! [`SecurityGuard::write_security_dir`] writes the security directory once the data directory is
//! this node's. Until [`SecurityGuard::set_policy`], there are no users and no ACLs.

pub(crate) mod admission;
pub(crate) mod certificates;
mod cluster_nodes;
mod dead_letters;
mod failures;
pub(crate) mod front_ends;
mod held_resource_table;
mod held_resources;
mod last_check;
pub(crate) mod login;
pub(crate) mod logout;
mod node_key;
mod nodes;
pub(crate) mod permissions;
mod queues;
mod quotas;
mod revocations;
mod routes;
pub(crate) mod sasl;
mod schemas;
pub(crate) mod stamps;
mod token_authorities;
pub(crate) mod unauthenticated;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use access::{AdministratorSettings, Policy, QuotaEntity, QuotaKind, Secret};
use activity::drops::DropDetails;
use arc_swap::{ArcSwap, ArcSwapOption};
use config::{BrokerConfig, ListenerSecurity, SecurityConfig};
use env::Env;
use parking_lot::Mutex;

use self::cluster_nodes::{ClusterNodes, normalize_host};
use self::failures::LoginFailures;
use self::held_resource_table::HeldResources;
use self::last_check::LastCertificateCheck;
use self::revocations::Revocations;
use self::unauthenticated::{UnauthenticatedConnection, UnauthenticatedCounts};
use crate::audit::{AuditLog, Event, ValueChange, changes_field};
use crate::authority::CertificateAuthority;
use crate::caller::{Authentication, Caller};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::{Keyring, NodeDialer};
use crate::limits::STRANGERS_PER_ADDRESS_MAX;
use crate::meter::TokenBuckets;
use crate::oauth::TokenIssuer;
use crate::revoked::RevokedKeys;
use crate::security_dir::{self, ReadableBy, SecurityDir};

/// Decides who may connect to this node, and what each caller may do.
#[derive(Debug)]
pub struct SecurityGuard {
    env: Env,
    config: SecurityConfig,
    listeners: Vec<Arc<ListenerState>>,
    security_dir: SecurityDir,
    /// `None` unless the node issues the certificate of a listener itself.
    authority: ArcSwapOption<CertificateAuthority>,
    revoked_keys: Arc<RevokedKeys>,
    /// The keys of the CAs that the listeners trust.
    trusted_ca_keys: ArcSwap<BTreeSet<String>>,
    last_certificate_check: Mutex<LastCertificateCheck>,
    /// What the node's certificate has to name.
    certificate_hosts: Vec<String>,
    cluster_nodes: ClusterNodes,
    /// Whether other machines can reach an MQTT listener.
    has_public_mqtt: bool,
    /// For front ends that speak TLS on a node without a certificate.
    fallback_tls_config: OnceLock<Result<Arc<rustls::ServerConfig>, SetupError>>,
    policy: ArcSwap<Policy>,
    /// The newest metadata, which tells whose topics belong to queues.
    image: ArcSwap<metadata::Image>,
    revocations: Revocations,
    held_resources: HeldResources,
    has_quotas: AtomicBool,
    quota_buckets: Mutex<TokenBuckets<(QuotaEntity, QuotaKind)>>,
    login_failures: Mutex<LoginFailures>,
    unauthenticated: UnauthenticatedCounts,
    /// Password checks of MQTT, AMQP, STOMP and NATS clients take at most half of the cores.
    password_check_permits: tokio::sync::Semaphore,
    /// Credentials for users that do not exist are derived from this.
    decoy_key: ArcSwap<Secret>,
    audit: Option<Arc<AuditLog>>,
}

/// The protection of one listener.
#[derive(Debug)]
struct ListenerState {
    settings: ListenerSecurity,
    is_inter_broker: bool,
    advertised_host: Option<String>,
    keyring: Option<Arc<Keyring>>,
    token_issuer: Option<TokenIssuer>,
}

impl SecurityGuard {
    /// Creates a node's security state from its config: reads each listener's keys, certificates
    /// and OAuth settings. If a listener uses the cluster's CA and the node lacks it, fetches or
    /// creates that CA. Writes nothing to disk.
    #[env::boxed]
    pub async fn open(
        env: &Env,
        broker_config: &BrokerConfig,
    ) -> Result<Arc<SecurityGuard>, SetupError> {
        let config = broker_config.security.clone();
        let security_dir = SecurityDir::in_data_dir(&broker_config.metadata_log_dir);
        let revoked_keys = Arc::new(RevokedKeys::load(env, &security_dir));
        let mut authority = None;
        if config
            .listeners
            .iter()
            .any(ListenerSecurity::uses_cluster_ca)
        {
            authority = Some(find_authority(env, broker_config, &security_dir).await?);
        }

        let mut listeners = Vec::new();
        for settings in config.listeners.iter().cloned() {
            let keyring = settings.protocol.has_tls().then(|| {
                Keyring::open(
                    env,
                    &settings,
                    authority.as_ref(),
                    &security_dir,
                    revoked_keys.clone(),
                )
            });
            let token_issuer = match &settings.oauth {
                Some(oauth) => Some(TokenIssuer::open(env, oauth, config.allows_insecure).await?),
                None => None,
            };
            let is_inter_broker = settings.name == broker_config.node_listener;
            let mut addresses = broker_config
                .advertised_listeners
                .iter()
                .chain(&broker_config.listeners);
            let advertised = addresses.find(|listener| listener.name == settings.name);
            listeners.push(Arc::new(ListenerState {
                advertised_host: advertised.map(|listener| normalize_host(&listener.host)),
                settings,
                is_inter_broker,
                keyring: keyring.transpose()?.map(Arc::new),
                token_issuer,
            }));
        }

        // The decoy key derives fake SCRAM credentials for unknown users, so that nobody can tell
        // which users exist.
        let decoy_key = match &authority {
            Some(authority) => decoy_key(authority),
            None if config.enforces_acls => Secret::new(env.random.id()),
            None => Secret::default(),
        };
        Ok(Arc::new(SecurityGuard {
            audit: (config.enforces_acls && config.has_audit_log)
                .then(|| AuditLog::new(env.clone(), security_dir.audit_log_file())),
            env: env.clone(),
            certificate_hosts: certificate_hosts(broker_config),
            cluster_nodes: ClusterNodes::new(broker_config),
            has_public_mqtt: broker_config
                .public_addresses()
                .iter()
                .any(|address| address.starts_with("mqtt ")),
            fallback_tls_config: OnceLock::new(),
            policy: ArcSwap::default(),
            image: ArcSwap::default(),
            revocations: Revocations::default(),
            held_resources: HeldResources::default(),
            has_quotas: AtomicBool::new(false),
            quota_buckets: Mutex::default(),
            login_failures: Mutex::default(),
            unauthenticated: UnauthenticatedCounts::default(),
            password_check_permits: tokio::sync::Semaphore::new(
                std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)),
            ),
            decoy_key: ArcSwap::from_pointee(decoy_key),
            trusted_ca_keys: ArcSwap::from_pointee(trusted_ca_keys(&listeners)),
            config,
            listeners,
            security_dir,
            authority: ArcSwapOption::from_pointee(authority),
            revoked_keys,
            last_certificate_check: Mutex::default(),
        }))
    }

    /// Fails if this node would serve a secured cluster without authentication, unless the operator
    /// has asked for that.
    pub fn check_authentication_kept(&self, policy: &Policy) -> Result<(), SetupError> {
        if self.drops_authentication(policy) && !self.config.may_start_without_authentication {
            let reason = "this cluster is secured, but this start has no authentication, so every client could read and change \
                          everything; start it with its usual settings or with --secure, or add --insecure to open it";
            return Err(SetupError(reason.to_owned()));
        }
        Ok(())
    }

    /// Whether this node requires no authentication although its cluster was secured before.
    ///
    /// Releases before 1.0.0 did not record that in the policy. Their security directories have an
    /// audit log, or a certificate while users exist.
    #[must_use]
    pub fn drops_authentication(&self, policy: &Policy) -> bool {
        let disk = &self.env.disk;
        let had_certificate =
            || !policy.users().is_empty() && disk.exists(&self.security_dir.node_key_file());
        let had_audit_log =
            || self.is_auth_disabled() && disk.exists(&self.security_dir.audit_log_file());

        // Passwords that were imported from Mosquitto must not end up behind a public MQTT listener
        // without authentication. An imported password is from Mosquitto unless it has RabbitMQ's
        // format.
        let opens_mosquitto = || {
            let mut imported = policy
                .users()
                .values()
                .filter_map(|hashes| hashes.get(&access::ScramHash::Imported));
            self.has_public_mqtt && imported.any(|credential| credential.to_rabbitmq().is_none())
        };
        !self.config.has_authentication()
            && (policy.is_secured() || opens_mosquitto() || had_audit_log() || had_certificate())
    }

    /// Finishes the node's start, once the data directory is known to belong to it. Writes the
    /// cluster's CA, the node's certificate and its `address` to the security directory. Then
    /// reloads the listeners' certificates from there. `address` is where other nodes reach this
    /// one.
    pub fn write_security_dir(&self, address: &str) -> Result<(), SetupError> {
        let authority = self.authority.load_full();
        if self.audit.is_some() || authority.is_some() {
            self.security_dir.create(&self.env)?;
        }
        if let Some(audit) = &self.audit {
            audit.on_directory_created();
        }
        let Some(authority) = authority else {
            return Ok(());
        };

        // If the node was removed from a cluster, a marker file says so, and its old keys are
        // deleted first. The marker goes last, so that a start after a crash repeats these steps.
        self.delete_keys_if_removed()?;
        self.store_authority(&authority)?;
        self.security_dir
            .remove(&self.env, &self.security_dir.removal_marker_file())?;
        self.reload_authority()?;
        self.update_security_files()?;
        security_dir::write_if_changed(
            &self.env,
            &self.security_dir.address_file(),
            address.as_bytes(),
            ReadableBy::Everybody,
        )?;

        let authority = self.authority.load_full();
        for listener in &self.listeners {
            if let Some(keyring) = &listener.keyring {
                keyring.reload(
                    &self.env,
                    authority.as_deref(),
                    self.certificate_audience(listener),
                )?;
            }
        }
        self.update_trusted_cas();
        Ok(())
    }

    /// Writes the rest of the audit log.
    pub fn close(&self) {
        self.audit.iter().for_each(|audit| audit.flush());
    }

    /// A copy of the `Env` (clock, disk and network) whose outgoing connections present this node's
    /// certificate, if the inter-broker listener uses TLS.
    #[must_use]
    pub fn inter_broker_env(&self) -> Env {
        let listener = self
            .listeners
            .iter()
            .find(|listener| listener.is_inter_broker);
        match listener.and_then(|listener| listener.keyring.clone()) {
            Some(keyring) if keyring.tls_configs.load().for_nodes.is_some() => {
                crate::tls::env_with_handshake(&self.env, NodeDialer(keyring))
            }
            _ => self.env.clone(),
        }
    }

    /// Whether everybody may do everything, because no listener requires authentication.
    #[inline]
    #[must_use]
    pub fn is_auth_disabled(&self) -> bool {
        !self.config.enforces_acls
    }

    /// The users, ACLs, quotas and tokens in force.
    #[must_use]
    pub fn policy(&self) -> Arc<Policy> {
        self.policy.load_full()
    }

    /// Puts new users, ACLs, quotas and tokens in force, also for open connections. If that revokes
    /// logins, wakes their connections and releases what they hold.
    pub fn set_policy(&self, policy: &Arc<Policy>) {
        let previous = self.policy.swap(policy.clone());
        if policy.may_end_sessions_of(&previous) {
            self.revocations.announce();
            self.release_revoked_resources();
        }
        if !Arc::ptr_eq(policy.revoked_keys(), &self.revoked_keys.0.load()) {
            self.revoked_keys.0.store(policy.revoked_keys().clone());
        }
        self.has_quotas
            .store(!policy.quotas().is_empty(), Ordering::Release);
    }

    /// Collects the settings that decide who can manage users: the super users, and who can
    /// authenticate without a stored credential. `None` if everybody may do everything.
    #[must_use]
    pub fn administrators(&self) -> Option<AdministratorSettings> {
        if self.is_auth_disabled() {
            return None;
        }

        let listeners = &self.config.listeners;
        let super_user_names = self
            .config
            .super_users
            .iter()
            .filter_map(|user| user.strip_prefix("User:"));
        let jaas_users = listeners
            .iter()
            .flat_map(|listener| listener.plain_users.keys().cloned());
        let admits_anonymous = listeners
            .iter()
            .any(|listener| !listener.has_authentication());
        Some(AdministratorSettings {
            super_users: super_user_names.map(str::to_owned).collect(),
            listed_users: jaas_users
                .chain(admits_anonymous.then(|| "ANONYMOUS".to_owned()))
                .collect(),
            // OAuth tokens and client certificates authenticate users that have no stored
            // credential.
            trusts_issuers: listeners.iter().any(|listener| {
                listener.oauth.is_some()
                    || (listener.has_authentication() && !listener.protocol.has_sasl())
            }),
            allows_without_acl: self.config.allows_without_acl,
        })
    }

    /// A caller that has not logged in.
    #[must_use]
    pub fn anonymous(&self, address: IpAddr) -> Caller {
        Caller::new("ANONYMOUS", address, Authentication::None)
    }

    /// This node as a caller, with all permissions.
    #[must_use]
    pub fn local_node_caller(&self) -> Caller {
        Caller::new(
            "this-node",
            std::net::Ipv4Addr::LOCALHOST.into(),
            Authentication::Node,
        )
    }

    /// Counts a new connection until it authenticates. `None` if its address has too many of those,
    /// and it has to be closed.
    #[must_use]
    pub fn track_unauthenticated(&self, address: IpAddr) -> Option<UnauthenticatedConnection> {
        let limit = (!self.is_auth_disabled()).then_some(STRANGERS_PER_ADDRESS_MAX);
        self.unauthenticated.track(address, limit)
    }

    /// Whether this node keeps an audit log.
    #[must_use]
    pub fn has_audit_log(&self) -> bool {
        self.audit.is_some()
    }

    /// Writes a change to the audit log.
    pub fn audit_change(&self, caller: &Caller, operation: &str, subject: &str, result: &str) {
        self.audit_event(Event::Change, caller, [operation, subject, result]);
    }

    /// Writes a change to the audit log, with the old and new values. `texts` has the operation,
    /// its subject and its result.
    pub fn audit_change_with_values(
        &self,
        caller: &Caller,
        texts: [&str; 3],
        changes: &[ValueChange],
    ) {
        if let Some(audit) = &self.audit {
            let field = (!changes.is_empty()).then(|| ("changes", changes_field(changes)));
            audit.record(Event::Change, caller, texts, field);
        }
    }

    /// Writes an event to the audit log, if there is one, and also counts a failed login in the
    /// node's drop statistics. `texts` has the operation, its subject and its result.
    fn audit_event(&self, event: Event, caller: &Caller, texts: [&str; 3]) {
        if let (Event::LoginFailed, [mechanism, _, reason]) = (event, texts) {
            let detail = format!("{} with {mechanism}: {reason}", caller.principal());
            // The statistics count what the node has rejected. The protocol is left empty, because
            // the connection's task supplies it.
            activity::drops::record("", "login_failed", 1, DropDetails::detail(&detail));
        }
        if let Some(audit) = &self.audit {
            audit.record(event, caller, texts, None);
        }
    }

    /// Writes a login with a certificate to the audit log. The line has the key's id, which a
    /// revocation needs.
    fn audit_certificate_login(&self, caller: &Caller, listener: &str, certificate: &Certificate) {
        if let Some(audit) = &self.audit {
            audit.record(
                Event::Login,
                caller,
                ["TLS", listener, "accepted"],
                Some(("key", certificate.key_id.as_str().into())),
            );
        }
    }

    fn find_listener(&self, name: &str) -> Option<&Arc<ListenerState>> {
        self.listeners
            .iter()
            .find(|listener| listener.settings.name == name)
    }

    fn keyrings(&self) -> impl Iterator<Item = &Keyring> {
        self.listeners
            .iter()
            .filter_map(|listener| listener.keyring.as_deref())
    }
}

/// All nodes derive the same key, so that they show the same salt for a user that does not exist.
fn decoy_key(authority: &CertificateAuthority) -> Secret {
    authority.hmac(b"decoy")
}

/// Reads the cluster's CA from `cluster.authority.location` or from the node's security directory.
/// A new or removed node fetches it from another node with its join token, and the first node
/// creates it.
async fn find_authority(
    env: &Env,
    config: &BrokerConfig,
    security_dir: &SecurityDir,
) -> Result<CertificateAuthority, SetupError> {
    if let Some(path) = &config.security.authority_location {
        return CertificateAuthority::from_file(env, path.clone());
    }

    // A key from before the setting may still be in the directory, and may be one that has leaked.
    if let Some(path) = CertificateAuthority::external_location(env, security_dir) {
        return Err(SetupError(format!(
            "this node has read its CA from {}; set cluster.authority.location again, or copy that CA to {} and \
             delete {}",
            path.display(),
            security_dir.ca_key_file().display(),
            security_dir.ca_location_file().display(),
        )));
    }

    if env.disk.exists(&security_dir.removal_marker_file()) {
        let Some(token) = &config.security.join_token else {
            return Err(SetupError(
                "this node was removed from its cluster, and has deleted its keys; to join again, \
                 run 'walser cluster token' on a member, and pass its output to --join"
                    .to_owned(),
            ));
        };
        return CertificateAuthority::fetch(env, token, &config.cluster_join).await;
    }

    match (CertificateAuthority::from_security_dir(env, security_dir)?, &config.security.join_token) {
        (Some(authority), token) => {
            // This is no error, because a member may still have the token from before its authority
            // was replaced.
            if token.as_ref().is_some_and(|token| !authority.trusts_join_token(token)) {
                tracing::warn!(
                    "the join token is ignored, because this data directory has another CA. If the node has formed a \
                     cluster of its own by mistake, stop it, move its data directory away, and start it again with the token. \
                     Keep the moved directory, because it may have acknowledged records. Otherwise remove the token"
                );
            }
            Ok(authority)
        }
        (None, Some(token)) => CertificateAuthority::fetch(env, token, &config.cluster_join).await,
        (None, None) if config.cluster_join.is_empty() => CertificateAuthority::create(env),
        (None, None) => Err(SetupError(
            "a node needs a token to join a cluster with TLS; run 'walser cluster token' on a member, and pass \
             its output to --join, or give all nodes the same cluster.authority.location".to_owned(),
        )),
    }
}

/// Every host name and address by which clients may reach this node, which its certificate has to
/// list.
fn certificate_hosts(config: &BrokerConfig) -> Vec<String> {
    let listeners = config.advertised_listeners.iter().chain(&config.listeners);
    let listener_hosts = listeners
        .filter(|listener| !listener.is_wildcard())
        .map(|listener| listener.host.as_str());
    let extra_hosts = config.security.certificate_hosts.iter().map(String::as_str);
    let loopback = ["localhost", "127.0.0.1", "::1"];
    let mut hosts: Vec<_> = listener_hosts
        .chain(extra_hosts)
        .chain(loopback)
        .map(normalize_host)
        .collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// The keys of the CAs that any listener trusts for clients.
fn trusted_ca_keys(listeners: &[Arc<ListenerState>]) -> BTreeSet<String> {
    trusted_certificates(listeners)
        .map(|trusted| trusted.key_id)
        .collect()
}

fn trusted_certificates(listeners: &[Arc<ListenerState>]) -> impl Iterator<Item = Certificate> {
    let keyrings = listeners
        .iter()
        .filter_map(|listener| listener.keyring.as_ref());
    keyrings.flat_map(|keyring| keyring.tls_configs.load().material.trusted_certificates())
}
