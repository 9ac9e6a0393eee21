//! The broker settings for TLS, logins, permissions and quotas.
//!
//! Rows accept any text: a file of Kafka may have values that matter only on a listener that uses
//! them. [`super::security`] checks them there.

use super::key::ConfigKey;
use super::key::ValidValues::{Any, Range};
use super::key::ValueType::{self, Boolean, Int, List, Long, Password, String as Text};

const fn without_default(
    name: &'static str,
    value_type: ValueType,
    doc: &'static str,
) -> ConfigKey {
    ConfigKey::broker(name, value_type, None, Any, doc)
}

/// Defines a broker setting with a default. A number must not be negative.
const fn with_default(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> ConfigKey {
    let valid = match value_type {
        Int => Range(0, i32::MAX as i64),
        Long => Range(0, i64::MAX),
        _ => Any,
    };
    ConfigKey::broker(name, value_type, Some(default), valid, doc)
}

const ONLY_KAFKAS: &str = "Walser runs no Java classes. This setting accepts only the names of classes that come with Kafka.";

/// The rows that name a Java class which checks something.
pub(crate) const CLASS_KEYS: [&str; 3] = [
    "authorizer.class.name",
    "principal.builder.class",
    "sasl.server.callback.handler.class",
];

#[rustfmt::skip]
pub(crate) const SECURITY_KEYS: &[ConfigKey] = &[
    without_default("admin.password", Password,
        "The password of the first user in super.users, applied when a node starts with a new value. A value that any node had before a command changed or deleted that user is not applied again. If it is not set, the first start generates a password and prints it.")
        .not_in_kafka("Kafka creates its first users when its storage is formatted"),
    with_default("allow.everyone.if.no.acl.found", Boolean, "false",
        "Whether everybody may use a resource that no ACL covers."),
    with_default("audit.log.enable", Boolean, "true",
        "Whether a broker with authentication keeps an audit log of authentications, refused requests and changes. The file is security/audit.log in the data directory.")
        .not_in_kafka("Kafka logs refusals through Log4j"),
    without_default("authorizer.class.name", Text,
        "Setting this to one of Kafka's own authorizer classes enables ACLs, even if no listener requires authentication.")
        .differs("Kafka checks no ACLs without it"),
    without_default("cluster.authority.location", Text,
        "A PEM file with the key and the certificate of the cluster's own certificate authority (CA), or a directory with tls.key and tls.crt. Nodes with the same CA join without a token. Additional certificates in the file are trusted too. A changed file takes effect without a restart.")
        .not_in_kafka("Kafka issues no certificates"),
    without_default("cluster.join.token", Password,
        "The join token that 'walser cluster token' prints on a cluster member. The joining node uses it to obtain the cluster's certificate authority (CA).")
        .not_in_kafka("Kafka issues no certificates"),
    without_default("cluster.node.hosts", List,
        "If you supply your own certificates: the host names and addresses that appear only in the certificates of nodes. A wildcard, as in *.kafka.example, covers one label. Once this is set, no other certificate is accepted as a node's certificate.")
        .not_in_kafka("Kafka's brokers authenticate like clients"),
    with_default("connection.failed.authentication.delay.ms", Int, "100",
        "How long the broker delays its response to a failed authentication. The delay doubles with each failure from the same address, up to 5 seconds.")
        .differs("Kafka's delay does not grow"),
    with_default("connections.max.reauth.ms", Long, "0",
        "The time after which a SASL client must re-authenticate. With 0, a client must re-authenticate only when its token expires."),
    with_default("delegation.token.expiry.time.ms", Long, "86400000",
        "How long a delegation token is valid unless it is renewed."),
    with_default("delegation.token.max.lifetime.ms", Long, "604800000",
        "The maximum validity of a delegation token, including renewals."),
    without_default("delegation.token.secret.key", Password,
        "The secret that enables delegation tokens. All nodes need the same value. Changing the value invalidates all tokens."),
    with_default("http.allow.weaker.login", Boolean, "false",
        "Allows weaker authentication for HTTP clients: no client certificate where Kafka clients need one, and a password where Kafka clients need a token.")
        .not_in_kafka("Kafka serves no HTTP"),
    with_default("max.connection.creation.rate", Int, "2147483647",
        "The maximum number of new client connections per second."),
    with_default("amqp.allow.weaker.login", Boolean, "false",
        "Allows weaker authentication for AMQP and STOMP clients: no client certificate where Kafka clients need one, and a password where Kafka clients need a token.")
        .not_in_kafka("Kafka serves no AMQP or STOMP clients"),
    with_default("mqtt.allow.weaker.login", Boolean, "false",
        "Allows weaker authentication for MQTT clients: no client certificate where Kafka clients need one, and a password where Kafka clients need a token.")
        .not_in_kafka("Kafka serves no MQTT clients"),
    with_default("nats.allow.weaker.login", Boolean, "false",
        "Allows weaker authentication for NATS clients: no client certificate where Kafka clients need one, and a password where Kafka clients need a token.")
        .not_in_kafka("Kafka serves no NATS clients"),
    without_default("principal.builder.class", Text, ONLY_KAFKAS).low(),
    with_default("rocketmq.allow.weaker.login", Boolean, "false",
        "Allows weaker authentication for RocketMQ clients: no client certificate where Kafka clients need one, and a secret key where Kafka clients need a token.")
        .not_in_kafka("Kafka serves no RocketMQ clients"),
    without_default("sasl.enabled.mechanisms", List,
        "The enabled SASL mechanisms. By default: SCRAM-SHA-512, SCRAM-SHA-256, PLAIN on listeners with TLS, and OAUTHBEARER if the issuer's keys are configured.")
        .differs("Kafka's default is GSSAPI, which Walser does not have"),
    without_default("sasl.jaas.config", Password,
        "Each option user_NAME=\"PASSWORD\" defines a user for SASL PLAIN, in addition to the users of the cluster."),
    with_default("sasl.oauthbearer.allow.unverified.audience", Boolean, "false",
        "If true, the broker starts without an expected audience, and accepts tokens for other services.").low(),
    with_default("sasl.oauthbearer.allow.unverified.issuer", Boolean, "false",
        "If true, the broker starts without an expected issuer, and accepts tokens of every tenant that shares the keys.").low(),
    with_default("sasl.oauthbearer.clock.skew.seconds", Int, "30",
        "The allowed clock skew between a token's issuer and the broker.").low(),
    without_default("sasl.oauthbearer.expected.audience", List,
        "The accepted audiences. A token must contain one of them. Required for OAUTHBEARER."),
    without_default("sasl.oauthbearer.expected.issuer", Text, "The issuer that a token must have. Required for OAUTHBEARER."),
    with_default("sasl.oauthbearer.jwks.endpoint.refresh.ms", Long, "3600000",
        "How often the issuer's keys are read again. A token with an unknown key also triggers a refresh.").low(),
    without_default("sasl.oauthbearer.jwks.endpoint.url", Text,
        "Where the issuer's public keys are: file:PATH or an https URL. A redirect has to keep the scheme."),
    with_default("sasl.oauthbearer.sub.claim.name", Text, "sub", "The token claim that contains the user name.").low(),
    without_default("sasl.server.callback.handler.class", Text, ONLY_KAFKAS).low(),
    without_default("security.inter.broker.protocol", Text,
        "Other brokers connect to the listener with this name, unless inter.broker.listener.name is set.").low(),
    without_default("ssl.certificate.hosts", List,
        "Additional host names and addresses for the certificate that the broker issues for itself. The hosts of its listeners are always included. Add the name of a load balancer to this list.")
        .not_in_kafka("Kafka issues no certificates"),
    without_default("ssl.cipher.suites", List, "The cipher suites to offer. By default all that have forward secrecy and AEAD.").low(),
    with_default("ssl.client.auth", Text, "none",
        "Whether clients of an SSL listener present a client certificate (mutual TLS): required, requested or none."),
    with_default("ssl.enabled.protocols", List, "TLSv1.2,TLSv1.3", "The enabled TLS versions. Versions older than TLSv1.2 are ignored.").low(),
    with_default("ssl.endpoint.identification.algorithm", Text, "https",
        "An empty value disables host name verification when a node checks the certificate of another node.").low(),
    without_default("ssl.key.password", Password, "The password of an encrypted private key in PEM."),
    without_default("ssl.keystore.certificate.chain", Password, "The broker's certificates in PEM, for ssl.keystore.key."),
    without_default("ssl.keystore.key", Password, "The broker's private key in PEM, instead of a file."),
    without_default("ssl.keystore.location", Text,
        "A PEM or PKCS#12 file with the broker's key and certificates, or a directory with tls.key and tls.crt. If no key is configured, the broker issues its own certificate.")
        .differs("Walser reads the file again when it changes, and does not read JKS"),
    without_default("ssl.keystore.password", Password, "The password of a keystore in PKCS#12."),
    without_default("ssl.keystore.type", Text, "Any value is accepted. The broker detects the format from the file's content.").low(),
    without_default("ssl.principal.mapping.rules", Text,
        "The mapping rules that turn a certificate's subject into a user name. By default, the user name is the whole subject, or the CN if the cluster issued the certificate."),
    without_default("ssl.truststore.certificates", Password, "The trusted CA certificates in PEM, instead of a file."),
    without_default("ssl.truststore.location", Text,
        "A PEM or PKCS#12 file with the certificate authorities (CAs) that sign the certificates of clients and other brokers."),
    without_default("ssl.truststore.password", Password, "The password of a truststore in PKCS#12."),
    without_default("ssl.truststore.type", Text, "Any value is accepted. The broker detects the format from the file's content.").low(),
    with_default("super.users", Text, "User:admin", "The principals that have every permission, separated by semicolons.")
        .differs("Kafka has none by default"),
];
