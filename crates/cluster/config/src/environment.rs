//! Settings in environment variables: Walser's own names, and those of Kafka's container images.
//!
//! `WALSER_LOG_RETENTION_MS` is `log.retention.ms`. So are `KAFKA_LOG_RETENTION_MS`, the form of
//! the images apache/kafka and confluentinc/cp-kafka, and `KAFKA_CFG_LOG_RETENTION_MS`, that of
//! bitnami/kafka. Of several, Walser's own name wins, then Bitnami's.
//!
//! Not everything that begins this way is a setting: Kubernetes describes each service to its pods
//! in variables that begin with the service's name, and Kafka's scripts and images have variables
//! of their own.

/// Environment variables that start like a setting and are something else.
pub const RESERVED_VARIABLES: &[&str] = &[
    "WALSER_BACKUP_PASSWORD",
    "WALSER_BOOTSTRAP_SERVER",
    "WALSER_CA",
    "WALSER_CERT",
    "WALSER_COMMAND_CONFIG",
    "WALSER_CONFIG",
    "WALSER_FROM_PASSWORD",
    "WALSER_FROM_TOKEN",
    "WALSER_LOG",
    "WALSER_OUTBOX_URL",
    "WALSER_PASSWORD",
    "WALSER_REGISTRY",
    "WALSER_REGISTRY_CA",
    "WALSER_REGISTRY_CERT",
    "WALSER_REGISTRY_PASSWORD",
    "WALSER_REGISTRY_TOKEN",
    "WALSER_REGISTRY_USER",
    "WALSER_USER",
];

/// Variables of Kafka's scripts, of the container images and of programs that use Kafka.
const OTHER_KAFKA_VARIABLES: &[&str] = &[
    "KAFKA_CLASSPATH",
    "KAFKA_DEBUG",
    "KAFKA_ENABLE_KRAFT",
    "KAFKA_HOME",
    "KAFKA_HOST",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_PORT",
    "KAFKA_MODE",
    "KAFKA_PORT",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
];

/// Variables that give the id of a new cluster, in the images for KRaft.
const CLUSTER_ID_VARIABLES: &[&str] = &["CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];

/// The naming convention of an environment variable. Later variants override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NamingConvention {
    /// `KAFKA_...`.
    Kafka,
    /// `KAFKA_CFG_...`.
    Bitnami,
    /// `WALSER_...`.
    Walser,
}

/// Translates an environment variable into its naming convention and the name of its setting.
/// `None` if the variable is not a setting.
pub(crate) fn setting_of_variable(
    variable: &str,
    value: &str,
) -> Option<(NamingConvention, String)> {
    if CLUSTER_ID_VARIABLES.contains(&variable) {
        return (!value.is_empty()).then(|| (NamingConvention::Kafka, "cluster.id".to_owned()));
    }

    let (convention, name) = if let Some(name) = variable.strip_prefix("WALSER_") {
        (NamingConvention::Walser, name)
    } else if let Some(name) = variable.strip_prefix("KAFKA_CFG_") {
        (NamingConvention::Bitnami, name)
    } else {
        (NamingConvention::Kafka, variable.strip_prefix("KAFKA_")?)
    };
    if RESERVED_VARIABLES.contains(&variable) || is_kubernetes_service_variable(name, value) {
        return None;
    }

    let is_for_scripts = name.ends_with("_OPTS") || name == "OPTS" || name.starts_with("LOG4J_");
    if convention == NamingConvention::Kafka
        && (is_for_scripts || OTHER_KAFKA_VARIABLES.contains(&variable))
    {
        return None;
    }
    Some((convention, to_setting_name(name)))
}

/// Converts a variable's name, without its prefix, to a setting's name. As in Kafka's container
/// images, `_` becomes a dot, `__` an underscore and `___` a dash.
fn to_setting_name(name: &str) -> String {
    name.to_lowercase()
        .replace("___", "-")
        .replace("__", "\0")
        .replace('_', ".")
        .replace('\0', "_")
}

/// Whether this is a variable that Kubernetes sets for a service. `name` is the variable's name
/// without its prefix. The check looks at the end of the name, because a service `walser-console`
/// gets `WALSER_CONSOLE_SERVICE_HOST`.
fn is_kubernetes_service_variable(name: &str, value: &str) -> bool {
    let ends_with_words = |ending: &str| {
        name.strip_suffix(ending)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('_'))
    };
    let is_address = value.split_once("://").is_some_and(|(scheme, _)| {
        ["tcp", "udp", "sctp"]
            .iter()
            .any(|protocol| scheme.eq_ignore_ascii_case(protocol))
    });

    // PORT_9092_TCP, with _ADDR, _PORT or _PROTO behind it.
    let names_port = name.rsplit_once("PORT_").is_some_and(|(before, port)| {
        let mut words = port.split('_');
        (before.is_empty() || before.ends_with('_'))
            && words.next().is_some_and(|port| port.parse::<u16>().is_ok())
            && words
                .next()
                .is_some_and(|word| ["TCP", "UDP", "SCTP"].contains(&word))
    });

    ends_with_words("SERVICE_HOST")
        || ends_with_words("SERVICE_PORT")
        || name.starts_with("SERVICE_PORT_")
        || name.contains("_SERVICE_PORT_")
        || (ends_with_words("PORT") && is_address)
        || names_port
}
