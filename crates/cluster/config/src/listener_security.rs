//! Typed settings for the TLS and the logins of one listener.

use std::collections::BTreeMap;
use std::time::Duration;

use access::Secret;
use access::scram::Mechanism;
use metadata::Security;

use crate::error::{At, ConfigError};
use crate::list;
use crate::listener::Listener;
use crate::reader::Reader;
use crate::settings::Settings;
use crate::source::Source;
use crate::tls::{TlsSettings, jaas_options};

/// How one listener is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSecurity {
    /// The listener's name.
    pub name: String,
    /// Its protocol.
    pub protocol: Security,
    /// Its key store and trust store.
    pub tls: TlsSettings,
    /// `ssl.client.auth`.
    pub client_auth: ClientAuth,
    /// `ssl.principal.mapping.rules`.
    pub mapping_rules: Option<String>,
    /// The enabled SASL mechanisms; empty without SASL.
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

impl ListenerSecurity {
    /// Whether clients authenticate, with SASL or with a certificate.
    #[must_use]
    pub fn has_login(&self) -> bool {
        self.protocol.has_sasl() || self.client_auth != ClientAuth::None
    }

    /// Whether the cluster's own authority issues this listener's certificate.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.protocol.has_tls() && self.tls.keys.is_none()
    }

    /// Reads the TLS and SASL settings of `listener`, including its `listener.name.NAME.` overrides. Adds what is invalid or unsafe to
    /// `errors`.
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
        let may_ask = protocol.has_tls() && (is_own || !protocol.has_sasl());
        let asked = text(CLIENT_AUTH).filter(|_| may_ask);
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
            let problem = format!("{listener} asks for client certificates and trusts no CA");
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
    /// Reads the settings for OAUTHBEARER. Adds an error if the issuer or the audience would go unchecked without an explicit opt-out.
    fn read(read: Reader<'_>, errors: &mut Vec<ConfigError>) -> OauthSettings {
        let audiences = read.text("sasl.oauthbearer.expected.audience").unwrap_or_default();
        let found = OauthSettings {
            keys_url: read.text(KEYS_URL).unwrap_or_default(),
            refresh: Duration::from_millis(read.ms("sasl.oauthbearer.jwks.endpoint.refresh.ms")),
            issuer: read.text("sasl.oauthbearer.expected.issuer").filter(|it| !it.is_empty()),
            audiences: list::items(&audiences).map(str::to_owned).collect(),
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

/// The SASL mechanisms of a listener: those in `sasl.enabled.mechanisms`, or else all that can work there. Adds an error for each named
/// mechanism that is unknown, unsafe or not configured.
fn mechanisms(
    settings: &Settings,
    protocol: Security,
    errors: &mut Vec<ConfigError>,
) -> Vec<Mechanism> {
    let read = Reader { settings };
    let problem_with = |mechanism| match mechanism {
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
        return Mechanism::ALL.into_iter().filter(|it| problem_with(Some(*it)).is_none()).collect();
    };

    for name in list::items(&named) {
        if let Some((problem, fix)) = problem_with(Mechanism::named(name)) {
            errors.push(conflict(settings, MECHANISMS, format!("{name} {problem}"), fix));
        }
    }
    list::items(&named).filter_map(Mechanism::named).collect()
}

/// Builds a conflict error that points to where `key` was set.
pub(crate) fn conflict(settings: &Settings, key: &str, problem: String, fix: &str) -> ConfigError {
    let source = settings.explicit(key).first().map_or(Source::Default, |it| it.source.clone());
    ConfigError::Conflict { problem, fix: fix.to_owned(), at: At::source(source) }
}
