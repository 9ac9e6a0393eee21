//! The guard of one node: its state, and how it starts.
//!
//! [`Guard::open`] writes nothing, so that a failed start changes nothing. [`Guard::settle`] writes the folder
//! once the data directory is this node's. Until [`Guard::set_policy`], there are no users and no rules.

pub(crate) mod admission;
pub(crate) mod certificates;
mod failures;
pub(crate) mod front_ends;
mod holding_table;
mod holdings;
mod last_pass;
mod letters;
pub(crate) mod login;
pub(crate) mod logout;
mod members;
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
pub(crate) mod strangers;
mod token_authorities;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use access::{Administrators, Entity, Policy, QuotaKind, Secret};
use activity::drops::DropDetails;
use arc_swap::{ArcSwap, ArcSwapOption};
use config::{BrokerConfig, ListenerSecurity, SecurityConfig};
use env::Env;
use parking_lot::Mutex;

use self::failures::Failures;
use self::holding_table::Holdings;
use self::last_pass::LastPass;
use self::members::{Members, normal};
use self::revocations::Revocations;
use self::strangers::{Stranger, Strangers};
use crate::audit::{Audit, Event, ValueChange, changes_field};
use crate::authority::Authority;
use crate::caller::{Caller, Proof};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::folder::{self, Folder, Readers};
use crate::keyring::{Keyring, NodeDialer};
use crate::meter::Meters;
use crate::oauth::Issuer;
use crate::revoked::RevokedKeys;

/// Decides who may connect to this node, and what each caller may do.
#[derive(Debug)]
pub struct Guard {
    env: Env,
    config: SecurityConfig,
    gates: Vec<Arc<Gate>>,
    folder: Folder,
    /// `None` unless the node issues the certificate of a listener itself.
    authority: ArcSwapOption<Authority>,
    revoked_keys: Arc<RevokedKeys>,
    /// The keys of the CAs that the listeners trust.
    trusted_authorities: ArcSwap<BTreeSet<String>>,
    last_certificate_pass: Mutex<LastPass>,
    /// What the node's certificate has to name.
    hosts: Vec<String>,
    members: Members,
    /// Whether other machines can reach an MQTT listener.
    has_public_mqtt: bool,
    /// For front ends that speak TLS on a node without a certificate.
    throwaway: OnceLock<Result<Arc<rustls::ServerConfig>, SetupError>>,
    policy: ArcSwap<Policy>,
    /// The newest metadata, which tells whose topics belong to queues.
    image: ArcSwap<metadata::Image>,
    revocations: Revocations,
    holdings: Holdings,
    has_quotas: AtomicBool,
    meters: Mutex<Meters<(Entity, QuotaKind)>>,
    failures: Mutex<Failures>,
    strangers: Strangers,
    /// Password checks of MQTT, AMQP, STOMP and NATS clients take at most half of the cores.
    device_logins: tokio::sync::Semaphore,
    /// Credentials for users that do not exist are derived from this.
    decoy_key: ArcSwap<Secret>,
    audit: Option<Arc<Audit>>,
}

/// The protection of one listener.
#[derive(Debug)]
struct Gate {
    settings: ListenerSecurity,
    is_for_nodes: bool,
    advertised_host: Option<String>,
    keyring: Option<Arc<Keyring>>,
    issuer: Option<Issuer>,
}

