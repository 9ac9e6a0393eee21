//! The protocol on two nodes, of which one lacks it at first.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use broker::CreateTopic;
use broker::config::{BrokerConfig, Settings};
use client::{ClientOptions, Connection};
use env::Env;
use env::net::Stream;
use gateway::admin::{self, AdminRequest};
use listeners::Tls;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use walser::serve::{RunningNode, serve};
use walser_lines::CountClients;

async fn start(folder: &Path, more: &[String]) -> RunningNode {
    let own = [
        format!("log.dirs={}", folder.display()),
        "listeners=PLAINTEXT://127.0.0.1:0".to_owned(),
        "protocols=kafka".to_owned(),
    ];
    let mut settings = Settings::new();
    own.iter()
        .chain(more)
        .for_each(|it| settings.set_flag(it).unwrap());
    let config = BrokerConfig::from_settings(settings).unwrap();
    Box::pin(serve(config, std::future::pending()))
        .await
        .unwrap()
        .unwrap()
}

async fn ask(client: &mut BufReader<Stream>, line: &str) -> String {
    client
        .write_all(format!("{line}\r\n").as_bytes())
        .await
        .unwrap();
    let mut answer = String::new();
    client.read_line(&mut answer).await.unwrap();
    answer.trim_end().to_owned()
}

async fn count(env: &Env, node: SocketAddr) -> gateway::Result<usize> {
    let connection = Connection::connect(env, &node.to_string(), &ClientOptions::named("test"))
        .await
        .unwrap();
    admin::decode_response(
        &connection
            .send_node_request(CountClients.encode(), Duration::from_secs(60))
            .await
            .unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_sends_and_receives_through_a_node_that_does_not_lead() {
    let env = Env::system();
    let folder = std::env::temp_dir().join(format!("walser-lines-{:x}", env.random.next_u64()));
    let first = start(&folder.join("1"), &[]).await;
    let topic = CreateTopic {
        name: "words".to_owned(),
        partitions: Some(1),
        ..CreateTopic::default()
    };
    first
        .gateway()
        .internal_client()
        .replicas
        .create_topics(vec![topic], &broker::SubmitMode::Apply)
        .await
        .remove(0)
        .unwrap();
    let second = start(
        &folder.join("2"),
        &[format!("cluster.join={}", first.kafka_addresses[0])],
    )
    .await;
    walser_lines::attach(second.gateway());
    let (listener, address) = listeners::bind::bind(&env, "127.0.0.1:0").await.unwrap();
    let service = walser_lines::listen(second.gateway().clone(), listener, Tls::Off);

    let mut client = BufReader::new(env.net.connect(address).await.unwrap());
    for (line, answer) in [
        ("LOGIN ann secret", "OK"),
        ("SEND words one two", "OK 0"),
        ("SEND words three", "OK 1"),
        (
            "SEND __consumer_offsets x",
            "ERROR The topic '__consumer_offsets' belongs to the broker.",
        ),
        ("RECEIVE readers words", "MESSAGE 0 one two"),
        ("RECEIVE readers words", "MESSAGE 0 one two"),
        ("ACK readers words 0", "OK"),
        ("RECEIVE readers words", "MESSAGE 1 three"),
        ("ACK readers words 1", "OK"),
        ("RECEIVE readers words", "EMPTY"),
        (
            "ACK readers words -1",
            "ERROR the commands are SEND, RECEIVE and ACK",
        ),
    ] {
        assert_eq!(ask(&mut client, line).await, answer, "{line}");
    }

    let refusal = count(&env, second.kafka_addresses[0]).await.unwrap_err();
    assert!(refusal.is(gateway::Kind::Unsupported), "{refusal:?}");
    walser_lines::attach(first.gateway());
    for node in [&first, &second] {
        assert_eq!(count(&env, node.kafka_addresses[0]).await.unwrap(), 1);
    }
    service.stop().await;
    for node in [second, first] {
        node.stop().await.unwrap();
    }
    env.disk.remove_dir_all(&folder).unwrap();
}
