//! What only a hub does, and how a bus behaves when its hub goes or its reader is slow.

use env::Env;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use walser_services::{Bus, Error, Options};

use crate::support::{PATIENCE, Raw, SocketPath, ms};

#[track_caller]
fn assert_refused(opened: Result<Bus, Error>, words: &str) {
    let error = opened.unwrap_err();
    assert!(
        error.to_string().contains(words),
        "expected {words:?}, and got: {error}"
    );
}

#[tokio::test]
async fn a_hub_does_not_pretend_to_be_protected() {
    assert_refused(Bus::listen("0.0.0.0:0").await, "listen_anywhere");
    assert_refused(
        Options::default()
            .user("ada", "x")
            .listen("127.0.0.1:0")
            .await,
        "no authentication",
    );
}

#[tokio::test]
async fn a_hub_replaces_only_the_socket_of_a_dead_process() {
    let path = SocketPath::new();
    let disk = Env::system().disk;
    drop(std::os::unix::net::UnixListener::bind(&path.0).unwrap());
    let hub = Bus::listen(&path.address()).await.unwrap();
    assert_refused(Bus::listen(&path.address()).await, "in use");
    hub.close().await;
    assert!(!disk.exists(&path.0), "the socket's file is left");
    drop(disk.open(&path.0, env::disk::OpenMode::Create).unwrap());
    assert_refused(Bus::listen(&path.address()).await, "in use");
}

#[tokio::test]
async fn a_bus_reconnects_and_subscribes_again() {
    let path = SocketPath::new();
    let hub = Bus::listen(&path.address()).await.unwrap();
    let bus = Bus::connect(&path.address())
        .await
        .unwrap()
        .with_timeout(PATIENCE);
    let _echo = bus.serve("echo", async |it: u8, _| Ok(it)).await.unwrap();
    let mut last_words = bus.subscribe::<String>("last").await.unwrap();
    let mut silent = hub.subscribe::<()>("silent").await.unwrap();
    let (lost, ()) = tokio::join!(bus.request::<()>("silent", &()), async {
        silent.next().await.unwrap();
        hub.publish("last", &"x".repeat(900_000)).await.unwrap();
        hub.close().await;
    });
    assert!(matches!(lost, Err(Error::Unknown(_))), "{lost:?}");
    assert_eq!(last_words.next().await.unwrap().value.len(), 900_000);
    assert_eq!(
        bus.with_timeout(ms(10)).publish("echo", &1).await,
        Err(Error::Disconnected)
    );

    let hub = Bus::listen(&path.address()).await.unwrap();
    bus.flush().await.unwrap();
    assert_eq!(hub.request("echo", &7).await, Ok(7));
}

#[tokio::test]
async fn slow_readers_lose_messages_and_hold_up_nobody() {
    const MESSAGES: usize = 160;
    let bus = Bus::listen("127.0.0.1:0")
        .await
        .unwrap()
        .with_timeout(PATIENCE);
    let mut unread = bus.subscribe::<u8>("flood").await.unwrap();
    let mut stuck = Raw::connect(bus.address().unwrap()).await;
    stuck.send("SUB flood 1\nPING\n").await;
    stuck.expect("PONG").await;
    let mut source = Raw::connect(bus.address().unwrap()).await;
    let message = format!("PUB flood 1000000\r\n{}\r\n", "x".repeat(1_000_000));
    for _ in 0..MESSAGES {
        source.0.write_all(message.as_bytes()).await.unwrap();
        bus.flush().await.unwrap();
    }
    source.send("PING\n").await;
    source.expect("PONG").await;
    bus.flush().await.unwrap();

    let mut received = Vec::new();
    let _ = stuck.0.read_to_end(&mut received).await;
    assert!(
        received.len() < MESSAGES * 500_000,
        "the hub has kept {} bytes",
        received.len()
    );
    for kept in 0.. {
        if let Err(Error::Lagged(dropped)) = unread.next().await {
            return assert_eq!(kept + dropped, MESSAGES as u64);
        }
    }
}

#[tokio::test]
async fn a_hub_speaks_nats_with_other_clients() {
    let bus = Bus::listen("127.0.0.1:0").await.unwrap();
    let cases: &[(&str, &[&str])] = &[
        (
            "CONNECT {\"verbose\":true}\nSUB a 1\nPING\n",
            &["+OK", "+OK", "PONG"],
        ),
        (
            "SUB a 1\nUNSUB 1 1\nPUB a 1\nx\nPUB a 1\ny\nPING\n",
            &["MSG a 1 1", "x", "PONG"],
        ),
        (
            "CONNECT {\"echo\":false}\nSUB a 1\nPUB a 0\n\nPING\n",
            &["PONG"],
        ),
        (
            "SUB a 1\nHPUB a 18 19\nNATS/1.0\nA: b\n\nx\n",
            &["MSG a 1 1", "x"],
        ),
        ("SUB > 1\nPUB _INBOX.a.b 0\n\nPING\n", &["PONG"]),
        (
            "CONNECT {\"headers\":true}\nSUB a 1\nHPUB a 29 29\nNATS/1.0\nWalser-Epoch: 1\n\n\n",
            &["MSG a 1 0"],
        ),
        ("SUB a..b 1\nPING\n", &["-ERR 'Invalid Subject'", "PONG"]),
        ("HELLO\n", &["-ERR 'Unknown Protocol Operation'", ""]),
        ("PUB a 2000000\n", &["-ERR 'Maximum Payload Violation'", ""]),
    ];
    for (input, expected) in cases {
        let mut client = Raw::connect(bus.address().unwrap()).await;
        client.send(input).await;
        for line in *expected {
            assert_eq!(client.line().await, *line, "after {input:?}");
        }
    }
}
