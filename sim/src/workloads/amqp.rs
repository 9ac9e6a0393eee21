//! AMQP 0-9-1 with two durable queues: a publisher with confirms, one whose transactions span both,
//! and a consumer of each.

pub(super) mod purges;

use anyhow::{Result, ensure};
use broker::config::Protocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::clients::Clients;
use super::connection::{ClientStream, random_pause, read_bytes, with_read_timeout};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::syncs::record_latency;
use crate::{history, random};

/// A class and a method.
type Method = [u8; 4];

const START: Method = [0, 10, 0, 10];
const START_OK: Method = [0, 10, 0, 11];
const TUNE: Method = [0, 10, 0, 30];
const TUNE_OK: Method = [0, 10, 0, 31];
const OPEN: Method = [0, 10, 0, 40];
const OPEN_CHANNEL: Method = [0, 20, 0, 10];
const CLOSE_CHANNEL: Method = [0, 20, 0, 40];
const DECLARE: Method = [0, 50, 0, 10];
const QOS: Method = [0, 60, 0, 10];
const CONSUME: Method = [0, 60, 0, 20];
const PUBLISH: Method = [0, 60, 0, 40];
const DELIVER: Method = [0, 60, 0, 60];
const ACK: Method = [0, 60, 0, 80];
const REJECT: Method = [0, 60, 0, 90];
const SELECT_CONFIRMS: Method = [0, 85, 0, 10];
const SELECT_TRANSACTIONS: Method = [0, 90, 0, 10];
const COMMIT: Method = [0, 90, 0, 20];
const COMMIT_OK: Method = [0, 90, 0, 21];
const ROLLBACK: Method = [0, 90, 0, 30];

const METHOD_FRAME: u8 = 1;
const HEADER_FRAME: u8 = 2;
const BODY_FRAME: u8 = 3;
const FRAME_END: u8 = 0xce;

const RESERVED: &[u8] = &[0, 0];
const EMPTY_TABLE: &[u8] = &[0; 4];
const DURABLE: &[u8] = &[2];
const REQUEUE: &[u8] = &[1];
const PERSISTENT: &[u8] = &[0x10, 0, 2];

/// The queue names as AMQP short strings, each after its length.
const QUEUES: [&[u8]; 2] = [b"\x06debits", b"\x07credits"];
const CONSUMER_TAG: &[u8] = b"\x01c";

/// Runs an AMQP 0-9-1 publisher with confirms, a transactional publisher, and a consumer of each of
/// the two queues.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("amqp", Guarantee::AtLeastOnce);
    let consumer = |queue| {
        clients.run_with_reconnect("a consumer of AMQP", Protocol::AMQP, move |stream| {
            consume(stream, queue, tracker)
        })
    };

    tokio::join!(
        clients.run_with_reconnect("AMQP's publisher", Protocol::AMQP, |stream| {
            publish_with_confirms(stream, tracker)
        }),
        clients.run_with_reconnect("AMQP's committer", Protocol::AMQP, |stream| {
            publish_transactions(stream, tracker)
        }),
        consumer(QUEUES[0]),
        consumer(QUEUES[1]),
    );
    Ok(())
}

async fn publish_with_confirms(stream: ClientStream, tracker: &DeliveryTracker) -> Result<()> {
    let mut channel = Channel::open(stream).await?;
    channel.call(SELECT_CONFIRMS, &[&[0]]).await?;

    while let Some(message_id) = tracker.next_message_id() {
        channel.publish(random::pick(&QUEUES), message_id).await?;
        record_latency("AMQP confirm", channel.expect(ACK)).await?;
        tracker.record_acknowledged(message_id);
        random_pause().await;
    }
    Ok(())
}

/// Publishes one message to each queue in each AMQP transaction, and commits about four in five.
/// Tells the tracker which messages may be delivered.
async fn publish_transactions(stream: ClientStream, tracker: &DeliveryTracker) -> Result<()> {
    let mut channel = Channel::open(stream).await?;
    channel.call(SELECT_TRANSACTIONS, &[]).await?;

    while let Some(message_ids) = tracker.next_transaction(QUEUES.len()) {
        for (queue, message_id) in QUEUES.into_iter().zip(&message_ids) {
            channel.publish(queue, *message_id).await?;
            random_pause().await;
        }
        if random::one_in(5) {
            channel.call(ROLLBACK, &[]).await?;
            continue;
        }

        // A message can be delivered before the response to its commit arrives.
        tracker.record_commit_request(&message_ids);
        channel.send(COMMIT, &[]).await?;
        let response = record_latency("AMQP commit", channel.read_frame()).await?;
        // A broker that closes the channel has rejected the commit.
        if response.starts_with(&CLOSE_CHANNEL) {
            tracker.record_uncommitted(&message_ids);
        }
        ensure!(
            response == COMMIT_OK,
            "it answers {}",
            response.escape_ascii()
        );
        message_ids
            .iter()
            .for_each(|message_id| tracker.record_acknowledged(*message_id));
        history::increment("amqp_commits");
    }
    Ok(())
}

