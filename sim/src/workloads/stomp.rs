//! A durable queue of AMQP, through STOMP: a publisher with receipts, and two consumers that
//! acknowledge.

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use super::clients::Clients;
use super::connection::{ClientStream, random_pause, with_read_timeout};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::random;

/// Runs a STOMP publisher and two consumers on one durable queue.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("stomp", Guarantee::AtLeastOnce);
    let publisher = clients.run_with_reconnect("STOMP's publisher", Protocol::STOMP, |stream| {
        publish(stream, tracker)
    });
    let consumer = || {
        clients.run_with_reconnect("a consumer of STOMP", Protocol::STOMP, |stream| {
            consume(stream, tracker)
        })
    };

    tokio::join!(publisher, consumer(), consumer());
    Ok(())
}

/// Sends persistent STOMP messages until the workload ends. Each counts as acknowledged when its
/// receipt arrives.
async fn publish(mut stream: ClientStream, tracker: &DeliveryTracker) -> Result<()> {
    connect(&mut stream).await?;
    while let Some(message_id) = tracker.next_message_id() {
        let frame = format!(
            "SEND\ndestination:/queue/jobs\npersistent:true\nreceipt:{message_id}\n\n{message_id}\0"
        );
        stream.write_all(frame.as_bytes()).await?;
        expect_frame(&mut stream, "RECEIPT").await?;

        tracker.record_acknowledged(message_id);
        random_pause().await;
    }
    Ok(())
}

/// Subscribes to the queue, acknowledges each message, and reports it to the tracker. Sometimes
/// crashes on purpose, so that the broker has to redeliver.
async fn consume(mut stream: ClientStream, tracker: &DeliveryTracker) -> Result<()> {
    connect(&mut stream).await?;
    stream.write_all(
        b"SUBSCRIBE\nid:1\ndestination:/queue/jobs\nack:client-individual\nprefetch-count:4\n\n\0",
    )
    .await?;
    loop {
        let frame = expect_frame(&mut stream, "MESSAGE").await?;
        let (head, body) = frame.split_once("\n\n").context("a frame has no body")?;
        let id = head
            .lines()
            .find_map(|header| header.strip_prefix("ack:"))
            .context("a message has no id")?;
        ensure!(
            !random::one_in(50),
            "it crashes before it has handled a message"
        );

        tracker.record_received(body.as_bytes());
        stream
            .write_all(format!("ACK\nid:{id}\n\n\0").as_bytes())
            .await?;
    }
}

pub(super) async fn connect(stream: &mut ClientStream) -> Result<()> {
    stream
        .write_all(b"CONNECT\naccept-version:1.2\nhost:/\n\n\0")
        .await?;
    expect_frame(stream, "CONNECTED").await.map(drop)
}

/// Reads the next STOMP frame, which must have this `command`.
pub(super) async fn expect_frame(stream: &mut ClientStream, command: &str) -> Result<String> {
    let mut bytes = Vec::new();
    with_read_timeout(stream.read_until(0, &mut bytes)).await?;
    ensure!(bytes.pop() == Some(0), "the connection has ended");

    let frame = str::from_utf8(&bytes)?.trim_start();
    ensure!(frame.starts_with(command), "it says {frame:?}");
    Ok(frame.to_owned())
}
