//! Kafka settings that are no settings of Walser, so that a file written for Kafka starts a broker.
//!
//! Three kinds: names that change nothing here ([`WITHOUT_EFFECT`]); names that promise something
//! Walser does not do, which are accepted only with a value that asks for nothing
//! ([`RESTRICTED_SETTINGS`]); and topic settings of other Kafka releases, which mirrored topics
//! bring along ([`TOPIC_NAMES_OF_OTHER_RELEASES`]). A name moves into a table of keys when it takes
//! effect.

/// Prefixes of settings that change nothing here: those of ZooKeeper and of Confluent's own
/// plug-ins.
const PREFIXES_WITHOUT_EFFECT: &[&str] = &["confluent.", "zookeeper."];

/// Words in the names of Confluent's settings that check or hide something.
const SECURITY_WORDS: &[&str] = &[
    "audit",
    "auth",
    "encrypt",
    "fips",
    "require",
    "security",
    "validation",
];

/// What Walser makes of a Kafka setting that it does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compatibility {
    /// The value changes nothing.
    WithoutEffect,
    /// The value asks for what Walser does anyway.
    Satisfied,
    /// The value asks for something that Walser does not do: what, and what to do about it.
    Unsupported(&'static str, &'static str),
}

/// Classifies a broker setting of Kafka that Walser does not have, by its name and value: harmless,
/// satisfied anyway, or a request for something unsupported. `None` if Kafka has no such setting
/// either.
pub(crate) fn classify_setting(name: &str, value: &str) -> Option<Compatibility> {
    let key = ListenerKey::parse(name).map_or(name, |listener_key| listener_key.key);
    if let Ok(index) = RESTRICTED_SETTINGS.binary_search_by(|setting| setting.name.cmp(key)) {
        let setting = RESTRICTED_SETTINGS.get(index)?;
        return Some(match (setting.is_supported)(value.trim()) {
            // Walser picks the replication factor of internal topics itself, so a lower one is
            // ignored.
            true if setting.asks_for == MORE_THAN_THREE_REPLICAS => Compatibility::WithoutEffect,
            true => Compatibility::Satisfied,
            false => Compatibility::Unsupported(setting.asks_for, setting.advice),
        });
    }

    // These configure a client of Confluent's, and check nothing.
    let is_client = key.contains(".reporter.") || key.contains(".exporter.");
    let is_security_check = !is_client && SECURITY_WORDS.iter().any(|word| key.contains(word));
    if key.starts_with("confluent.") && is_security_check && !is_false(value.trim()) {
        return Some(Compatibility::Unsupported(
            "a check of Confluent's, which Walser does not have",
            LEAVE_OUT,
        ));
    }

    let is_known = WITHOUT_EFFECT.binary_search(&key).is_ok()
        || PREFIXES_WITHOUT_EFFECT
            .iter()
            .any(|prefix| name.starts_with(prefix));
    is_known.then_some(Compatibility::WithoutEffect)
}

/// The parts of a setting's name that applies to one listener. For example,
/// `listener.name.internal.plain.sasl.jaas.config` is the key `sasl.jaas.config` for the listener
/// `internal` and the SASL mechanism `plain`.
pub(crate) struct ListenerKey<'a> {
    pub(crate) listener: &'a str,
    pub(crate) mechanism: Option<&'a str>,
    pub(crate) key: &'a str,
}

impl ListenerKey<'_> {
    /// Parses `listener.name.LISTENER.[MECHANISM.]KEY`. Only SASL keys and the re-authentication
    /// limit can have a mechanism.
    pub(crate) fn parse(name: &str) -> Option<ListenerKey<'_>> {
        let (listener, rest) = name.strip_prefix("listener.name.")?.split_once('.')?;
        let mechanism_and_key = rest
            .split_once('.')
            .filter(|(_, key)| key.starts_with("sasl.") || *key == "connections.max.reauth.ms");
        Some(match mechanism_and_key {
            Some((mechanism, key)) => ListenerKey {
                listener,
                mechanism: Some(mechanism),
                key,
            },
            None => ListenerKey {
                listener,
                mechanism: None,
                key: rest,
            },
        })
    }
}

