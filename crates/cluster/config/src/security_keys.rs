//! The broker settings for TLS, logins, permissions and quotas.
//!
//! Rows accept any text: a file of Kafka may have values that matter only on a listener that uses them.
//! [`super::security`] checks them there.

use super::key::ConfigKey;
use super::key::Valid::{Any, Range};
use super::key::ValueType::{self, Boolean, Int, List, Long, Password, String as Text};

const fn unset(name: &'static str, value_type: ValueType, doc: &'static str) -> ConfigKey {
    ConfigKey::broker(name, value_type, None, Any, doc)
}

const fn preset(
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

const ONLY_KAFKAS: &str =
    "Walser runs no Java classes. It accepts only those that come with Kafka.";

/// The rows that name a Java class which checks something.
pub(crate) const CLASS_KEYS: [&str; 3] =
    ["authorizer.class.name", "principal.builder.class", "sasl.server.callback.handler.class"];

#[rustfmt::skip]
pub(crate) const SECURITY_KEYS: &[ConfigKey] = &[
    unset("admin.password", Password,
        "Each start gives the first super user this password. Without it, the first start makes one up and prints it.")
        .not_in_kafka("Kafka takes first users when its storage is formatted"),
    preset("allow.everyone.if.no.acl.found", Boolean, "false",
        "Whether everybody may use a resource that no ACL covers."),
    preset("audit.log.enable", Boolean, "true",
        "Whether a broker with a login writes logins, refusals and changes to security/audit.log in its data directory.")
        .not_in_kafka("Kafka logs refusals through Log4j"),
    unset("authorizer.class.name", Text,
        "One of Kafka's own authorizers turns ACLs on even if no listener has a login.")
        .differs("Kafka checks no ACLs without it"),
    unset("cluster.authority.location", Text,
        "A PEM file with the key and the certificate of the cluster's own authority, or a directory with tls.key and tls.crt. Nodes with the same authority join without a token. Further certificates in it are trusted too. A changed file takes effect without a restart.")
        .not_in_kafka("Kafka issues no certificates"),
    unset("cluster.join.token", Password,
        "What 'walser cluster token' prints on a member. With it, a broker gets the cluster's certificate authority.")
        .not_in_kafka("Kafka issues no certificates"),
    unset("cluster.node.hosts", List,
        "With certificates of your own: the host names and addresses that only the certificates of nodes have. *.kafka.example covers one label. Once it is set, no other certificate counts as a node's.")
        .not_in_kafka("Kafka's brokers log in like clients"),
    preset("connection.failed.authentication.delay.ms", Int, "100",
        "How long the answer to a failed login waits. It doubles with each failure of an address, up to 5 seconds.")
        .differs("Kafka's delay does not grow"),
    preset("connections.max.reauth.ms", Long, "0",
        "After this time a SASL client has to log in again. With 0, only the expiry of a token demands that."),
    preset("delegation.token.expiry.time.ms", Long, "86400000",
        "How long a delegation token lasts unless it is renewed."),
    preset("delegation.token.max.lifetime.ms", Long, "604800000",
        "How long a delegation token lasts at most."),
    unset("delegation.token.secret.key", Password,
        "Turns delegation tokens on. All brokers need the same value, and a new one ends all tokens."),
    preset("http.allow.weaker.login", Boolean, "false",
        "Lets HTTP clients in without the client certificate that Kafka clients need, and with a password where those need a token.")
        .not_in_kafka("Kafka serves no HTTP"),
    preset("max.connection.creation.rate", Int, "2147483647",
        "The most new connections of clients in a second."),
    preset("amqp.allow.weaker.login", Boolean, "false",
        "Lets AMQP and STOMP clients in without the client certificate that Kafka clients need, and with a password where those need a token.")
        .not_in_kafka("Kafka serves no AMQP or STOMP clients"),
    preset("mqtt.allow.weaker.login", Boolean, "false",
        "Lets MQTT clients in without the client certificate that Kafka clients need, and with a password where those need a token.")
        .not_in_kafka("Kafka serves no MQTT clients"),
    preset("nats.allow.weaker.login", Boolean, "false",
        "Lets NATS clients in without the client certificate that Kafka clients need, and with a password where those need a token.")
        .not_in_kafka("Kafka serves no NATS clients"),
    unset("principal.builder.class", Text, ONLY_KAFKAS).low(),
    preset("rocketmq.allow.weaker.login", Boolean, "false",
        "Lets RocketMQ clients in without the client certificate that Kafka clients need, and with a key where those need a token.")
        .not_in_kafka("Kafka serves no RocketMQ clients"),
    unset("sasl.enabled.mechanisms", List,
        "The ways to log in. By default: SCRAM-SHA-512, SCRAM-SHA-256, PLAIN with TLS, and OAUTHBEARER if it has keys.")
        .differs("Kafka's default is GSSAPI, which Walser does not have"),
    unset("sasl.jaas.config", Password,
        "Its options user_NAME=\"PASSWORD\" are users for PLAIN, in addition to the users of the cluster."),
    preset("sasl.oauthbearer.allow.unverified.audience", Boolean, "false",
        "If true, the broker starts without an expected audience, and accepts tokens for other services.").low(),
    preset("sasl.oauthbearer.allow.unverified.issuer", Boolean, "false",
        "If true, the broker starts without an expected issuer, and accepts tokens of every tenant that shares the keys.").low(),
    preset("sasl.oauthbearer.clock.skew.seconds", Int, "30",
        "How far the clock of a token's issuer may differ.").low(),
    unset("sasl.oauthbearer.expected.audience", List,
        "A token has to name one of these audiences. OAUTHBEARER needs the setting."),
    unset("sasl.oauthbearer.expected.issuer", Text, "The issuer that a token has to name. OAUTHBEARER needs the setting."),
    preset("sasl.oauthbearer.jwks.endpoint.refresh.ms", Long, "3600000",
        "How often the issuer's keys are read again. A token with an unknown key also causes that.").low(),
    unset("sasl.oauthbearer.jwks.endpoint.url", Text,
        "Where the issuer's public keys are: file:PATH or an https URL. A redirect has to keep the scheme."),
    preset("sasl.oauthbearer.sub.claim.name", Text, "sub", "The claim that names the user.").low(),
    unset("sasl.server.callback.handler.class", Text, ONLY_KAFKAS).low(),
    unset("security.inter.broker.protocol", Text,
        "Other brokers connect to the listener with this name, unless inter.broker.listener.name is set.").low(),
    unset("ssl.certificate.hosts", List,
        "Host names and addresses for the certificate that the broker issues itself, beside those of its listeners. Name a load balancer here.")
        .not_in_kafka("Kafka issues no certificates"),
    unset("ssl.cipher.suites", List, "The cipher suites to offer. By default all that have forward secrecy and AEAD.").low(),
    preset("ssl.client.auth", Text, "none",
        "Whether clients of an SSL listener show a certificate: required, requested or none."),
    preset("ssl.enabled.protocols", List, "TLSv1.2,TLSv1.3", "The versions of TLS. Older ones are left out.").low(),
    preset("ssl.endpoint.identification.algorithm", Text, "https",
        "If it is empty, a broker does not compare the host of another one with its certificate.").low(),
    unset("ssl.key.password", Password, "The password of an encrypted private key in PEM."),
    unset("ssl.keystore.certificate.chain", Password, "The broker's certificates in PEM, for ssl.keystore.key."),
    unset("ssl.keystore.key", Password, "The broker's private key in PEM, instead of a file."),
    unset("ssl.keystore.location", Text,
        "A PEM or PKCS#12 file with the broker's key and certificates, or a directory with tls.key and tls.crt. Without a key, the broker issues its own.")
        .differs("Walser reads the file again when it changes, and does not read JKS"),
    unset("ssl.keystore.password", Password, "The password of a keystore in PKCS#12."),
    unset("ssl.keystore.type", Text, "Any value will do: the content of the file tells its format.").low(),
    unset("ssl.principal.mapping.rules", Text,
        "Rules that turn a certificate's subject into a user. By default the user is the whole subject, or its CN if the cluster issued it."),
    unset("ssl.truststore.certificates", Password, "The trusted authorities in PEM, instead of a file."),
    unset("ssl.truststore.location", Text,
        "A PEM or PKCS#12 file with the authorities that sign the certificates of clients and other brokers."),
    unset("ssl.truststore.password", Password, "The password of a truststore in PKCS#12."),
    unset("ssl.truststore.type", Text, "Any value will do: the content of the file tells its format.").low(),
    preset("super.users", Text, "User:admin", "The principals that may do everything, with semicolons between them.")
        .differs("Kafka has none by default"),
];