impl Guard {
    /// Reads keys and certificates. A node that needs the cluster's authority and has none fetches or creates it.
    #[env::boxed]
    pub async fn open(env: &Env, broker: &BrokerConfig) -> Result<Arc<Guard>, SetupError> {
        let config = broker.security.clone();
        let folder = Folder::of(&broker.metadata_log_dir);
        let revoked_keys = Arc::new(RevokedKeys::load(env, &folder));
        let mut authority = None;
        if config.listeners.iter().any(ListenerSecurity::is_managed) {
            authority = Some(find_authority(env, broker, &folder).await?);
        }

        let mut gates = Vec::new();
        for settings in config.listeners.iter().cloned() {
            let keyring = settings.protocol.has_tls().then(|| {
                Keyring::open(env, &settings, authority.as_ref(), &folder, revoked_keys.clone())
            });
            let issuer = match &settings.oauth {
                Some(oauth) => Some(Issuer::open(env, oauth, config.allows_insecure).await?),
                None => None,
            };
            let is_for_nodes = settings.name == broker.node_listener;
            let mut addresses = broker.advertised_listeners.iter().chain(&broker.listeners);
            let advertised = addresses.find(|listener| listener.name == settings.name);
            gates.push(Arc::new(Gate {
                advertised_host: advertised.map(|listener| normal(&listener.host)),
                settings,
                is_for_nodes,
                keyring: keyring.transpose()?.map(Arc::new),
                issuer,
            }));
        }

        let decoy_key = match &authority {
            Some(authority) => decoy_key(authority),
            None if config.is_enforced => Secret::new(env.random.id()),
            None => Secret::default(),
        };
        Ok(Arc::new(Guard {
            audit: (config.is_enforced && config.audits)
                .then(|| Audit::new(env.clone(), folder.audit_log())),
            env: env.clone(),
            hosts: hosts(broker),
            members: Members::new(broker),
            has_public_mqtt: broker.public_addresses().iter().any(|it| it.starts_with("mqtt ")),
            throwaway: OnceLock::new(),
            policy: ArcSwap::default(),
            image: ArcSwap::default(),
            revocations: Revocations::default(),
            holdings: Holdings::default(),
            has_quotas: AtomicBool::new(false),
            meters: Mutex::default(),
            failures: Mutex::default(),
            strangers: Strangers::default(),
            device_logins: tokio::sync::Semaphore::new(
                std::thread::available_parallelism().map_or(1, |it| it.get().div_ceil(2)),
            ),
            decoy_key: ArcSwap::from_pointee(decoy_key),
            trusted_authorities: ArcSwap::from_pointee(trusted_keys(&gates)),
            config,
            gates,
            folder,
            authority: ArcSwapOption::from_pointee(authority),
            revoked_keys,
            last_certificate_pass: Mutex::default(),
        }))
    }

    /// Fails if this node would serve a secured cluster without logins, unless the operator has asked for that.
    ///
    /// Releases before 1.0.0 left no mark in the policy. Their folders have an audit log, or a certificate beside users.
    pub fn check_logins_kept(&self, policy: &Policy) -> Result<(), SetupError> {
        if self.drops_logins(policy) && !self.config.may_drop_logins {
            let reason = "this cluster is secured, but this start has no authentication, so every client could read and change \
                          everything; start it with its usual settings or with --secure, or add --insecure to open it";
            return Err(SetupError(reason.to_owned()));
        }
        Ok(())
    }

    /// Whether this node has no logins although its cluster was secured.
    #[must_use]
    pub fn drops_logins(&self, policy: &Policy) -> bool {
        let disk = &self.env.disk;
        let had_certificate = || !policy.users().is_empty() && disk.exists(&self.folder.node());
        let had_checks = || self.is_open() && disk.exists(&self.folder.audit_log());

        // The options that `walser mqtt import` prints must not open what Mosquitto had closed.
        let opens_mosquitto = || {
            let mut imported =
                policy.users().values().filter_map(|hashes| hashes.get(&access::Hash::Imported));
            self.has_public_mqtt && imported.any(|credential| credential.to_rabbitmq().is_none())
        };
        !self.config.has_login()
            && (policy.is_secured() || opens_mosquitto() || had_checks() || had_certificate())
    }

    /// Writes the node's folder. `address` is where other nodes reach this one.
    pub fn settle(&self, address: &str) -> Result<(), SetupError> {
        let authority = self.authority.load_full();
        if self.audit.is_some() || authority.is_some() {
            self.folder.create(&self.env)?;
        }
        if let Some(audit) = &self.audit {
            audit.settle();
        }
        let Some(authority) = authority else { return Ok(()) };

        self.end_removal()?;
        self.store_authority(&authority)?;
        self.folder.remove(&self.env, &self.folder.removal_note())?;
        self.follow_authority()?;
        self.update_folder()?;
        folder::update(&self.env, &self.folder.address(), address.as_bytes(), Readers::Everybody)?;

        let authority = self.authority.load_full();
        for gate in &self.gates {
            if let Some(keyring) = &gate.keyring {
                keyring.reload(&self.env, authority.as_deref(), self.audience(gate))?;
            }
        }
        self.review_token_authorities();
        Ok(())
    }

