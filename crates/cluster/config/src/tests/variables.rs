//! Which environment variables are settings, and which only look like one.

use super::*;

fn read(variables: &[(&str, &str)]) -> Result<BrokerConfig, String> {
    let mut settings = Settings::new();
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let errors = settings.add_environment(variables.iter().map(owned));
    match errors.first() {
        None => {
            Ok(BrokerConfig::from_settings(settings).unwrap_or_else(|errors| panic!("{errors:?}")))
        }
        Some(error) => Err(error.to_string()),
    }
}

#[test]
fn the_variables_of_kafkas_images_are_settings() {
    let config = read(&[
        ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_NODE_ID", "2"),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        (
            "KAFKA_LISTENERS",
            "PLAINTEXT://:29092,CONTROLLER://:29093,PLAINTEXT_HOST://:9092",
        ),
        (
            "KAFKA_ADVERTISED_LISTENERS",
            "PLAINTEXT://broker:29092,PLAINTEXT_HOST://localhost:9092",
        ),
        (
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
            "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
        ),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "2@broker:29093"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "PLAINTEXT"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
        ("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
        (
            "KAFKA_METRIC_REPORTERS",
            "io.confluent.metrics.reporter.ConfluentMetricsReporter",
        ),
        ("KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE", "false"),
        ("KAFKA_LOG_DIRS", "/tmp/kraft-combined-logs"),
    ])
    .unwrap();
    assert_eq!((config.node_id, config.listeners.len()), (2, 2));
    assert_eq!(config.group_initial_rebalance_delay_ms, 0);
    assert_eq!(config.cluster_id.as_deref(), Some("4L6g3nShT-eMCtK--X86sw"));

    let config = read(&[
        ("ALLOW_PLAINTEXT_LISTENER", "yes"),
        ("KAFKA_ENABLE_KRAFT", "yes"),
        ("KAFKA_KRAFT_CLUSTER_ID", "abcdefghijklmnopqrstuv"),
        ("KAFKA_CFG_NODE_ID", "3"),
        ("KAFKA_CFG_PROCESS_ROLES", "controller,broker"),
    ])
    .unwrap();
    assert_eq!(config.node_id, 3);
    assert_eq!(config.cluster_id.as_deref(), Some("abcdefghijklmnopqrstuv"));
}

#[test]
fn walsers_own_variables_win() {
    let all = [
        ("WALSER_NODE_ID", "1"),
        ("KAFKA_CFG_NODE_ID", "2"),
        ("KAFKA_NODE_ID", "3"),
    ];
    for strongest in 0..all.len() {
        let config = read(&all[strongest..]).unwrap();
        assert_eq!(config.node_id.to_string(), all[strongest].1);
    }
}

#[test]
fn what_kubernetes_says_of_a_service_is_no_setting() {
    for service in ["WALSER", "KAFKA", "KAFKA_CFG", "WALSER_CONSOLE", "KAFKA_UI"] {
        let variables: Vec<(String, &str)> = [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "9092"),
            ("SERVICE_PORT_KAFKA", "9092"),
            ("PORT", "tcp://10.0.0.1:9092"),
            ("PORT_9092_TCP", "tcp://10.0.0.1:9092"),
            ("PORT_9092_TCP_PROTO", "tcp"),
            ("PORT_9092_TCP_PORT", "9092"),
            ("PORT_9092_TCP_ADDR", "10.0.0.1"),
        ]
        .map(|(name, value)| (format!("{service}_{name}"), value))
        .into();

        let variables: Vec<(&str, &str)> = variables
            .iter()
            .map(|(name, value)| (name.as_str(), *value))
            .collect();
        let config = read(&variables).unwrap();
        assert_eq!(config, BrokerConfig::default(), "{service}");
    }
}

#[test]
fn variables_of_scripts_and_programs_are_no_settings() {
    let config = read(&[
        ("KAFKA_HEAP_OPTS", "-Xmx1g"),
        ("KAFKA_OPTS", "-Dx=y"),
        ("KAFKA_JMX_PORT", "9999"),
        ("KAFKA_LOG4J_ROOT_LOGLEVEL", "INFO"),
        ("KAFKA_PORT", "9092"),
    ]);

    assert_eq!(config.unwrap(), BrokerConfig::default());
    let config = read(&[("KAFKA_BOOTSTRAP_SERVERS", "a:1"), ("KAFKA_TOPIC", "t")]).unwrap();
    let named: Vec<&str> = config.settings().without_effect().collect();
    assert_eq!(named, ["KAFKA_BOOTSTRAP_SERVERS", "KAFKA_TOPIC"]);
}

#[test]
fn a_variable_that_was_meant_as_a_setting_is_named() {
    assert_eq!(
        read(&[("KAFKA_NUM_PARTITION", "3")]).unwrap_err(),
        "KAFKA_NUM_PARTITION: there is no broker setting 'num.partition'; did you mean 'num.partitions'?"
    );
    assert_eq!(
        read(&[("WALSER_TOPIC", "t")]).unwrap_err(),
        "WALSER_TOPIC: there is no broker setting 'topic'; 'walser config list' shows all settings"
    );
    assert!(read(&[("KAFKA_CREATE_TOPIC_POLICY_CLASS_NAME", "A")]).is_err());
}