/// A Kafka setting that Walser does not have, and accepts only with certain values.
pub(crate) struct RestrictedSetting {
    pub(crate) name: &'static str,
    /// Whether Walser does what the value asks for.
    is_supported: fn(&str) -> bool,
    /// What other values ask for.
    asks_for: &'static str,
    /// What to do about them.
    advice: &'static str,
}

const fn restricted(
    name: &'static str,
    is_supported: fn(&str) -> bool,
    asks_for: &'static str,
    advice: &'static str,
) -> RestrictedSetting {
    RestrictedSetting {
        name,
        is_supported,
        asks_for,
        advice,
    }
}

fn is_empty(value: &str) -> bool {
    value.is_empty()
}

fn is_false(value: &str) -> bool {
    value.is_empty() || value.eq_ignore_ascii_case("false")
}

fn is_never(_: &str) -> bool {
    false
}

/// Accepts any value. It is for settings where Walser always has the stricter behaviour.
fn is_any(_: &str) -> bool {
    true
}

fn is_at_least(value: &str, least: i64) -> bool {
    value.parse().is_ok_and(|value: i64| value >= least)
}

fn is_up_to_three(value: &str) -> bool {
    !is_at_least(value, 4)
}

/// Whether the value is empty or names a Java class that comes with Kafka. Walser behaves like
/// those classes. A custom class would decide differently, and nobody would notice.
pub(crate) fn is_builtin_class(value: &str) -> bool {
    value.is_empty()
        || value.starts_with("org.apache.kafka.")
        || value.starts_with("kafka.security.")
}

/// Whether the value names one of the defaults of Java's own TLS implementation.
fn is_java_tls_default(value: &str) -> bool {
    const USUAL: [&str; 13] = [
        "",
        "DRBG",
        "NativePRNG",
        "NativePRNGNonBlocking",
        "NewSunX509",
        "PKIX",
        "SHA1PRNG",
        "SunJSSE",
        "SunX509",
        "TLS",
        "TLSv1.2",
        "TLSv1.3",
        "X509",
    ];
    USUAL.iter().any(|usual| usual.eq_ignore_ascii_case(value))
}

fn has_both_roles(value: &str) -> bool {
    let has = |role: &str| crate::list::items(value).any(|item| item == role);
    value.is_empty() || (has("broker") && has("controller"))
}

fn is_one_node(value: &str) -> bool {
    crate::list::items(value).count() <= 1
}

pub(crate) const CUSTOM_CLASS: &str = "a class of your own, which Walser cannot run";
const OTHER_TLS: &str = "another implementation of TLS, which Walser does not have";
const MORE_THAN_THREE_REPLICAS: &str =
    "more than the three copies that Walser gives its own topics";
const REASSIGN: &str = "leave the setting out, and add copies with kafka-reassign-partitions.sh";
const OLD_QUOTA: &str = "a quota in the form that Kafka 3.0 removed";
const USE_QUOTAS: &str = "use 'walser quota set'";
const CLUSTER: &str = "controllers of their own, which Walser does not have";
pub(crate) const LEAVE_OUT: &str = "leave the setting out";
const USE_LISTENERS: &str = "set listeners=PLAINTEXT://HOST:PORT";
const USE_ADVERTISED: &str = "set advertised.listeners=PLAINTEXT://HOST:PORT";
const OLD_ADDRESS: &str = "an address in the form that Kafka 3.0 removed";

