//! The connection of a small client, which goes to any node and gives up on one that is silent.

use std::time::Duration;

use anyhow::{Context, Result};
use env::clock::{sleep, timeout};
use env::net::Stream;
use tokio::io::{AsyncReadExt, BufReader};

use crate::{history, random};

pub(super) type ClientStream = BufReader<Stream>;

const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Repeats `attempt` with random pauses until it succeeds. `client` names it in the log.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
    client: &str,
    attempt: impl Fn() -> F,
) -> T {
    loop {
        match attempt().await {
            Ok(outcome) => return outcome,
            Err(error) => history::log(&format!("{client} tries again: {error:#}")),
        }
        sleep(random::millis(10..=300)).await;
    }
}

pub(super) async fn with_read_timeout<T>(
    reading: impl Future<Output = std::io::Result<T>>,
) -> Result<T> {
    Ok(timeout(READ_TIMEOUT, reading)
        .await
        .context("it is silent")??)
}

pub(super) async fn read_bytes(stream: &mut ClientStream, count: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    with_read_timeout(stream.read_exact(&mut bytes)).await?;
    Ok(bytes)
}

/// The time between two messages. Some come in bursts.
pub(super) async fn random_pause() {
    sleep(random::millis(0..=random::pick(&[5, 600]))).await;
}
