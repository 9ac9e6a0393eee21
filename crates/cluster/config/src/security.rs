//! Typed settings for TLS, logins and permissions, and the checks of their combination.

use std::collections::BTreeMap;
use std::time::Duration;

use access::Secret;
use access::scram::Mechanism;
use metadata::Security;

use super::broker::Reader;
use super::demands::Demands;
use super::error::{At, ConfigError};
use super::listener::Listener;
use super::settings::Settings;
use super::source::Source;
use super::tls::{TlsSettings, jaas_options};
use super::value;

/// How a broker is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityConfig {
    /// One for each listener, in the same order.
    pub listeners: Vec<ListenerSecurity>,
    /// `allow.insecure.listeners`.
    pub allows_insecure: bool,
    /// Whether permissions are checked.
    pub is_enforced: bool,
    /// `super.users`.
    pub super_users: Vec<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub allows_without_acl: bool,
    /// `admin.password`.
    pub admin_password: Option<Secret>,
    /// `cluster.join.token`.
    pub join_token: Option<Secret>,
    /// `delegation.token.secret.key`.
    pub token_key: Option<Secret>,
    /// `delegation.token.expiry.time.ms`.
    pub token_lifetime_ms: i64,
    /// `delegation.token.max.lifetime.ms`.
    pub token_lifetime_ms_max: i64,
    /// `connection.failed.authentication.delay.ms`.
    pub failed_login_delay: Duration,
    /// `max.connection.creation.rate`, if it is a limit.
    pub connections_per_second: Option<i32>,
    /// `audit.log.enable`.
    pub audits: bool,
    /// `cluster.node.hosts`.
    pub node_hosts: Vec<String>,
    /// What the other front ends demand.
    pub demands: Demands,
}

/// How one listener is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSecurity {
    /// The listener's name.
    pub name: String,
    /// Its protocol.
    pub protocol: Security,
    /// Its keys, and whom it trusts.
    pub tls: TlsSettings,
    /// `ssl.client.auth`.
    pub client_auth: ClientAuth,
    /// `ssl.principal.mapping.rules`.
    pub mapping_rules: Option<String>,
    /// The ways to log in; empty without SASL.
    pub mechanisms: Vec<Mechanism>,
    /// The users and passwords in `sasl.jaas.config`.
    pub plain_users: BTreeMap<String, Secret>,
    /// How tokens are checked, if OAUTHBEARER is on.
    pub oauth: Option<OauthSettings>,
    /// `connections.max.reauth.ms`, if it is a limit.
    pub session_ms_max: Option<i64>,
}

/// Whether clients show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// They do not.
    None,
    /// They may.
    Requested,
    /// They have to.
    Required,
}

/// The `sasl.oauthbearer.` settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OauthSettings {
    /// `jwks.endpoint.url`.
    pub keys_url: String,
    /// `jwks.endpoint.refresh.ms`.
    pub refresh: Duration,
    /// `expected.issuer`; `None` if any will do.
    pub issuer: Option<String>,
    /// `expected.audience`; empty if any will do.
    pub audiences: Vec<String>,
    /// `sub.claim.name`.
    pub user_claim: String,
    /// `clock.skew.seconds`.
    pub skew_seconds: i64,
}

