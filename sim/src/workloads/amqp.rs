//! AMQP 0-9-1 with two durable queues: a publisher with confirms, one whose transactions span both, and a consumer of each.

pub(super) mod purges;

use anyhow::{Result, ensure};
use broker::config::Protocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Clients;
use super::ledger::{Ledger, Promise};
use super::line::{Line, in_time, pause, read_bytes};
use crate::syncs::timed;
use crate::{dice, history};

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

/// Each name follows its length.
const QUEUES: [&[u8]; 2] = [b"\x06debits", b"\x07credits"];
const CONSUMER_TAG: &[u8] = b"\x01c";

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("amqp", Promise::AtLeastOnce);
    let consumer = |queue| {
        clients.dial("a consumer of AMQP", Protocol::AMQP, move |line| consume(line, queue, ledger))
    };

    tokio::join!(
        clients.dial("AMQP's publisher", Protocol::AMQP, |line| publish(line, ledger)),
        clients.dial("AMQP's committer", Protocol::AMQP, |line| commit(line, ledger)),
        consumer(QUEUES[0]),
        consumer(QUEUES[1]),
    );
    Ok(())
}

async fn publish(line: Line, ledger: &Ledger) -> Result<()> {
    let mut channel = Channel::open(line).await?;
    channel.call(SELECT_CONFIRMS, &[&[0]]).await?;

    while let Some(number) = ledger.next() {
        channel.publish(dice::pick(&QUEUES), number).await?;
        timed("AMQP confirm", channel.expect(ACK)).await?;
        ledger.confirm(number);
        pause().await;
    }
    Ok(())
}

async fn commit(line: Line, ledger: &Ledger) -> Result<()> {
    let mut channel = Channel::open(line).await?;
    channel.call(SELECT_TRANSACTIONS, &[]).await?;

    while let Some(numbers) = ledger.next_transaction(QUEUES.len()) {
        for (queue, number) in QUEUES.into_iter().zip(&numbers) {
            channel.publish(queue, *number).await?;
            pause().await;
        }
        if dice::one_in(5) {
            channel.call(ROLLBACK, &[]).await?;
            continue;
        }

        ledger.allow(&numbers);
        channel.send(COMMIT, &[]).await?;
        let answer = timed("AMQP commit", channel.read()).await?;
        if answer.starts_with(&CLOSE_CHANNEL) {
            ledger.forbid(&numbers);
        }
        ensure!(answer == COMMIT_OK, "it answers {}", answer.escape_ascii());
        numbers.iter().for_each(|number| ledger.confirm(*number));
        history::count("amqp_commits");
    }
    Ok(())
}

async fn consume(line: Line, queue: &[u8], ledger: &Ledger) -> Result<()> {
    let mut channel = Channel::open(line).await?;
    channel.call(QOS, &[&[0; 4], &[0, dice::pick(&[1, 20])], &[0]]).await?;
    channel.call(CONSUME, &[RESERVED, queue, CONSUMER_TAG, &[0], EMPTY_TABLE]).await?;

    loop {
        let delivery = channel.expect(DELIVER).await?;
        let tag = &delivery[CONSUMER_TAG.len()..][..8];
        let _header = channel.read().await?;
        let body = channel.read().await?;
        ensure!(!dice::one_in(50), "it crashes before it has handled a message");

        if dice::one_in(10) {
            channel.send(REJECT, &[tag, REQUEUE]).await?;
        } else {
            ledger.receive(&body);
            channel.send(ACK, &[tag, &[0]]).await?;
        }
    }
}

struct Channel {
    line: Line,
    /// 0 during the handshake.
    number: u8,
}

impl Channel {
    /// Also declares the queues.
    async fn open(line: Line) -> Result<Channel> {
        let mut channel = Channel::connect(line).await?;
        for queue in QUEUES {
            channel.call(DECLARE, &[RESERVED, queue, DURABLE, EMPTY_TABLE]).await?;
        }
        Ok(channel)
    }

    async fn connect(mut line: Line) -> Result<Channel> {
        line.write_all(b"AMQP\0\0\x09\x01").await?;
        let mut channel = Channel { line, number: 0 };
        channel.expect(START).await?;
        channel
            .send(START_OK, &[EMPTY_TABLE, b"\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"])
            .await?;

        let limits = channel.expect(TUNE).await?;
        let no_heartbeat = [0, 0];
        channel.send(TUNE_OK, &[&limits[..6], &no_heartbeat]).await?;
        channel.call(OPEN, &[b"\x01/", RESERVED]).await?;

        channel.number = 1;
        channel.call(OPEN_CHANNEL, &[&[0]]).await?;
        Ok(channel)
    }

    async fn publish(&mut self, queue: &[u8], number: u64) -> Result<()> {
        self.publish_with(queue, number, 0).await
    }

    async fn publish_with(&mut self, queue: &[u8], number: u64, flags: u8) -> Result<()> {
        let body = number.to_string();
        let header =
            [&PUBLISH[..2], RESERVED, &(body.len() as u64).to_be_bytes(), PERSISTENT].concat();

        self.send(PUBLISH, &[RESERVED, &[0], queue, &[flags]]).await?;
        self.write(HEADER_FRAME, &header).await?;
        self.write(BODY_FRAME, body.as_bytes()).await
    }

    /// Sends a method whose answer has the next number.
    async fn call(&mut self, method: Method, arguments: &[&[u8]]) -> Result<()> {
        self.send(method, arguments).await?;
        self.expect((u32::from_be_bytes(method) + 1).to_be_bytes()).await.map(drop)
    }

    async fn send(&mut self, method: Method, arguments: &[&[u8]]) -> Result<()> {
        self.write(METHOD_FRAME, &[&method[..], &arguments.concat()].concat()).await
    }

    /// Returns its arguments.
    async fn expect(&mut self, method: Method) -> Result<Vec<u8>> {
        let mut payload = self.read().await?;
        ensure!(payload.starts_with(&method), "it says {}", payload.escape_ascii());
        Ok(payload.split_off(method.len()))
    }

    async fn write(&mut self, kind: u8, payload: &[u8]) -> Result<()> {
        let length = u32::try_from(payload.len())?.to_be_bytes();
        let frame = [&[kind, 0, self.number][..], &length, payload, &[FRAME_END]].concat();
        Ok(self.line.write_all(&frame).await?)
    }

    /// Returns the payload of the next frame.
    async fn read(&mut self) -> Result<Vec<u8>> {
        let _kind_and_channel = read_bytes(&mut self.line, 3).await?;
        let length = in_time(self.line.read_u32()).await? as usize;
        let mut payload = read_bytes(&mut self.line, length + 1).await?;
        assert_eq!(payload.pop(), Some(FRAME_END), "a frame of AMQP has no end");
        Ok(payload)
    }
}
