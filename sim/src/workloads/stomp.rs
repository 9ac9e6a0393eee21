//! A durable queue of AMQP, through STOMP: a publisher with receipts, and two consumers that acknowledge.

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use super::Clients;
use super::ledger::{Ledger, Promise};
use super::line::{Line, in_time, pause};
use crate::dice;

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("stomp", Promise::AtLeastOnce);
    let publisher =
        clients.dial("STOMP's publisher", Protocol::STOMP, |line| publish(line, ledger));
    let consumer =
        || clients.dial("a consumer of STOMP", Protocol::STOMP, |line| consume(line, ledger));

    tokio::join!(publisher, consumer(), consumer());
    Ok(())
}

async fn publish(mut line: Line, ledger: &Ledger) -> Result<()> {
    connect(&mut line).await?;
    while let Some(number) = ledger.next() {
        let frame = format!(
            "SEND\ndestination:/queue/jobs\npersistent:true\nreceipt:{number}\n\n{number}\0"
        );
        line.write_all(frame.as_bytes()).await?;
        read(&mut line, "RECEIPT").await?;

        ledger.confirm(number);
        pause().await;
    }
    Ok(())
}

async fn consume(mut line: Line, ledger: &Ledger) -> Result<()> {
    connect(&mut line).await?;
    line.write_all(
        b"SUBSCRIBE\nid:1\ndestination:/queue/jobs\nack:client-individual\nprefetch-count:4\n\n\0",
    )
    .await?;
    loop {
        let frame = read(&mut line, "MESSAGE").await?;
        let (head, body) = frame.split_once("\n\n").context("a frame has no body")?;
        let id = head
            .lines()
            .find_map(|header| header.strip_prefix("ack:"))
            .context("a message has no id")?;
        ensure!(!dice::one_in(50), "it crashes before it has handled a message");

        ledger.receive(body.as_bytes());
        line.write_all(format!("ACK\nid:{id}\n\n\0").as_bytes()).await?;
    }
}

pub(super) async fn connect(line: &mut Line) -> Result<()> {
    line.write_all(b"CONNECT\naccept-version:1.2\nhost:/\n\n\0").await?;
    read(line, "CONNECTED").await.map(drop)
}

pub(super) async fn read(line: &mut Line, command: &str) -> Result<String> {
    let mut bytes = Vec::new();
    in_time(line.read_until(0, &mut bytes)).await?;
    ensure!(bytes.pop() == Some(0), "the connection has ended");

    let frame = str::from_utf8(&bytes)?.trim_start();
    ensure!(frame.starts_with(command), "it says {frame:?}");
    Ok(frame.to_owned())
}