impl SecurityConfig {
    pub(crate) fn read(
        settings: &Settings,
        listeners: Vec<ListenerSecurity>,
        addresses: &[Listener],
        errors: &mut Vec<ConfigError>,
    ) -> SecurityConfig {
        let read = Reader { settings };
        let text = |name| read.text(name).filter(|value| !value.is_empty());
        let named = text("super.users").unwrap_or_default();
        let super_users: Vec<String> = named
            .split(';')
            .map(str::trim)
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect();
        let is_enforced = text("authorizer.class.name").is_some()
            || listeners.iter().any(ListenerSecurity::has_login);
        if is_enforced
            && super_users.iter().any(|it| !it.starts_with("User:") || it.contains(",User:"))
        {
            errors.push(conflict(
                settings,
                "super.users",
                format!("super.users={named} is not a list of principals"),
                "write User:NAME;User:OTHER",
            ));
        }
        SecurityConfig {
            allows_insecure: read.boolean("allow.insecure.listeners"),
            is_enforced,
            super_users,
            allows_without_acl: read.boolean("allow.everyone.if.no.acl.found"),
            admin_password: text("admin.password").map(Secret::new),
            join_token: text("cluster.join.token").map(Secret::new),
            token_key: text("delegation.token.secret.key").map(Secret::new),
            token_lifetime_ms: read.parsed("delegation.token.expiry.time.ms"),
            token_lifetime_ms_max: read.parsed("delegation.token.max.lifetime.ms"),
            failed_login_delay: Duration::from_millis(
                read.ms("connection.failed.authentication.delay.ms"),
            ),
            connections_per_second: Some(read.parsed("max.connection.creation.rate"))
                .filter(|rate| (1..i32::MAX).contains(rate)),
            audits: read.boolean("audit.log.enable"),
            node_hosts: value::items(&text("cluster.node.hosts").unwrap_or_default())
                .map(str::to_owned)
                .collect(),
            demands: Demands::read(read, &listeners, addresses),
            listeners,
        }
    }

    /// The first super user whose name is not the subject of a certificate.
    #[must_use]
    pub fn admin(&self) -> Option<&str> {
        let mut names = self.super_users.iter().filter_map(|it| it.strip_prefix("User:"));
        names.find(|name| !name.contains('=') && *name != "ANONYMOUS")
    }
}

impl ListenerSecurity {
    /// Whether clients prove who they are.
    #[must_use]
    pub fn has_login(&self) -> bool {
        self.protocol.has_sasl() || self.client_auth != ClientAuth::None
    }

    /// Whether the cluster's own authority issues this listener's certificate.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.protocol.has_tls() && self.tls.keys.is_none()
    }

    pub(crate) fn read(
        all: &Settings,
        listener: &Listener,
        protocol: Security,
        errors: &mut Vec<ConfigError>,
    ) -> ListenerSecurity {
        let settings = &all.of_listener(&listener.name);
        let read = Reader { settings };
        let text = |name: &str| read.text(name).filter(|value| !value.is_empty());
        let tls = TlsSettings::read(|name| read.text(name));
        // As in Kafka, a SASL listener asks for certificates only by a setting of its own.
        let is_own = settings.explicit(CLIENT_AUTH) != all.explicit(CLIENT_AUTH);
        let asked =
            text(CLIENT_AUTH).filter(|_| protocol.has_tls() && (is_own || !protocol.has_sasl()));
        let client_auth = match asked.map(|it| it.to_ascii_lowercase()).as_deref() {
            None | Some("none") => ClientAuth::None,
            Some("requested") => ClientAuth::Requested,
            Some("required") => ClientAuth::Required,
            Some(other) => {
                errors.push(conflict(
                    settings,
                    CLIENT_AUTH,
                    format!("{CLIENT_AUTH}={other} is unknown"),
                    "set required, requested or none",
                ));
                ClientAuth::Required
            }
        };
        if client_auth != ClientAuth::None && tls.keys.is_some() && tls.trust.is_none() {
            let problem =
                format!("{listener} asks for client certificates and trusts no authority");
            errors.push(conflict(settings, CLIENT_AUTH, problem, "set ssl.truststore.location"));
        }
        let mechanisms =
            if protocol.has_sasl() { mechanisms(settings, protocol, errors) } else { Vec::new() };
        let jaas = text("sasl.jaas.config").filter(|_| mechanisms.contains(&Mechanism::Plain));
        let options = jaas_options(&jaas.unwrap_or_default()).into_iter();
        let found = ListenerSecurity {
            name: listener.name.clone(),
            protocol,
            tls,
            client_auth,
            mapping_rules: text("ssl.principal.mapping.rules"),
            plain_users: options
                .filter_map(|(name, it)| Some((name.strip_prefix("user_")?.to_owned(), it)))
                .collect(),
            oauth: mechanisms
                .contains(&Mechanism::OauthBearer)
                .then(|| OauthSettings::read(read, errors)),
            mechanisms,
            session_ms_max: Some(read.parsed("connections.max.reauth.ms")).filter(|ms| *ms > 0),
        };
        let maps_foreign_names =
            protocol.has_tls() && found.tls.trust.is_some() && found.mapping_rules.is_some();
        if (found.oauth.is_some() || maps_foreign_names) && all.explicit("super.users").is_empty() {
            let problem = format!(
                "another system names the users of {listener}, and its 'admin' would be a super user"
            );
            errors.push(conflict(settings, "listeners", problem, "set super.users"));
        }
        found
    }
}

