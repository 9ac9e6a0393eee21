//! The keys about security in a client's file: those that Walser reads, and those that it may
//! ignore.
//!
//! Any other such key is an error. Ignoring it would give a connection that is weaker than the file
//! asks for, or a failed login without a cause. Keys about anything else are ignored.

/// The prefix of the keys for the schema registry. The keys for its credentials may omit it.
pub(super) const REGISTRY_PREFIX: &str = "schema.registry.";

/// librdkafka's keys, and the keys of Java that mean the same.
const ALIASES: [(&str, &str); 8] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("sasl.mechanisms", "sasl.mechanism"),
    (
        "sasl.oauthbearer.client.id",
        "sasl.oauthbearer.client.credentials.client.id",
    ),
    (
        "sasl.oauthbearer.client.secret",
        "sasl.oauthbearer.client.credentials.client.secret",
    ),
    ("ssl.ca.location", "ssl.truststore.location"),
    ("ssl.ca.pem", "ssl.truststore.certificates"),
    ("ssl.certificate.pem", "ssl.keystore.certificate.chain"),
    ("ssl.key.pem", "ssl.keystore.key"),
];

/// The prefixes of the security settings for the broker.
const BROKER_SECURITY_PREFIXES: [&str; 6] = [
    "ssl.",
    "sasl.",
    "security.",
    "https.",
    "enable.ssl.",
    "enable.sasl.",
];
const REGISTRY_AUTH_PREFIXES: [&str; 2] = ["basic.auth.", "bearer.auth."];

const USED_TLS_KEYS: [&str; 13] = [
    "ssl.certificate.location",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
];

const USED_BROKER_KEYS: [&str; 14] = [
    "https.ca.location",
    "https.ca.pem",
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.mechanism",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.extensions",
    "sasl.oauthbearer.header.urlencode",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.password",
    "sasl.username",
    "security.protocol",
];

const USED_REGISTRY_KEYS: [&str; 4] = [
    "basic.auth.credentials.source",
    "basic.auth.user.info",
    "bearer.auth.credentials.source",
    "bearer.auth.token",
];

/// Prefixes of keys that have no effect here: formats that Walser detects by itself, Java's
/// providers, timings, and the settings of servers or of mechanisms that the file does not choose.
const IGNORED_PREFIXES: [&str; 28] = [
    "enable.sasl.oauthbearer.unsecure.jwt",
    "sasl.enabled.mechanisms",
    "sasl.kerberos.",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.",
    "sasl.oauthbearer.jwks.",
    "sasl.oauthbearer.jwt.validator.class",
    "sasl.oauthbearer.method",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "security.inter.broker.protocol",
    "security.providers",
    "ssl.ca.certificate.stores",
    "ssl.client.auth",
    "ssl.keymanager.algorithm",
    "ssl.keystore.type",
    "ssl.principal.mapping.rules",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
    "ssl.truststore.type",
];

/// Keys for which Walser supports only one value, each with that value.
const FIXED_VALUES: [(&str, &str); 3] = [
    ("enable.ssl.certificate.verification", "true"),
    ("sasl.oauthbearer.grant.type", "client_credentials"),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        "org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever",
    ),
];

/// The suffixes of the Java classes that get a token as Walser does: Kafka's, and Strimzi's.
const LOGIN_HANDLERS: [&str; 2] = [
    ".OAuthBearerLoginCallbackHandler",
    ".JaasClientOauthLoginCallbackHandler",
];

/// The server that a key configures.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    Broker,
    Registry,
}

/// Normalizes a key to the name under which a [`ClientFile`] stores it. A key for the registry
/// always begins with [`REGISTRY_PREFIX`].
pub(super) fn java_name(key: &str) -> String {
    let (server, bare_key) = split_server(key);
    let name = ALIASES
        .iter()
        .find(|(alias, _)| *alias == bare_key)
        .map_or(bare_key, |(_, name)| name);
    match server {
        Server::Broker => name.to_owned(),
        Server::Registry => format!("{REGISTRY_PREFIX}{name}"),
    }
}

/// Whether these keys come from a librdkafka properties file: one is specific to librdkafka, and
/// none needs Java's escapes.
pub(super) fn is_librdkafka_file<'a>(mut keys: impl Iterator<Item = &'a String> + Clone) -> bool {
    const LIBRDKAFKA_KEYS: [&str; 4] = [
        "sasl.username",
        "sasl.password",
        "ssl.certificate.location",
        "ssl.key.location",
    ];
    let is_librdkafka_key = |key: &String| {
        LIBRDKAFKA_KEYS.contains(&key.as_str()) || ALIASES.iter().any(|(alias, _)| alias == key)
    };
    // A line of librdkafka cannot hold PEM text, so a file with such a key relies on Java's `\n`.
    let needs_escapes =
        |key: &String| key == "sasl.jaas.config" || key.rsplit('.').next() == Some("pem");
    keys.clone().any(is_librdkafka_key) && !keys.any(needs_escapes)
}

/// Returns the server that `key` configures, and the key without the schema registry prefix.
fn split_server(key: &str) -> (Server, &str) {
    match key.strip_prefix(REGISTRY_PREFIX) {
        Some(bare_key) => (Server::Registry, bare_key),
        None if has_any_prefix(key, &REGISTRY_AUTH_PREFIXES) => (Server::Registry, key),
        None => (Server::Broker, key),
    }
}

fn has_any_prefix(key: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether Walser uses the value of a key.
pub(super) fn is_used(key: &str) -> bool {
    let (server, bare_key) = split_server(key);
    USED_TLS_KEYS.contains(&bare_key)
        || match server {
            Server::Broker => {
                USED_BROKER_KEYS.contains(&bare_key)
                    || ["bootstrap.servers", "client.id", "isolation.level"].contains(&bare_key)
            }
            Server::Registry => USED_REGISTRY_KEYS.contains(&bare_key) || bare_key == "url",
        }
}

/// Whether a security setting has no effect on a client.
pub(super) fn is_ignored(key: &str) -> bool {
    has_any_prefix(split_server(key).1, &IGNORED_PREFIXES)
}

/// The values that a key may have.
pub(super) enum AllowedValues<'a> {
    Anything,
    Only(&'static str),
    /// The key is an unknown security setting. Holds its name as users write it.
    Nothing(&'a str),
}

/// The values that `key` may have in a connection to `server`. Keys for the other server may have
/// any value.
pub(super) fn allowed_values(key: &str, server: Server) -> AllowedValues<'_> {
    let (key_server, bare_key) = split_server(key);
    if key_server != server || is_used(key) || has_any_prefix(bare_key, &IGNORED_PREFIXES) {
        return AllowedValues::Anything;
    }

    match FIXED_VALUES
        .iter()
        .find(|(fixed_key, _)| *fixed_key == bare_key)
    {
        Some((_, supported)) => AllowedValues::Only(supported),
        None if has_any_prefix(bare_key, &REGISTRY_AUTH_PREFIXES) => {
            AllowedValues::Nothing(bare_key)
        }
        None if has_any_prefix(bare_key, &BROKER_SECURITY_PREFIXES) => AllowedValues::Nothing(key),
        None => AllowedValues::Anything,
    }
}

/// Whether a Java class gets its token as Walser does.
pub(super) fn is_supported_login_handler(class: &str) -> bool {
    LOGIN_HANDLERS.iter().any(|suffix| class.ends_with(suffix))
}
