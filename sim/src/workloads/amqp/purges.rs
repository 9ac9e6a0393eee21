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
use crate::workloads::clients::Clients;
use crate::workloads::connection::{ClientStream, random_pause};
use crate::{epochs, history, random};

const PURGE: Method = [0, 50, 0, 30];
const DELETE: Method = [0, 50, 0, 40];
const GET: Method = [0, 60, 0, 70];
const GET_OK: Method = [0, 60, 0, 71];
const GET_EMPTY: Method = [0, 60, 0, 72];
const IF_EMPTY: &[u8] = &[2];
const MANDATORY: u8 = 1;
const NOT_FOUND: [u8; 2] = 404_u16.to_be_bytes();

/// How long the owner waits for a node to clear the queue, and then for that node's fencing.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const FENCING_TIMEOUT: Duration = Duration::from_secs(4);

/// The number of the owner's queue.
static QUEUE_INDEX: AtomicU64 = AtomicU64::new(0);

/// The name of the owner's queue, after its length.
fn queue_name() -> Vec<u8> {
    format!("\x0apurged{:04}", QUEUE_INDEX.load(Relaxed)).into_bytes()
}

pub(in crate::workloads) async fn run(clients: &'static Clients) -> Result<()> {
    tokio::join!(
        run_queue_owner(clients),
        clients.run_with_reconnect("the janitor of AMQP", Protocol::AMQP, delete_if_empty)
    );
    Ok(())
}

async fn delete_if_empty(stream: ClientStream) -> Result<()> {
    let mut channel = Channel::connect(stream).await?;
    loop {
        sleep(random::millis(0..=3_000)).await;
        channel
            .call(DELETE, &[RESERVED, &queue_name(), IF_EMPTY])
            .await?;
    }
}

async fn run_queue_owner(clients: &'static Clients) {
    for message_id in 1..u64::MAX {
        if let Err(error) = purge_then_publish(clients, message_id).await {
            history::log(&format!("the owner of a queue tries again: {error:#}"));
        }
        random_pause().await;
    }
}

/// Purges the queue repeatedly, then publishes a message, and checks that it can still get that
/// message. If a purge fails or times out, it waits until that node is fenced. The purge must then
/// never take effect, however late it arrives.
async fn purge_then_publish(clients: &'static Clients, message_id: u64) -> Result<()> {
    // Many purges in a row make it likely that a fault finds one in flight.
    let (node, mut channel) = connect_and_declare(clients).await?;
    let mut has_abandoned_purge = false;
    for _ in 0..=random::below(30) {
        let epoch = epochs::newest_epoch(node);
        if !matches!(
            timeout(REQUEST_TIMEOUT, purge_queue(&mut channel)).await,
            Some(Ok(()))
        ) {
            has_abandoned_purge = true;
            drop(channel);
            wait_until_fenced(node, epoch).await?;
            history::increment("void_requests");
            break;
        }
        sleep(random::millis(0..=100)).await;
    }

    let queue = queue_name();
    let mut channel = loop {
        if let Some(Ok((_, channel))) = timeout(REQUEST_TIMEOUT, connect_and_declare(clients)).await
        {
            break channel;
        }
        random_pause().await;
    };
    channel.call(SELECT_CONFIRMS, &[&[0]]).await?;
    channel
        .publish_with_flags(&queue, message_id, MANDATORY)
        .await?;
    channel.expect(ACK).await?;

    // An abandoned purge needs time to arrive.
    sleep(random::millis(if has_abandoned_purge {
        4_000..=8_000
    } else {
        0..=200
    }))
    .await;
    let has_message = drain_until_message(&mut channel, &queue, message_id).await?;
    assert!(
        has_message,
        "{} has lost the confirmed message {message_id}",
        queue.escape_ascii()
    );
    history::increment("purges");
    Ok(())
}

/// Connects to a random node, and declares the queue. Returns the node's id and the channel.
async fn connect_and_declare(clients: &'static Clients) -> Result<(usize, Channel)> {
    let (node, stream) = clients.connect_to_any(Protocol::AMQP).await?;
    let mut channel = Channel::connect(stream).await?;
    channel
        .call(DECLARE, &[RESERVED, &queue_name(), DURABLE, EMPTY_TABLE])
        .await?;
    Ok((node, channel))
}

/// Declares and purges the queue. Sometimes deletes it first.
async fn purge_queue(channel: &mut Channel) -> Result<()> {
    let queue = queue_name();
    if random::one_in(8) {
        channel.call(DELETE, &[RESERVED, &queue, &[0]]).await?;
    }
    channel
        .call(DECLARE, &[RESERVED, &queue, DURABLE, EMPTY_TABLE])
        .await?;
    channel.call(PURGE, &[RESERVED, &queue, &[0]]).await
}

/// Waits until all other nodes know a broker epoch of `node` after `epoch`, so that they reject its
/// earlier requests. On a timeout, an old purge may still take effect. So it moves the workload to
/// a new queue, and fails.
async fn wait_until_fenced(node: usize, epoch: broker::link::NodeEpoch) -> Result<()> {
    let deadline = Deadline::after(FENCING_TIMEOUT);
    while epochs::epoch_known_to_all(node) <= epoch {
        if deadline.has_passed() {
            QUEUE_INDEX.fetch_add(1, Relaxed);
            anyhow::bail!("node {node} may still clear the queue");
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Gets and acknowledges messages of `queue` until it has the one with `message_id`. Returns false
/// if the queue is empty or deleted before that.
async fn drain_until_message(channel: &mut Channel, queue: &[u8], message_id: u64) -> Result<bool> {
    loop {
        channel.send(GET, &[RESERVED, queue, &[0]]).await?;
        let response = channel.read_frame().await?;
        let is_gone = response
            .strip_prefix(&CLOSE_CHANNEL)
            .is_some_and(|rest| rest.starts_with(&NOT_FOUND));
        if is_gone || response.starts_with(&GET_EMPTY) {
            return Ok(false);
        }

        ensure!(
            response.starts_with(&GET_OK),
            "it says {}",
            response.escape_ascii()
        );
        let tag = response
            .get(GET_OK.len()..GET_OK.len() + 8)
            .context("a tag")?;
        let _header = channel.read_frame().await?;
        let body = channel.read_frame().await?;
        channel.send(ACK, &[tag, &[0]]).await?;
        if body == message_id.to_string().as_bytes() {
            return Ok(true);
        }
    }
}
