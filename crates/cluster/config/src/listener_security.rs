//! Typed settings for the TLS and the logins of one listener.

use std::collections::BTreeMap;
use std::time::Duration;

use access::Secret;
use access::scram::Mechanism;
use metadata::SecurityProtocol;

use crate::error::{ConfigError, ErrorLocation};
use crate::list;
use crate::listener::Listener;
use crate::reader::SettingsReader;
use crate::settings::Settings;
use crate::source::Source;
use crate::tls::{TlsSettings, jaas_options};

/// How one listener is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSecurity {
    /// The listener's name.
    pub name: String,
    /// Its protocol.
    pub protocol: SecurityProtocol,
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
    pub reauth_ms_max: Option<i64>,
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
    pub fn has_authentication(&self) -> bool {
        self.protocol.has_sasl() || self.client_auth != ClientAuth::None
    }

    /// Whether the cluster's own authority issues this listener's certificate.
    #[must_use]
    pub fn uses_cluster_ca(&self) -> bool {
        self.protocol.has_tls() && self.tls.keystore.is_none()
    }

    /// Reads the TLS and SASL settings of `listener`, including its `listener.name.NAME.`
    /// overrides. Adds what is invalid or unsafe to `errors`.
    pub(crate) fn read(
        broker_settings: &Settings,
        listener: &Listener,
        protocol: SecurityProtocol,
        errors: &mut Vec<ConfigError>,
    ) -> ListenerSecurity {
        let settings = &broker_settings.for_listener(&listener.name);
        let reader = SettingsReader { settings };
        let text = |name: &str| reader.text(name).filter(|value| !value.is_empty());
        let tls = TlsSettings::read(|name| reader.text(name));

        // As in Kafka, a SASL listener asks for certificates only by a `listener.name.` override.
        let has_override = settings.explicit(CLIENT_AUTH) != broker_settings.explicit(CLIENT_AUTH);
        let may_ask_for_certificate = protocol.has_tls() && (has_override || !protocol.has_sasl());
        let client_auth_value = text(CLIENT_AUTH).filter(|_| may_ask_for_certificate);
        let client_auth = match client_auth_value
            .map(|value| value.to_ascii_lowercase())
            .as_deref()
        {
            None | Some("none") => ClientAuth::None,
            Some("requested") => ClientAuth::Requested,
            Some("required") => ClientAuth::Required,
            Some(other) => {
                errors.push(conflict_error(
                    settings,
                    CLIENT_AUTH,
                    format!("{CLIENT_AUTH}={other} is unknown"),
                    "set required, requested or none",
                ));
                // The error stops the start. Until then, assume the strictest value.
                ClientAuth::Required
            }
        };

        // A listener without a keystore uses the cluster's CA, which it also trusts.
        if client_auth != ClientAuth::None && tls.keystore.is_some() && tls.truststore.is_none() {
            let problem = format!("{listener} asks for client certificates and trusts no CA");
            errors.push(conflict_error(
                settings,
                CLIENT_AUTH,
                problem,
                "set ssl.truststore.location",
            ));
        }

        let mechanisms = if protocol.has_sasl() {
            read_mechanisms(settings, protocol, errors)
        } else {
            Vec::new()
        };
        let jaas = text("sasl.jaas.config").filter(|_| mechanisms.contains(&Mechanism::Plain));
        let options = jaas_options(&jaas.unwrap_or_default()).into_iter();
        let security = ListenerSecurity {
            name: listener.name.clone(),
            protocol,
            tls,
            client_auth,
            mapping_rules: text("ssl.principal.mapping.rules"),
            plain_users: options
                .filter_map(|(name, password)| {
                    Some((name.strip_prefix("user_")?.to_owned(), password))
                })
                .collect(),
            oauth: mechanisms
                .contains(&Mechanism::OauthBearer)
                .then(|| OauthSettings::read(reader, errors)),
            mechanisms,
            reauth_ms_max: Some(reader.parsed("connections.max.reauth.ms")).filter(|ms| *ms > 0),
        };

        // The default super user is `admin`, a name that an external issuer or CA could give to
        // anybody.
        let maps_foreign_names = protocol.has_tls()
            && security.tls.truststore.is_some()
            && security.mapping_rules.is_some();
        if (security.oauth.is_some() || maps_foreign_names)
            && broker_settings.explicit("super.users").is_empty()
        {
            let problem = format!(
                "another system names the users of {listener}, and its 'admin' would be a super user"
            );
            errors.push(conflict_error(
                settings,
                "listeners",
                problem,
                "set super.users",
            ));
        }
        security
    }
}

