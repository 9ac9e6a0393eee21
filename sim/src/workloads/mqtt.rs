//! MQTT 3.1.1 with QoS 1: a publisher, and a subscriber whose session has to outlast every fault.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use env::clock::sleep;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::ledger::Ledger;
use super::line::{Dialer, Line, in_time};
use crate::dice;
use crate::network::MQTT_PORT;

/// The first byte of each packet. That of PUBLISH has QoS 1.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x32;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const DUPLICATE: u8 = 0x08;

/// The topic name with its length.
const NAME: &[u8] = b"\0\x04door";
const PACKET_ID: &[u8] = b"\0\x01";

pub(super) fn start(dialer: Dialer) -> Arc<Ledger> {
    let ledger = Ledger::new("mqtt");
    let own = ledger.clone();
    env::spawn(async move {
        dialer.repeat("MQTT's subscriber", MQTT_PORT, subscribe).await;

        let publisher = dialer.repeat("MQTT's publisher", MQTT_PORT, |line| publish(line, &own));
        let subscriber = dialer.repeat("MQTT's subscriber", MQTT_PORT, |line| consume(line, &own));
        tokio::join!(publisher, subscriber);
    });
    ledger
}

async fn subscribe(mut line: Line) -> Result<()> {
    connect(&mut line, "subscriber").await?;
    write(&mut line, SUBSCRIBE, &[PACKET_ID, NAME, &[1]]).await?;
    ensure!(read(&mut line, SUBACK).await?.last() == Some(&1), "it refuses the subscription");
    Ok(())
}

async fn publish(mut line: Line, ledger: &Ledger) -> Result<()> {
    connect(&mut line, "publisher").await?;
    while let Some(number) = ledger.next() {
        write(&mut line, PUBLISH, &[NAME, PACKET_ID, number.to_string().as_bytes()]).await?;
        read(&mut line, PUBACK).await?;

        ledger.confirm(number);
        sleep(dice::ms(0..=200)).await;
    }
    Ok(())
}

async fn consume(mut line: Line, ledger: &Ledger) -> Result<()> {
    assert!(connect(&mut line, "subscriber").await?, "MQTT has lost a session");
    loop {
        let packet = read(&mut line, PUBLISH).await?;
        let (id, body) = packet
            .strip_prefix(NAME)
            .and_then(|rest| rest.split_at_checked(2))
            .context("a packet is malformed")?;
        ensure!(!dice::one_in(50), "it crashes before it has handled a message");

        ledger.receive(body);
        write(&mut line, PUBACK, &[id]).await?;
    }
}

/// Returns whether the client has a session already.
async fn connect(line: &mut Line, client: &str) -> Result<bool> {
    write(line, CONNECT, &[b"\0\x04MQTT\x04\0\0\0", &[0, client.len() as u8], client.as_bytes()])
        .await?;
    let answer = read(line, CONNACK).await?;
    ensure!(answer.last() == Some(&0), "it answers {answer:?}");
    Ok(answer.first() == Some(&1))
}

/// All packets of this workload are so short that their length takes one byte.
async fn write(line: &mut Line, kind: u8, parts: &[&[u8]]) -> Result<()> {
    let body = parts.concat();
    Ok(line.write_all(&[&[kind, body.len() as u8], &body[..]].concat()).await?)
}

async fn read(line: &mut Line, expected: u8) -> Result<Vec<u8>> {
    let [kind, length] = in_time(line.read_u16()).await?.to_be_bytes();
    assert_eq!(kind & !DUPLICATE, expected, "MQTT has sent another kind of packet");

    let mut body = vec![0; length.into()];
    in_time(line.read_exact(&mut body)).await?;
    Ok(body)
}