    /// Writes the rest of the audit log.
    pub fn close(&self) {
        self.audit.iter().for_each(|audit| audit.flush());
    }

    /// A copy of the machine's `Env` whose outgoing connections show this node's certificate, if nodes use TLS.
    #[must_use]
    pub fn env_of_node(&self) -> Env {
        let gate = self.gates.iter().find(|gate| gate.is_for_nodes);
        match gate.and_then(|gate| gate.keyring.clone()) {
            Some(keyring) if keyring.current.load().for_nodes.is_some() => {
                crate::tls::dialing_with(&self.env, NodeDialer(keyring))
            }
            _ => self.env.clone(),
        }
    }

    /// Whether everybody may do everything, because no listener has a login.
    #[inline]
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.config.is_enforced
    }

    /// The users, ACLs, quotas and tokens in force.
    #[must_use]
    pub fn policy(&self) -> Arc<Policy> {
        self.policy.load_full()
    }

    /// Puts a policy in force, also for open connections.
    pub fn set_policy(&self, policy: &Arc<Policy>) {
        if policy.ends_logins_of(&self.policy.swap(policy.clone())) {
            self.revocations.raise();
            self.release_revoked();
        }
        if !Arc::ptr_eq(policy.revoked_keys(), &self.revoked_keys.0.load()) {
            self.revoked_keys.0.store(policy.revoked_keys().clone());
        }
        self.has_quotas.store(!policy.quotas().is_empty(), Ordering::Release);
    }

    /// The settings that decide who can manage users. `None` if everybody may do everything.
    #[must_use]
    pub fn administrators(&self) -> Option<Administrators> {
        if self.is_open() {
            return None;
        }

        let listeners = &self.config.listeners;
        let names = self.config.super_users.iter().filter_map(|user| user.strip_prefix("User:"));
        let in_jaas = listeners.iter().flat_map(|listener| listener.plain_users.keys().cloned());
        let admits_anonymous = listeners.iter().any(|listener| !listener.has_login());
        Some(Administrators {
            super_users: names.map(str::to_owned).collect(),
            listed_users: in_jaas.chain(admits_anonymous.then(|| "ANONYMOUS".to_owned())).collect(),
            trusts_issuers: listeners.iter().any(|listener| {
                listener.oauth.is_some() || (listener.has_login() && !listener.protocol.has_sasl())
            }),
            allows_without_acl: self.config.allows_without_acl,
        })
    }

    /// A caller that has not logged in.
    #[must_use]
    pub fn anonymous(&self, address: IpAddr) -> Caller {
        Caller::new("ANONYMOUS", address, Proof::None)
    }

    /// This node as a caller, with all rights.
    #[must_use]
    pub fn own_node(&self) -> Caller {
        Caller::new("this-node", std::net::Ipv4Addr::LOCALHOST.into(), Proof::Node)
    }

    /// Counts a new connection until its login. `None` if its address has too many of those, and it has to be closed.
    #[must_use]
    pub fn count_stranger(&self, address: IpAddr) -> Option<Stranger> {
        self.strangers.count(address, self.is_open())
    }

    /// Writes a change to the audit log.
    pub fn changed(&self, caller: &Caller, what: &str, subject: &str, result: &str) {
        self.record(Event::Change, caller, [what, subject, result]);
    }

    /// Like [`Guard::changed`], with the old and new values. `texts` has the operation, its subject and its result.
    pub fn changed_values(&self, caller: &Caller, texts: [&str; 3], changes: &[ValueChange]) {
        if let Some(audit) = &self.audit {
            let field = (!changes.is_empty()).then(|| ("changes", changes_field(changes)));
            audit.record(Event::Change, caller, texts, field);
        }
    }

    fn record(&self, event: Event, caller: &Caller, texts: [&str; 3]) {
        if let (Event::LoginFailed, [how, _, reason]) = (event, texts) {
            let detail = format!("{} with {how}: {reason}", caller.principal());
            activity::drops::note("", "login_failed", 1, DropDetails::detail(&detail));
        }
        if let Some(audit) = &self.audit {
            audit.record(event, caller, texts, None);
        }
    }

    /// Writes a login with a certificate to the audit log. The line has the key's id, which a revocation needs.
    fn record_certificate(&self, caller: &Caller, listener: &str, shown: &Certificate) {
        if let Some(audit) = &self.audit {
            audit.record(
                Event::Login,
                caller,
                ["TLS", listener, "accepted"],
                Some(("key", shown.key_id.as_str().into())),
            );
        }
    }

    fn gate(&self, listener: &str) -> Option<&Arc<Gate>> {
        self.gates.iter().find(|gate| gate.settings.name == listener)
    }

    fn keyrings(&self) -> impl Iterator<Item = &Keyring> {
        self.gates.iter().filter_map(|gate| gate.keyring.as_deref())
    }
}