const CLIENT_AUTH: &str = "ssl.client.auth";
const MECHANISMS: &str = "sasl.enabled.mechanisms";
const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

impl OauthSettings {
    fn read(read: Reader<'_>, errors: &mut Vec<ConfigError>) -> OauthSettings {
        let audiences = read.text("sasl.oauthbearer.expected.audience").unwrap_or_default();
        let found = OauthSettings {
            keys_url: read.text(KEYS_URL).unwrap_or_default(),
            refresh: Duration::from_millis(read.ms("sasl.oauthbearer.jwks.endpoint.refresh.ms")),
            issuer: read.text("sasl.oauthbearer.expected.issuer").filter(|it| !it.is_empty()),
            audiences: value::items(&audiences).map(str::to_owned).collect(),
            user_claim: read.parsed("sasl.oauthbearer.sub.claim.name"),
            skew_seconds: read.parsed("sasl.oauthbearer.clock.skew.seconds"),
        };
        for (claim, is_expected) in
            [("issuer", found.issuer.is_some()), ("audience", !found.audiences.is_empty())]
        {
            let opt_out = format!("sasl.oauthbearer.allow.unverified.{claim}");
            if !is_expected && !read.boolean(&opt_out) {
                let problem = format!("OAUTHBEARER would accept tokens of any {claim}");
                let fix = format!("set sasl.oauthbearer.expected.{claim}, or {opt_out}=true");
                errors.push(conflict(read.settings, KEYS_URL, problem, &fix));
            }
        }
        found
    }
}

fn mechanisms(
    settings: &Settings,
    protocol: Security,
    errors: &mut Vec<ConfigError>,
) -> Vec<Mechanism> {
    let read = Reader { settings };
    let lack = |mechanism| match mechanism {
        None => Some((
            "is not a mechanism of Walser",
            "use SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER",
        )),
        Some(Mechanism::Plain) if !protocol.has_tls() => {
            Some(("would send passwords without encryption", "use SASL_SSL, or SCRAM"))
        }
        Some(Mechanism::OauthBearer) if read.text(KEYS_URL).is_none() => {
            Some(("needs keys to check tokens with", "set sasl.oauthbearer.jwks.endpoint.url"))
        }
        Some(_) => None,
    };
    let Some(named) = read.text(MECHANISMS).filter(|it| !it.is_empty()) else {
        return Mechanism::ALL.into_iter().filter(|it| lack(Some(*it)).is_none()).collect();
    };
    for name in value::items(&named) {
        if let Some((problem, fix)) = lack(Mechanism::named(name)) {
            errors.push(conflict(settings, MECHANISMS, format!("{name} {problem}"), fix));
        }
    }
    value::items(&named).filter_map(Mechanism::named).collect()
}

fn conflict(settings: &Settings, key: &str, problem: String, fix: &str) -> ConfigError {
    let source = settings.explicit(key).first().map_or(Source::Default, |it| it.source.clone());
    ConfigError::Conflict { problem, fix: fix.to_owned(), at: At::source(source) }
}
