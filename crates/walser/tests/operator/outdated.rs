//! An operator learns from the log and from health which Kafka client is too old, and what to do.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::operator::fleet::{Fleet, until};
use crate::support::{Broker, Sandbox};

/// Sends the header of a Fetch in version 3, as Telegraf's consumer does by default, and waits for
/// the end.
fn fetch_as_telegraf(address: &str) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .write_all(b"\0\0\0\x12\0\x01\0\x03\0\0\0\x07\0\x08Telegraf")
        .unwrap();

    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    assert_eq!(answer, b"");
}

#[test]
fn the_log_names_an_outdated_client_once() {
    let sandbox = Sandbox::new("outdated");
    let mut command = sandbox.start_command(&[]);
    command.stderr(std::process::Stdio::piped());
    let mut broker = Broker::spawn_as_is(command);
    let mut stderr = broker.take_stderr().unwrap();

    for _ in 0..20 {
        fetch_as_telegraf(&broker.address);
    }
    assert_eq!(broker.stop(), Some(0));

    let mut log = String::new();
    stderr.read_to_string(&mut log).unwrap();
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("connection closed"))
        .collect();
    assert_eq!(lines.len(), 1, "{log}");
    for part in [
        "too old",
        "Telegraf",
        "127.0.0.1:",
        "Fetch version 3",
        "kafka_version",
    ] {
        assert!(lines[0].contains(part), "{part}: {log}");
    }
}

#[test]
fn health_names_an_outdated_client_of_other_nodes_once() {
    let fleet = Fleet::of(3, &[]);
    let health = || fleet.get(1, "/api/v1/health");
    assert!(!health().contains("client_outdated"));

    for node in [2, 2, 3] {
        fetch_as_telegraf(&fleet.address(node));
    }

    let mut answer = String::new();
    until("health has the finding", || {
        answer = health();
        answer.contains("client_outdated")
    });
    assert_eq!(answer.matches("client_outdated").count(), 1, "{answer}");
    for part in ["'Telegraf' at 127.", "Fetch version 3", "kafka_version"] {
        assert!(answer.contains(part), "{part}: {answer}");
    }
}
