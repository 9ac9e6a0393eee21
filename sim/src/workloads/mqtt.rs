//! MQTT 3.1.1 with QoS 1 or 2: a publisher and a subscriber, whose sessions have to outlast every fault.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Clients;
use super::ledger::{Ledger, Promise};
use super::line::{Line, in_time, pause, read_bytes};
use crate::dice;
use crate::syncs::timed;

/// The first byte of each packet. That of PUBLISH also has the QoS.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const DUPLICATE: u8 = 0x08;

const PACKET_ID: &[u8] = b"\0\x01";

/// What the two clients keep from one connection to the next.
struct Sessions {
    qos: u8,
    ledger: &'static Ledger,
    /// The message that the publisher has to finish.
    in_flight: Mutex<Option<u64>>,
    /// The packet ids that the subscriber has handled, until their PUBREL.
    unreleased: Mutex<BTreeSet<Vec<u8>>>,
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    if clients.plan.counts_syncs {
        return tokio::try_join!(run_with(clients, 1), run_with(clients, 2)).map(drop);
    }
    run_with(clients, dice::pick(&[1, 2])).await
}

async fn run_with(clients: &'static Clients, qos: u8) -> Result<()> {
    let ledger = match qos {
        1 => clients.ledger("mqtt1", Promise::AtLeastOnce),
        _ => clients.ledger("mqtt2", Promise::OnceInOrder),
    };
    let sessions =
        Sessions { qos, ledger, in_flight: Mutex::default(), unreleased: Mutex::default() };

    clients.dial("MQTT's subscriber", Protocol::MQTT, |line| sessions.subscribe(line)).await;
    tokio::join!(
        clients.dial("MQTT's publisher", Protocol::MQTT, |line| sessions.publish(line)),
        clients.dial("MQTT's subscriber", Protocol::MQTT, |line| sessions.consume(line)),
    );
    Ok(())
}

impl Sessions {
    /// The topic name with its length.
    fn name(&self) -> &'static [u8] {
        if self.qos == 1 { b"\0\x04door" } else { b"\0\x04gate" }
    }

    async fn subscribe(&self, mut line: Line) -> Result<()> {
        connect(&mut line, "subscriber", self.qos).await?;
        write(&mut line, SUBSCRIBE, &[PACKET_ID, self.name(), &[self.qos]]).await?;
        ensure!(
            expect(&mut line, SUBACK).await?.last() == Some(&self.qos),
            "it refuses the subscription"
        );
        Ok(())
    }

    async fn publish(&self, mut line: Line) -> Result<()> {
        connect(&mut line, "publisher", self.qos).await?;
        loop {
            let repeated = *self.in_flight.lock();
            let Some(number) = repeated.or_else(|| self.ledger.next()) else { return Ok(()) };
            *self.in_flight.lock() = Some(number);

            if !self.ledger.is_confirmed(number) {
                let kind = PUBLISH | self.qos << 1 | repeated.map_or(0, |_| DUPLICATE);
                write(&mut line, kind, &[self.name(), PACKET_ID, number.to_string().as_bytes()])
                    .await?;
                ensure!(!dice::one_in(50), "it loses its connection");
                match self.qos {
                    1 => timed("MQTT PUBACK", expect(&mut line, PUBACK)).await?,
                    _ => timed("MQTT PUBREC", expect(&mut line, PUBREC)).await?,
                };
                self.ledger.confirm(number);
            }
            if self.qos == 2 {
                write(&mut line, PUBREL, &[PACKET_ID]).await?;
                timed("MQTT PUBCOMP", expect(&mut line, PUBCOMP)).await?;
            }

            *self.in_flight.lock() = None;
            pause().await;
        }
    }

    async fn consume(&self, mut line: Line) -> Result<()> {
        assert!(connect(&mut line, "subscriber", self.qos).await?, "MQTT has lost a session");
        loop {
            let Packet { kind, body } = read(&mut line).await?;
            ensure!(!dice::one_in(100), "it crashes before it has handled a packet");
            if kind == PUBREL {
                self.unreleased.lock().remove(&body);
                write(&mut line, PUBCOMP, &[&body]).await?;
                continue;
            }

            assert_eq!(
                kind & !DUPLICATE,
                PUBLISH | self.qos << 1,
                "MQTT has sent another kind of packet"
            );
            let (id, payload) =
                body.strip_prefix(self.name()).context("the topic is wrong")?.split_at(2);
            if self.qos == 1 || self.unreleased.lock().insert(id.to_vec()) {
                self.ledger.receive(payload);
            }
            write(&mut line, if self.qos == 1 { PUBACK } else { PUBREC }, &[id]).await?;
        }
    }
}

/// Returns whether the client has a session already.
async fn connect(line: &mut Line, role: &str, qos: u8) -> Result<bool> {
    let client = format!("{role}{qos}");
    write(line, CONNECT, &[b"\0\x04MQTT\x04\0\0\0", &[0, client.len() as u8], client.as_bytes()])
        .await?;
    let answer = expect(line, CONNACK).await?;
    ensure!(answer.last() == Some(&0), "it answers {answer:?}");
    Ok(answer.first() == Some(&1))
}

struct Packet {
    kind: u8,
    body: Vec<u8>,
}

/// All packets of this workload are so short that their length takes one byte.
async fn write(line: &mut Line, kind: u8, parts: &[&[u8]]) -> Result<()> {
    let body = parts.concat();
    tracing::trace!("MQTT sends {kind:x} {}", body.escape_ascii());
    Ok(line.write_all(&[&[kind, body.len() as u8], &body[..]].concat()).await?)
}

async fn read(line: &mut Line) -> Result<Packet> {
    let [kind, length] = in_time(line.read_u16()).await?.to_be_bytes();
    let body = read_bytes(line, length.into()).await?;
    tracing::trace!("MQTT gets {kind:x} {}", body.escape_ascii());
    Ok(Packet { kind, body })
}

async fn expect(line: &mut Line, kind: u8) -> Result<Vec<u8>> {
    let packet = read(line).await?;
    assert_eq!(packet.kind, kind, "MQTT has sent another kind of packet");
    Ok(packet.body)
}
