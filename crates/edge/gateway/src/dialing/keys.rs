//! The keys about security in a client's file: those that Walser reads, and those that it may ignore.
//!
//! Any other such key is an error. Ignoring it would give a connection that is weaker than the file asks for, or a failed login
//! without a cause. Keys about anything else are ignored.

/// The prefix of the keys for the schema registry. The keys for its credentials may omit it.
pub(super) const REGISTRY: &str = "schema.registry.";

/// librdkafka's keys, and the keys of Java that mean the same.
const ALIASES: [(&str, &str); 8] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"),
    ("sasl.oauthbearer.client.secret", "sasl.oauthbearer.client.credentials.client.secret"),
    ("ssl.ca.location", "ssl.truststore.location"),
    ("ssl.ca.pem", "ssl.truststore.certificates"),
    ("ssl.certificate.pem", "ssl.keystore.certificate.chain"),
    ("ssl.key.pem", "ssl.keystore.key"),
];

/// The prefixes of the security settings for the broker.
const OF_BROKER: [&str; 6] =
    ["ssl.", "sasl.", "security.", "https.", "enable.ssl.", "enable.sasl."];
const OF_REGISTRY_LOGIN: [&str; 2] = ["basic.auth.", "bearer.auth."];

const READ_FOR_TLS: [&str; 13] = [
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

const READ_FOR_BROKER: [&str; 14] = [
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

const READ_FOR_REGISTRY: [&str; 4] = [
    "basic.auth.credentials.source",
    "basic.auth.user.info",
    "bearer.auth.credentials.source",
    "bearer.auth.token",
];

/// The beginnings of keys that change nothing here: formats that Walser recognizes by itself, Java's providers, timings, and
/// the settings of servers or of mechanisms that the file does not choose.
const IGNORED: [&str; 28] = [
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
const FIXED: [(&str, &str); 3] = [
    ("enable.ssl.certificate.verification", "true"),
    ("sasl.oauthbearer.grant.type", "client_credentials"),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        "org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever",
    ),
];

/// The suffixes of the Java classes that get a token as Walser does: Kafka's, and Strimzi's.
const LOGIN_HANDLERS: [&str; 2] =
    [".OAuthBearerLoginCallbackHandler", ".JaasClientOauthLoginCallbackHandler"];

/// The server that a key configures.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    Broker,
    Registry,
}

/// Normalizes a key to the name under which a [`ClientFile`] stores it. A key for the registry always begins with [`REGISTRY`].
pub(super) fn java_name(key: &str) -> String {
    let (server, rest) = split(key);
    let name = ALIASES.iter().find(|(alias, _)| *alias == rest).map_or(rest, |(_, name)| name);
    match server {
        Server::Broker => name.to_owned(),
        Server::Registry => format!("{REGISTRY}{name}"),
    }
}

/// Whether a file with these keys is one of librdkafka: it has a key that Java's client lacks, and none of Java's for logins.
pub(super) fn is_of_librdkafka<'a>(mut keys: impl Iterator<Item = &'a String> + Clone) -> bool {
    const OWN: [&str; 4] =
        ["sasl.username", "sasl.password", "ssl.certificate.location", "ssl.key.location"];
    let is_own =
        |key: &String| OWN.contains(&key.as_str()) || ALIASES.iter().any(|(alias, _)| alias == key);
    // A line of librdkafka cannot hold PEM text, so a file with such a key relies on Java's `\n`.
    let needs_escapes =
        |key: &String| key == "sasl.jaas.config" || key.rsplit('.').next() == Some("pem");
    keys.clone().any(is_own) && !keys.any(needs_escapes)
}

fn split(key: &str) -> (Server, &str) {
    match key.strip_prefix(REGISTRY) {
        Some(rest) => (Server::Registry, rest),
        None if begins(key, &OF_REGISTRY_LOGIN) => (Server::Registry, key),
        None => (Server::Broker, key),
    }
}

fn begins(key: &str, beginnings: &[&str]) -> bool {
    beginnings.iter().any(|beginning| key.starts_with(beginning))
}

/// Whether Walser uses the value of a key.
pub(super) fn is_read(key: &str) -> bool {
    let (server, rest) = split(key);
    READ_FOR_TLS.contains(&rest)
        || match server {
            Server::Broker => {
                READ_FOR_BROKER.contains(&rest)
                    || ["bootstrap.servers", "client.id", "isolation.level"].contains(&rest)
            }
            Server::Registry => READ_FOR_REGISTRY.contains(&rest) || rest == "url",
        }
}

/// Whether a key about security changes nothing for a client.
pub(super) fn is_ignored(key: &str) -> bool {
    begins(split(key).1, &IGNORED)
}

/// The values that a key may have.
pub(super) enum AllowedValues<'a> {
    Anything,
    Only(&'static str),
    /// The key is an unknown security setting. Holds its name as users write it.
    Nothing(&'a str),
}

/// The values that `key` may have in a connection to `server`. Keys for the other server may have any value.
pub(super) fn allowed(key: &str, server: Server) -> AllowedValues<'_> {
    let (of_key, rest) = split(key);
    if of_key != server || is_read(key) || begins(rest, &IGNORED) {
        return AllowedValues::Anything;
    }

    match FIXED.iter().find(|(fixed, _)| *fixed == rest) {
        Some((_, only)) => AllowedValues::Only(only),
        None if begins(rest, &OF_REGISTRY_LOGIN) => AllowedValues::Nothing(rest),
        None if begins(rest, &OF_BROKER) => AllowedValues::Nothing(key),
        None => AllowedValues::Anything,
    }
}

/// Whether a Java class gets its token as Walser does.
pub(super) fn is_known_handler(class: &str) -> bool {
    LOGIN_HANDLERS.iter().any(|end| class.ends_with(end))
}