/// All nodes derive the same key, so that they show the same salt for a user that does not exist.
fn decoy_key(authority: &Authority) -> Secret {
    authority.seal(b"decoy")
}

/// Reads the cluster's authority from the setting or from the folder. A new node fetches it with its token, and the first one creates it.
async fn find_authority(
    env: &Env,
    config: &BrokerConfig,
    folder: &Folder,
) -> Result<Authority, SetupError> {
    if let Some(path) = &config.security.authority_location {
        return Authority::in_file(env, path.clone());
    }

    // A key from before the setting may still be in the folder, and may be one that has leaked.
    if let Some(path) = Authority::external_location(env, folder) {
        return Err(SetupError(format!(
            "this node has read its CA from {}; set cluster.authority.location again, or copy that CA to {} and \
             delete {}",
            path.display(),
            folder.authority().display(),
            folder.authority_location().display(),
        )));
    }

    if env.disk.exists(&folder.removal_note()) {
        let Some(token) = &config.security.join_token else {
            return Err(SetupError(
                "this node was removed from its cluster, and has deleted its keys; to join again, \
                 run 'walser cluster token' on a member, and pass its output to --join"
                    .to_owned(),
            ));
        };
        return Authority::fetch(env, token, &config.cluster_join).await;
    }

    match (Authority::in_folder(env, folder)?, &config.security.join_token) {
        (Some(authority), token) => {
            // This is no error, because a member may still have the token from before its authority was replaced.
            if token.as_ref().is_some_and(|token| !authority.knows_issuer_of(token)) {
                tracing::warn!(
                    "the join token is ignored, because this data directory has another CA. If the node has formed a \
                     cluster of its own by mistake, stop it, move its data directory away, and start it again with the token. \
                     Keep the moved directory, because it may have acknowledged records. Otherwise remove the token"
                );
            }
            Ok(authority)
        }
        (None, Some(token)) => Authority::fetch(env, token, &config.cluster_join).await,
        (None, None) if config.cluster_join.is_empty() => Authority::create(env),
        (None, None) => Err(SetupError(
            "a node needs a token to join a cluster with TLS; run 'walser cluster token' on a member, and pass \
             its output to --join, or give all nodes the same cluster.authority.location".to_owned(),
        )),
    }
}

/// Every name by which clients may reach this node.
fn hosts(config: &BrokerConfig) -> Vec<String> {
    let listeners = config.advertised_listeners.iter().chain(&config.listeners);
    let named = listeners.filter(|it| !it.is_every_address()).map(|it| it.host.as_str());
    let further = config.security.certificate_hosts.iter().map(String::as_str);
    let loopback = ["localhost", "127.0.0.1", "::1"];
    let mut hosts: Vec<_> = named.chain(further).chain(loopback).map(normal).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// The keys of the CAs that any listener trusts for clients.
fn trusted_keys(gates: &[Arc<Gate>]) -> BTreeSet<String> {
    trusted_certificates(gates).map(|trusted| trusted.key_id).collect()
}

fn trusted_certificates(gates: &[Arc<Gate>]) -> impl Iterator<Item = Certificate> {
    let keyrings = gates.iter().filter_map(|gate| gate.keyring.as_ref());
    keyrings.flat_map(|keyring| keyring.current.load().material.trusted_certificates())
}