/// Consumes a queue, and reports each message that it acknowledges to the tracker. Sometimes
/// requeues a message, or crashes on purpose.
async fn consume(stream: ClientStream, queue: &[u8], tracker: &DeliveryTracker) -> Result<()> {
    let mut channel = Channel::open(stream).await?;
    channel
        .call(QOS, &[&[0; 4], &[0, random::pick(&[1, 20])], &[0]])
        .await?;
    channel
        .call(CONSUME, &[RESERVED, queue, CONSUMER_TAG, &[0], EMPTY_TABLE])
        .await?;

    loop {
        let delivery = channel.expect(DELIVER).await?;
        let tag = &delivery[CONSUMER_TAG.len()..][..8];
        let _header = channel.read_frame().await?;
        let body = channel.read_frame().await?;
        ensure!(
            !random::one_in(50),
            "it crashes before it has handled a message"
        );

        if random::one_in(10) {
            channel.send(REJECT, &[tag, REQUEUE]).await?;
        } else {
            tracker.record_received(&body);
            channel.send(ACK, &[tag, &[0]]).await?;
        }
    }
}

struct Channel {
    stream: ClientStream,
    /// 0 during the handshake.
    channel_id: u8,
}

impl Channel {
    /// Connects, opens a channel and declares the workload's queues.
    async fn open(stream: ClientStream) -> Result<Channel> {
        let mut channel = Channel::connect(stream).await?;
        for queue in QUEUES {
            channel
                .call(DECLARE, &[RESERVED, queue, DURABLE, EMPTY_TABLE])
                .await?;
        }
        Ok(channel)
    }

    /// Makes the AMQP 0-9-1 handshake as `guest`, and opens channel 1.
    async fn connect(mut stream: ClientStream) -> Result<Channel> {
        stream.write_all(b"AMQP\0\0\x09\x01").await?;
        let mut channel = Channel {
            stream,
            channel_id: 0,
        };
        channel.expect(START).await?;
        channel
            .send(
                START_OK,
                &[EMPTY_TABLE, b"\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"],
            )
            .await?;

        let limits = channel.expect(TUNE).await?;
        let no_heartbeat = [0, 0];
        channel
            .send(TUNE_OK, &[&limits[..6], &no_heartbeat])
            .await?;
        channel.call(OPEN, &[b"\x01/", RESERVED]).await?;

        channel.channel_id = 1;
        channel.call(OPEN_CHANNEL, &[&[0]]).await?;
        Ok(channel)
    }

    async fn publish(&mut self, queue: &[u8], message_id: u64) -> Result<()> {
        self.publish_with_flags(queue, message_id, 0).await
    }

    /// Publishes a persistent message to `queue` through the default exchange. The message's id is
    /// its body.
    async fn publish_with_flags(&mut self, queue: &[u8], message_id: u64, flags: u8) -> Result<()> {
        let body = message_id.to_string();
        let header = [
            &PUBLISH[..2],
            RESERVED,
            &(body.len() as u64).to_be_bytes(),
            PERSISTENT,
        ]
        .concat();

        self.send(PUBLISH, &[RESERVED, &[0], queue, &[flags]])
            .await?;
        self.write_frame(HEADER_FRAME, &header).await?;
        self.write_frame(BODY_FRAME, body.as_bytes()).await
    }

    /// Sends a method, and waits for its `-ok` method, whose id is one higher.
    async fn call(&mut self, method: Method, arguments: &[&[u8]]) -> Result<()> {
        self.send(method, arguments).await?;
        self.expect((u32::from_be_bytes(method) + 1).to_be_bytes())
            .await
            .map(drop)
    }

    async fn send(&mut self, method: Method, arguments: &[&[u8]]) -> Result<()> {
        self.write_frame(METHOD_FRAME, &[&method[..], &arguments.concat()].concat())
            .await
    }

    /// Reads the next frame, which must be `method`, and returns its arguments.
    async fn expect(&mut self, method: Method) -> Result<Vec<u8>> {
        let mut payload = self.read_frame().await?;
        ensure!(
            payload.starts_with(&method),
            "it says {}",
            payload.escape_ascii()
        );
        Ok(payload.split_off(method.len()))
    }

    async fn write_frame(&mut self, kind: u8, payload: &[u8]) -> Result<()> {
        let length = u32::try_from(payload.len())?.to_be_bytes();
        let frame = [
            &[kind, 0, self.channel_id][..],
            &length,
            payload,
            &[FRAME_END],
        ]
        .concat();
        Ok(self.stream.write_all(&frame).await?)
    }

    /// Returns the payload of the next frame.
    async fn read_frame(&mut self) -> Result<Vec<u8>> {
        let _kind_and_channel = read_bytes(&mut self.stream, 3).await?;
        let length = with_read_timeout(self.stream.read_u32()).await? as usize;
        let mut payload = read_bytes(&mut self.stream, length + 1).await?;
        assert_eq!(payload.pop(), Some(FRAME_END), "a frame of AMQP has no end");
        Ok(payload)
    }
}
