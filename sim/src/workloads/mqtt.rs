//! MQTT 3.1.1 with QoS 1 or 2: a publisher and a subscriber, whose sessions have to outlast every
//! fault.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::clients::Clients;
use super::connection::{ClientStream, random_pause, read_bytes, with_read_timeout};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::random;
use crate::syncs::record_latency;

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
    tracker: &'static DeliveryTracker,
    /// The message that the publisher has to finish.
    in_flight: Mutex<Option<u64>>,
    /// The packet ids that the subscriber has handled, until their PUBREL.
    unreleased: Mutex<BTreeSet<Vec<u8>>>,
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    if clients.plan.counts_syncs {
        return tokio::try_join!(run_with_qos(clients, 1), run_with_qos(clients, 2)).map(drop);
    }
    run_with_qos(clients, random::pick(&[1, 2])).await
}

/// Runs an MQTT publisher and a subscriber with persistent sessions at one QoS level.
async fn run_with_qos(clients: &'static Clients, qos: u8) -> Result<()> {
    let tracker = match qos {
        1 => clients.add_tracker("mqtt1", Guarantee::AtLeastOnce),
        _ => clients.add_tracker("mqtt2", Guarantee::ExactlyOnceInOrder),
    };
    let sessions = Sessions {
        qos,
        tracker,
        in_flight: Mutex::default(),
        unreleased: Mutex::default(),
    };

    // The subscription has to exist before the first message is published.
    clients
        .run_with_reconnect("MQTT's subscriber", Protocol::MQTT, |stream| {
            sessions.subscribe(stream)
        })
        .await;
    tokio::join!(
        clients.run_with_reconnect("MQTT's publisher", Protocol::MQTT, |stream| sessions
            .publish(stream)),
        clients.run_with_reconnect("MQTT's subscriber", Protocol::MQTT, |stream| sessions
            .consume(stream)),
    );
    Ok(())
}

impl Sessions {
    /// The topic name with its length.
    fn encoded_topic(&self) -> &'static [u8] {
        if self.qos == 1 {
            b"\0\x04door"
        } else {
            b"\0\x04gate"
        }
    }

    /// Creates the subscriber's persistent session, and checks that the broker grants the requested
    /// QoS.
    async fn subscribe(&self, mut stream: ClientStream) -> Result<()> {
        connect(&mut stream, "subscriber", self.qos).await?;
        write_packet(
            &mut stream,
            SUBSCRIBE,
            &[PACKET_ID, self.encoded_topic(), &[self.qos]],
        )
        .await?;
        ensure!(
            expect_packet(&mut stream, SUBACK).await?.last() == Some(&self.qos),
            "it refuses the subscription"
        );
        Ok(())
    }

    /// Publishes one message at a time until the workload ends. After a reconnect, it resumes the
    /// message in flight: it sends PUBLISH again with the DUP flag, or only PUBREL if it had the
    /// PUBREC.
    async fn publish(&self, mut stream: ClientStream) -> Result<()> {
        connect(&mut stream, "publisher", self.qos).await?;
        loop {
            let resumed_id = *self.in_flight.lock();
            let Some(message_id) = resumed_id.or_else(|| self.tracker.next_message_id()) else {
                return Ok(());
            };
            *self.in_flight.lock() = Some(message_id);

            if !self.tracker.is_acknowledged(message_id) {
                let first_byte = PUBLISH | self.qos << 1 | resumed_id.map_or(0, |_| DUPLICATE);
                write_packet(
                    &mut stream,
                    first_byte,
                    &[
                        self.encoded_topic(),
                        PACKET_ID,
                        message_id.to_string().as_bytes(),
                    ],
                )
                .await?;
                ensure!(!random::one_in(50), "it loses its connection");
                match self.qos {
                    1 => record_latency("MQTT PUBACK", expect_packet(&mut stream, PUBACK)).await?,
                    _ => record_latency("MQTT PUBREC", expect_packet(&mut stream, PUBREC)).await?,
                };
                self.tracker.record_acknowledged(message_id);
            }
            if self.qos == 2 {
                write_packet(&mut stream, PUBREL, &[PACKET_ID]).await?;
                record_latency("MQTT PUBCOMP", expect_packet(&mut stream, PUBCOMP)).await?;
            }

            *self.in_flight.lock() = None;
            random_pause().await;
        }
    }

    /// Resumes the subscriber's session, acknowledges each message, and reports it to the tracker.
    /// Sometimes crashes on purpose.
    async fn consume(&self, mut stream: ClientStream) -> Result<()> {
        assert!(
            connect(&mut stream, "subscriber", self.qos).await?,
            "MQTT has lost a session"
        );
        loop {
            let Packet { kind, body } = read_packet(&mut stream).await?;
            ensure!(
                !random::one_in(100),
                "it crashes before it has handled a packet"
            );
            if kind == PUBREL {
                self.unreleased.lock().remove(&body);
                write_packet(&mut stream, PUBCOMP, &[&body]).await?;
                continue;
            }

            assert_eq!(
                kind & !DUPLICATE,
                PUBLISH | self.qos << 1,
                "MQTT has sent another kind of packet"
            );
            let (id, payload) = body
                .strip_prefix(self.encoded_topic())
                .context("the topic is wrong")?
                .split_at(2);
            // At QoS 2, a packet id that still awaits its PUBREL marks a retransmission.
            if self.qos == 1 || self.unreleased.lock().insert(id.to_vec()) {
                self.tracker.record_received(payload);
            }
            write_packet(
                &mut stream,
                if self.qos == 1 { PUBACK } else { PUBREC },
                &[id],
            )
            .await?;
        }
    }
}

/// Sends an MQTT 3.1.1 CONNECT without a clean session. Returns the CONNACK's "session present"
/// flag.
async fn connect(stream: &mut ClientStream, role: &str, qos: u8) -> Result<bool> {
    let client_id = format!("{role}{qos}");
    write_packet(
        stream,
        CONNECT,
        &[
            b"\0\x04MQTT\x04\0\0\0",
            &[0, client_id.len() as u8],
            client_id.as_bytes(),
        ],
    )
    .await?;
    let connack = expect_packet(stream, CONNACK).await?;
    ensure!(connack.last() == Some(&0), "it answers {connack:?}");
    Ok(connack.first() == Some(&1))
}

struct Packet {
    kind: u8,
    body: Vec<u8>,
}

/// All packets of this workload are so short that their length takes one byte.
async fn write_packet(stream: &mut ClientStream, kind: u8, parts: &[&[u8]]) -> Result<()> {
    let body = parts.concat();
    tracing::trace!("MQTT sends {kind:x} {}", body.escape_ascii());
    Ok(stream
        .write_all(&[&[kind, body.len() as u8], &body[..]].concat())
        .await?)
}

async fn read_packet(stream: &mut ClientStream) -> Result<Packet> {
    let [kind, length] = with_read_timeout(stream.read_u16()).await?.to_be_bytes();
    let body = read_bytes(stream, length.into()).await?;
    tracing::trace!("MQTT gets {kind:x} {}", body.escape_ascii());
    Ok(Packet { kind, body })
}

async fn expect_packet(stream: &mut ClientStream, kind: u8) -> Result<Vec<u8>> {
    let packet = read_packet(stream).await?;
    assert_eq!(packet.kind, kind, "MQTT has sent another kind of packet");
    Ok(packet.body)
}