/// Settings that are accepted only with a value that asks for nothing, sorted.
#[rustfmt::skip]
pub(crate) static RESTRICTED_SETTINGS: &[RestrictedSetting] = &[
    restricted("advertised.host.name", is_never, OLD_ADDRESS, USE_ADVERTISED),
    restricted("advertised.port", is_never, OLD_ADDRESS, USE_ADVERTISED),
    restricted("alter.config.policy.class.name", is_empty, CUSTOM_CLASS, LEAVE_OUT),
    restricted("client.quota.callback.class", is_empty, CUSTOM_CLASS, LEAVE_OUT),
    restricted("config.providers", is_empty, "values from elsewhere, which Walser does not fetch", "write the values themselves"),
    restricted("controller.quorum.voters", is_one_node, CLUSTER, "leave the setting out; start the first broker alone, and the others with cluster.join"),
    restricted("cordoned.log.dirs", is_empty, "log directories that get no new partitions, which Walser does not have yet", LEAVE_OUT),
    restricted("create.topic.policy.class.name", is_empty, CUSTOM_CLASS, LEAVE_OUT),
    restricted("delegation.token.master.key", is_empty, "delegation tokens by a name that Kafka 4.0 removed", "set delegation.token.secret.key"),
    restricted("host.name", is_never, OLD_ADDRESS, USE_LISTENERS),
    restricted("log.message.timestamp.difference.max.ms", |value| is_at_least(value, i64::MAX), "a limit in the form that Kafka 4.0 removed", "set log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms"),
    restricted("max.connections.per.ip.overrides", is_empty, "a limit for single addresses, which Walser does not have yet", "set max.connections.per.ip for all"),
    restricted("max.request.partition.size.limit", |value| is_at_least(value, 2000), "pages of fewer than Walser's 2000 partitions", LEAVE_OUT),
    restricted("offsets.topic.replication.factor", is_up_to_three, MORE_THAN_THREE_REPLICAS, REASSIGN),
    restricted("port", is_never, OLD_ADDRESS, USE_LISTENERS),
    restricted("process.roles", has_both_roles, CLUSTER, "set process.roles=broker,controller, or leave the setting out"),
    restricted("quota.consumer.default", is_never, OLD_QUOTA, USE_QUOTAS),
    restricted("quota.producer.default", is_never, OLD_QUOTA, USE_QUOTAS),
    restricted("remote.log.storage.system.enable", is_false, "Kafka's plug-ins for tiered storage", "leave the setting out, and set remote.storage.url"),
    restricted("sasl.oauthbearer.jwt.validator.class", is_builtin_class, CUSTOM_CLASS, LEAVE_OUT),
    restricted("sasl.server.max.receive.size", |value| is_at_least(value, 64 << 10), "authentication requests below Walser's limit of 64 KiB", LEAVE_OUT),
    restricted("security.providers", is_empty, CUSTOM_CLASS, LEAVE_OUT),
    restricted("share.coordinator.state.topic.replication.factor", is_up_to_three, MORE_THAN_THREE_REPLICAS, REASSIGN),
    restricted("ssl.allow.dn.changes", is_any, "", ""),
    restricted("ssl.allow.san.changes", is_any, "", ""),
    restricted("ssl.engine.factory.class", is_builtin_class, CUSTOM_CLASS, LEAVE_OUT),
    restricted("ssl.keymanager.algorithm", is_java_tls_default, OTHER_TLS, LEAVE_OUT),
    restricted("ssl.protocol", is_java_tls_default, OTHER_TLS, "set ssl.enabled.protocols"),
    restricted("ssl.provider", is_java_tls_default, OTHER_TLS, LEAVE_OUT),
    restricted("ssl.secure.random.implementation", is_java_tls_default, OTHER_TLS, LEAVE_OUT),
    restricted("ssl.trustmanager.algorithm", is_java_tls_default, OTHER_TLS, LEAVE_OUT),
    restricted("tls.client.auth", |value| ["", "none"].contains(&value), "client certificates by a name of Bitnami's image", "set ssl.client.auth"),
    restricted("transaction.partition.verification.enable", is_any, "", ""),
    restricted("transaction.state.log.replication.factor", is_up_to_three, MORE_THAN_THREE_REPLICAS, REASSIGN),
    restricted("zookeeper.set.acl", is_false, "ACLs in ZooKeeper, which Walser does not use", LEAVE_OUT),
];