const CLIENT_AUTH: &str = "ssl.client.auth";

const MECHANISMS: &str = "sasl.enabled.mechanisms";

const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

impl OauthSettings {
    /// Reads the settings for OAUTHBEARER. Adds an error if the issuer or the audience would go
    /// unchecked without an explicit opt-out.
    fn read(reader: SettingsReader<'_>, errors: &mut Vec<ConfigError>) -> OauthSettings {
        let audiences = reader
            .text("sasl.oauthbearer.expected.audience")
            .unwrap_or_default();
        let oauth = OauthSettings {
            keys_url: reader.text(KEYS_URL).unwrap_or_default(),
            refresh: Duration::from_millis(reader.ms("sasl.oauthbearer.jwks.endpoint.refresh.ms")),
            issuer: reader
                .text("sasl.oauthbearer.expected.issuer")
                .filter(|issuer| !issuer.is_empty()),
            audiences: list::items(&audiences).map(str::to_owned).collect(),
            user_claim: reader.parsed("sasl.oauthbearer.sub.claim.name"),
            skew_seconds: reader.parsed("sasl.oauthbearer.clock.skew.seconds"),
        };

        for (claim, is_expected) in [
            ("issuer", oauth.issuer.is_some()),
            ("audience", !oauth.audiences.is_empty()),
        ] {
            let opt_out = format!("sasl.oauthbearer.allow.unverified.{claim}");
            if !is_expected && !reader.boolean(&opt_out) {
                let problem = format!("OAUTHBEARER would accept tokens of any {claim}");
                let fix = format!("set sasl.oauthbearer.expected.{claim}, or {opt_out}=true");
                errors.push(conflict_error(reader.settings, KEYS_URL, problem, &fix));
            }
        }
        oauth
    }
}

/// The SASL mechanisms of a listener: those in `sasl.enabled.mechanisms`, or else all that can work
/// there. Adds an error for each named mechanism that is unknown, unsafe or not configured.
fn read_mechanisms(
    settings: &Settings,
    protocol: SecurityProtocol,
    errors: &mut Vec<ConfigError>,
) -> Vec<Mechanism> {
    let reader = SettingsReader { settings };
    let problem_with = |mechanism| match mechanism {
        None => Some((
            "is not a mechanism of Walser",
            "use SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER",
        )),
        Some(Mechanism::Plain) if !protocol.has_tls() => Some((
            "would send passwords without encryption",
            "use SASL_SSL, or SCRAM",
        )),
        Some(Mechanism::OauthBearer) if reader.text(KEYS_URL).is_none() => Some((
            "needs keys to check tokens with",
            "set sasl.oauthbearer.jwks.endpoint.url",
        )),
        Some(_) => None,
    };
    let Some(enabled) = reader.text(MECHANISMS).filter(|value| !value.is_empty()) else {
        return Mechanism::ALL
            .into_iter()
            .filter(|mechanism| problem_with(Some(*mechanism)).is_none())
            .collect();
    };

    for name in list::items(&enabled) {
        if let Some((problem, fix)) = problem_with(Mechanism::from_name(name)) {
            errors.push(conflict_error(
                settings,
                MECHANISMS,
                format!("{name} {problem}"),
                fix,
            ));
        }
    }
    list::items(&enabled)
        .filter_map(Mechanism::from_name)
        .collect()
}

/// Builds a conflict error that points to where `key` was set.
pub(crate) fn conflict_error(
    settings: &Settings,
    key: &str,
    problem: String,
    fix: &str,
) -> ConfigError {
    let source = settings
        .explicit(key)
        .first()
        .map_or(Source::Default, |setting| setting.source.clone());
    ConfigError::Conflict {
        problem,
        fix: fix.to_owned(),
        at: ErrorLocation::from_source(source),
    }
}
