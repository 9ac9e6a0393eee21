//! Purges, deletes and redeclares a queue, and checks that no such request takes a later message.
//!
//! The owner clears its queue, publishes a message, waits, and gets the message. It gives up on a
//! slow node. If the cluster has fenced that node, its request is void, and the owner goes on with
//! the same queue. Otherwise the outcome is still open, so it takes another queue. Meanwhile, a
//! janitor deletes the queue whenever it is empty.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use env::clock::{Deadline, sleep, timeout};

use super::{
    ACK, CLOSE_CHANNEL, Channel, DECLARE, DURABLE, EMPTY_TABLE, Method, RESERVED, SELECT_CONFIRMS,
};
use crate::workloads::Clients;
use crate::workloads::line::pause;
use crate::{dice, epochs, history};

const PURGE: Method = [0, 50, 0, 30];
const DELETE: Method = [0, 50, 0, 40];
const GET: Method = [0, 60, 0, 70];
const GET_OK: Method = [0, 60, 0, 71];
const GET_EMPTY: Method = [0, 60, 0, 72];
const IF_EMPTY: &[u8] = &[2];
const MANDATORY: u8 = 1;
const NOT_FOUND: [u8; 2] = 404_u16.to_be_bytes();

/// How long the owner waits for a node to clear the queue, and then for that node's fencing.
const PATIENCE: Duration = Duration::from_secs(1);
const FENCED_WITHIN: Duration = Duration::from_secs(4);

/// The number of the owner's queue.
static QUEUE: AtomicU64 = AtomicU64::new(0);

/// The name of the owner's queue, after its length.
fn queue_name() -> Vec<u8> {
    format!("\x0apurged{:04}", QUEUE.load(Relaxed)).into_bytes()
}

pub(in crate::workloads) async fn run(clients: &'static Clients) -> Result<()> {
    tokio::join!(
        own(clients),
        clients.dial("the janitor of AMQP", Protocol::AMQP, delete_if_empty)
    );
    Ok(())
}

async fn delete_if_empty(line: crate::workloads::line::Line) -> Result<()> {
    let mut channel = Channel::connect(line).await?;
    loop {
        sleep(dice::ms(0..=3_000)).await;
        channel.call(DELETE, &[RESERVED, &queue_name(), IF_EMPTY]).await?;
    }
}

async fn own(clients: &'static Clients) {
    for number in 1.. {
        if let Err(error) = round(clients, number).await {
            history::note(&format!("the owner of a queue tries again: {error:#}"));
        }
        pause().await;
    }
}

async fn round(clients: &'static Clients, number: u64) -> Result<()> {
    // Some rounds only clear, so that a fault is likely to find such a request under way.
    let (node, mut channel) = open(clients).await?;
    let mut is_void = false;
    for _ in 0..=dice::below(30) {
        let epoch = epochs::newest(node);
        if !matches!(timeout(PATIENCE, clear(&mut channel)).await, Some(Ok(()))) {
            is_void = true;
            drop(channel);
            until_void(node, epoch).await?;
            history::count("void_requests");
            break;
        }
        sleep(dice::ms(0..=100)).await;
    }

    let queue = queue_name();
    let mut channel = loop {
        if let Some(Ok((_, channel))) = timeout(PATIENCE, open(clients)).await {
            break channel;
        }
        pause().await;
    };
    channel.call(SELECT_CONFIRMS, &[&[0]]).await?;
    channel.publish_with(&queue, number, MANDATORY).await?;
    channel.expect(ACK).await?;

    sleep(dice::ms(if is_void { 4_000..=8_000 } else { 0..=200 })).await;
    let has_message = get_until(&mut channel, &queue, number).await?;
    assert!(has_message, "{} has lost the confirmed message {number}", queue.escape_ascii());
    history::count("purges");
    Ok(())
}

/// Connects to any node, and declares the queue.
async fn open(clients: &'static Clients) -> Result<(usize, Channel)> {
    let (node, line) = clients.connect_to_any(Protocol::AMQP).await?;
    let mut channel = Channel::connect(line).await?;
    channel.call(DECLARE, &[RESERVED, &queue_name(), DURABLE, EMPTY_TABLE]).await?;
    Ok((node, channel))
}

async fn clear(channel: &mut Channel) -> Result<()> {
    let queue = queue_name();
    if dice::one_in(8) {
        channel.call(DELETE, &[RESERVED, &queue, &[0]]).await?;
    }
    channel.call(DECLARE, &[RESERVED, &queue, DURABLE, EMPTY_TABLE]).await?;
    channel.call(PURGE, &[RESERVED, &queue, &[0]]).await
}

/// Waits until all nodes know that `epoch` of `node` is over. Otherwise takes another queue.
async fn until_void(node: usize, epoch: broker::link::NodeEpoch) -> Result<()> {
    let end = Deadline::after(FENCED_WITHIN);
    while epochs::known_to_all(node) <= epoch {
        if end.has_passed() {
            QUEUE.fetch_add(1, Relaxed);
            anyhow::bail!("node {node} may still clear the queue");
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Takes messages until it has `number`. Returns false if the queue is empty or gone before that.
async fn get_until(channel: &mut Channel, queue: &[u8], number: u64) -> Result<bool> {
    loop {
        channel.send(GET, &[RESERVED, queue, &[0]]).await?;
        let answer = channel.read().await?;
        let is_gone =
            answer.strip_prefix(&CLOSE_CHANNEL).is_some_and(|rest| rest.starts_with(&NOT_FOUND));
        if is_gone || answer.starts_with(&GET_EMPTY) {
            return Ok(false);
        }

        ensure!(answer.starts_with(&GET_OK), "it says {}", answer.escape_ascii());
        let tag = answer.get(GET_OK.len()..GET_OK.len() + 8).context("a tag")?;
        let _header = channel.read().await?;
        let body = channel.read().await?;
        channel.send(ACK, &[tag, &[0]]).await?;
        if body == number.to_string().as_bytes() {
            return Ok(true);
        }
    }
}
