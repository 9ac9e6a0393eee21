//! Checks that the Dockerfile and the systemd unit agree with the broker's settings: directory,
//! port, user and keys. `cargo xtask dist --check` checks that they work.

use std::collections::BTreeMap;

use broker::config::{BROKER_KEYS, BrokerConfig, Settings};

const DOCKERFILE: &str = include_str!("../../../packaging/Dockerfile");
const UNIT: &str = include_str!("../../../packaging/walser.service");

/// The values of all lines that start with `word`. A backslash at the end continues a line.
fn values(text: &str, word: &str) -> Vec<String> {
    let joined = text.replace("\\\n", " ");
    let lines = joined.lines().filter_map(|line| line.strip_prefix(word));
    lines.map(|rest| rest.trim().to_owned()).collect()
}

/// The value of the only line that starts with `word`.
fn only(text: &str, word: &str) -> String {
    let values = values(text, word);
    assert_eq!(values.len(), 1, "{word} {values:?}");
    values[0].clone()
}

fn variables(text: &str, word: &str) -> BTreeMap<String, String> {
    let lines = values(text, word);
    let words = lines.iter().flat_map(|line| line.split_whitespace());
    let pairs = words.map(|word| word.split_once('=').expect("NAME=VALUE"));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// The configuration of a broker that has only these environment variables.
fn configuration(variables: &BTreeMap<String, String>) -> BrokerConfig {
    let mut settings = Settings::new();
    let errors = settings.add_environment(variables.clone());
    assert!(errors.is_empty(), "{errors:?}");
    BrokerConfig::from_settings(settings).unwrap_or_else(|errors| panic!("{errors:?}"))
}

/// The port that a broker listens on by default.
fn default_port() -> u16 {
    configuration(&BTreeMap::new()).listeners[0].port
}

#[test]
fn every_variable_is_a_setting_and_changes_its_default() {
    let all = [
        variables(DOCKERFILE, "ENV "),
        variables(UNIT, "Environment="),
    ];
    for (variable, value) in all
        .iter()
        .flatten()
        .filter(|(name, _)| *name != "XDG_STATE_HOME")
    {
        let own = variable.replace("KAFKA_", "WALSER_");
        let key = BROKER_KEYS
            .iter()
            .find(|key| key.environment_variable().as_ref() == Some(&own));
        let key = key.unwrap_or_else(|| panic!("{variable}={value} sets nothing"));
        assert_ne!(
            key.default,
            Some(value.as_str()),
            "{variable} is the default anyway"
        );
    }
}

#[test]
fn the_dockerfile_agrees_with_its_settings() {
    let config = configuration(&variables(DOCKERFILE, "ENV "));
    assert_eq!(
        only(DOCKERFILE, "VOLUME"),
        config.log_dirs[0].to_str().expect("text")
    );
    let port: u16 = only(DOCKERFILE, "EXPOSE").parse().expect("a port");
    assert_eq!(port, default_port());
    assert_eq!(config.listeners[0].port, port);
    assert!(
        config.listeners[0].is_wildcard(),
        "a published port would not reach the broker"
    );
    assert_eq!(config.advertised_listeners[0].port, port);
    assert!(
        !config.advertised_listeners[0].is_wildcard(),
        "clients cannot connect to that"
    );

    let user = only(DOCKERFILE, "USER");
    let (uid, gid) = user.split_once(':').expect("uid and gid");
    assert!(
        uid.parse::<u32>()
            .expect("a number: the image has no names")
            > 0
    );
    assert!(gid.parse::<u32>().expect("a number") > 0);
    let copy = only(DOCKERFILE, "COPY");
    assert!(
        copy.starts_with(&format!("--chown={user} ")),
        "{copy}: wrong owner"
    );
    assert_eq!(only(DOCKERFILE, "FROM"), "scratch");
    assert_eq!(only(DOCKERFILE, "CMD"), "[\"start\"]");
}

#[test]
fn the_unit_agrees_with_its_settings() {
    let config = configuration(&variables(UNIT, "Environment="));
    let state_dirs = only(UNIT, "StateDirectory=");
    let (data, member) = state_dirs.split_once(' ').unwrap();
    assert!(UNIT.contains(&format!("XDG_STATE_HOME=/var/lib/{member}\n")));
    let dir = format!("/var/lib/{data}");
    assert_eq!(config.log_dirs[0].to_str(), Some(dir.as_str()));
    assert_eq!(only(UNIT, "WorkingDirectory="), dir);
    assert_eq!(config.listeners[0].port, default_port());
    assert!(
        config.listeners[0].is_loopback(),
        "only the administrator may open other addresses"
    );
    assert_eq!(only(UNIT, "ExecStart="), "/usr/local/bin/walser start");
    assert_eq!(only(UNIT, "DynamicUser="), "yes");
    // Exit codes for configuration errors and an unusable data directory. Restarting does not help.
    assert_eq!(only(UNIT, "RestartPreventExitStatus="), "2 7");
}

#[test]
fn image_and_unit_keep_their_data_in_the_same_place() {
    let image = variables(DOCKERFILE, "ENV ");
    let unit = variables(UNIT, "Environment=");
    assert_eq!(image["KAFKA_LOG_DIRS"], unit["WALSER_LOG_DIRS"]);
}

#[test]
fn variables_given_at_run_time_override_those_of_the_image() {
    let mut all = variables(DOCKERFILE, "ENV ");
    for (form, port) in [("KAFKA", 1), ("KAFKA_CFG", 2), ("WALSER", 3)] {
        all.insert(format!("{form}_LISTENERS"), format!("PLAINTEXT://:{port}"));
        assert_eq!(configuration(&all).listeners[0].port, port, "{form}");
    }
}