/// Topic settings that Kafka 4.4 does not have and an older release does, sorted. They are
/// accepted and not kept.
pub(crate) static TOPIC_NAMES_OF_OTHER_RELEASES: &[&str] = &[
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
];

/// Settings of Kafka that change nothing here, sorted. A setting that protects anything belongs in
/// [`RESTRICTED_SETTINGS`].
#[rustfmt::skip]
pub(crate) static WITHOUT_EFFECT: &[&str] = &[
    "add.partitions.to.txn.retry.backoff.max.ms",
    "add.partitions.to.txn.retry.backoff.ms",
    "alter.log.dirs.replication.quota.window.num",
    "alter.log.dirs.replication.quota.window.size.seconds",
    "auto.include.jmx.reporter",
    "auto.leader.rebalance.enable",
    "background.threads",
    "broker.heartbeat.interval.ms",
    "broker.id.generation.enable",
    "broker.session.timeout.ms",
    "compression.lz4.level",
    "control.plane.listener.name",
    "controlled.shutdown.enable",
    "controlled.shutdown.max.retries",
    "controlled.shutdown.retry.backoff.ms",
    "controller.quorum.append.linger.ms",
    "controller.quorum.auto.join.enable",
    "controller.quorum.election.backoff.max.ms",
    "controller.quorum.election.timeout.ms",
    "controller.quorum.fetch.max.bytes",
    "controller.quorum.fetch.snapshot.max.bytes",
    "controller.quorum.fetch.timeout.ms",
    "controller.quorum.request.timeout.ms",
    "controller.quorum.retry.backoff.ms",
    "controller.quota.window.num",
    "controller.quota.window.size.seconds",
    "controller.socket.timeout.ms",
    "delegation.token.expiry.check.interval.ms",
    "delete.records.purgatory.purge.interval.requests",
    "early.start.listeners",
    "fetch.purgatory.purge.interval.requests",
    "follower.fetch.last.tiered.offset.enable",
    "group.coordinator.append.linger.ms",
    "group.coordinator.background.threads",
    "group.coordinator.cached.buffer.max.bytes",
    "group.coordinator.rebalance.protocols",
    "group.coordinator.threads",
    "group.share.assignors",
    "group.streams.assignors",
    "group.streams.max.warmup.replicas",
    "group.streams.num.warmup.replicas",
    "group.streams.rack.aware.assignment.tags",
    "initial.broker.registration.timeout.ms",
    "inter.broker.protocol.version",
    "kafka.metrics.polling.interval.secs",
    "kafka.metrics.reporters",
    "leader.imbalance.check.interval.seconds",
    "log.cleaner.io.buffer.size",
    "log.dir.failure.timeout.ms",
    "log.flush.start.offset.checkpoint.interval.ms",
    "log.message.downconversion.enable",
    "log.message.format.version",
    "log.preallocate",
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
    "log.roll.jitter.hours",
    "log.roll.jitter.ms",
    "metadata.log.max.record.bytes.between.snapshots",
    "metadata.log.max.snapshot.interval.ms",
    "metadata.log.segment.bytes",
    "metadata.log.segment.ms",
    "metadata.max.idle.interval.ms",
    "metadata.max.retention.bytes",
    "metadata.max.retention.ms",
    "metric.reporters",
    "metrics.num.samples",
    "metrics.recording.level",
    "metrics.sample.window.ms",
    "num.recovery.threads.per.data.dir",
    "num.replica.alter.log.dirs.threads",
    "num.replica.fetchers",
    "offsets.load.buffer.size",
    "offsets.topic.compression.codec",
    "password.encoder.cipher.algorithm",
    "password.encoder.iterations",
    "password.encoder.key.length",
    "password.encoder.keyfactory.algorithm",
    "password.encoder.old.secret",
    "password.encoder.secret",
    "producer.id.expiration.check.interval.ms",
    "producer.purgatory.purge.interval.requests",
    "queued.max.requests",
    "quota.window.num",
    "quota.window.size.seconds",
    "remote.fetch.max.wait.ms",
    "remote.list.offsets.request.timeout.ms",
    "remote.log.index.file.cache.total.size.bytes",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.copy.quota.window.num",
    "remote.log.manager.copy.quota.window.size.seconds",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.fetch.max.bytes.per.second",
    "remote.log.manager.fetch.quota.window.num",
    "remote.log.manager.fetch.quota.window.size.seconds",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.manager.thread.pool.size",
    "remote.log.metadata.custom.metadata.max.bytes",
    "remote.log.metadata.manager.class.name",
    "remote.log.metadata.manager.class.path",
    "remote.log.metadata.manager.impl.prefix",
    "remote.log.metadata.manager.listener.name",
    "remote.log.reader.max.pending.tasks",
    "remote.log.reader.threads",
    "remote.log.storage.manager.class.name",
    "remote.log.storage.manager.class.path",
    "remote.log.storage.manager.impl.prefix",
    "replica.fetch.backoff.ms",
    "replica.fetch.max.bytes",
    "replica.fetch.min.bytes",
    "replica.fetch.response.max.bytes",
    "replica.fetch.wait.max.ms",
    "replica.high.watermark.checkpoint.interval.ms",
    "replica.socket.receive.buffer.bytes",
    "replica.socket.timeout.ms",
    "replication.quota.window.num",
    "replication.quota.window.size.seconds",
    "request.timeout.ms",
    "reserved.broker.max.id",
    "sasl.client.callback.handler.class",
    "sasl.kerberos.kinit.cmd",
    "sasl.kerberos.min.time.before.relogin",
    "sasl.kerberos.principal.to.local.rules",
    "sasl.kerberos.service.name",
    "sasl.kerberos.ticket.renew.jitter",
    "sasl.kerberos.ticket.renew.window.factor",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.login.refresh.buffer.seconds",
    "sasl.login.refresh.min.period.seconds",
    "sasl.login.refresh.window.factor",
    "sasl.login.refresh.window.jitter",
    "sasl.login.retry.backoff.max.ms",
    "sasl.login.retry.backoff.ms",
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.oauthbearer.assertion.algorithm",
    "sasl.oauthbearer.assertion.claim.aud",
    "sasl.oauthbearer.assertion.claim.exp.seconds",
    "sasl.oauthbearer.assertion.claim.iss",
    "sasl.oauthbearer.assertion.claim.jti.include",
    "sasl.oauthbearer.assertion.claim.nbf.seconds",
    "sasl.oauthbearer.assertion.claim.sub",
    "sasl.oauthbearer.assertion.file",
    "sasl.oauthbearer.assertion.private.key.file",
    "sasl.oauthbearer.assertion.private.key.passphrase",
    "sasl.oauthbearer.assertion.template.file",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.token.endpoint.url",
    "share.coordinator.append.linger.ms",
    "share.coordinator.cached.buffer.max.bytes",
    "share.coordinator.load.buffer.size",
    "share.coordinator.snapshot.update.records.per.snapshot",
    "share.coordinator.state.topic.compression.codec",
    "share.coordinator.threads",
    "share.fetch.purgatory.purge.interval.requests",
    "socket.connection.setup.timeout.max.ms",
    "socket.connection.setup.timeout.ms",
    "socket.listen.backlog.size",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
    "telemetry.max.bytes",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms",
    "transaction.remove.expired.transaction.cleanup.interval.ms",
    "transaction.state.log.load.buffer.size",
    "transaction.two.phase.commit.enable",
    "unstable.api.versions.enable",
    "unstable.feature.versions.enable",
];
