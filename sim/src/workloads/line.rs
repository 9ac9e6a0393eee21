//! The connection of a small client, which goes to any node and gives up on one that is silent.

use std::time::Duration;

use anyhow::{Context, Result};
use broker::config::Protocol;
use env::clock::{sleep, timeout};
use env::net::Stream;
use tokio::io::{AsyncReadExt, BufReader};

use super::Clients;
use crate::network::address;
use crate::{dice, history};

pub(super) type Line = BufReader<Stream>;

const SILENCE_MAX: Duration = Duration::from_secs(5);

impl Clients {
    /// Connects to any node, and returns its number too.
    pub(super) async fn connect_to_any(&self, protocol: Protocol) -> Result<(usize, Line)> {
        let node = 1 + dice::below(self.plan.size);
        Ok((node, BufReader::new(self.env.net.connect(address(node, protocol.port)).await?)))
    }

    /// Runs `session` on one connection after another, until it succeeds.
    pub(super) async fn dial<F: Future<Output = Result<()>>>(
        &self,
        client: &str,
        protocol: Protocol,
        session: impl Fn(Line) -> F,
    ) {
        retry(client, || async {
            let (node, line) = self.connect_to_any(protocol).await?;
            tracing::debug!("{client} connects to node {node}");
            session(line).await.with_context(|| format!("node {node}"))
        })
        .await;
    }
}

/// Repeats an attempt until it succeeds.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
    client: &str,
    attempt: impl Fn() -> F,
) -> T {
    loop {
        match attempt().await {
            Ok(outcome) => return outcome,
            Err(error) => history::note(&format!("{client} tries again: {error:#}")),
        }
        sleep(dice::ms(10..=300)).await;
    }
}

pub(super) async fn in_time<T>(reading: impl Future<Output = std::io::Result<T>>) -> Result<T> {
    Ok(timeout(SILENCE_MAX, reading).await.context("it is silent")??)
}

pub(super) async fn read_bytes(line: &mut Line, count: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    in_time(line.read_exact(&mut bytes)).await?;
    Ok(bytes)
}

/// The time between two messages. Some come in bursts.
pub(super) async fn pause() {
    sleep(dice::ms(0..=dice::pick(&[5, 600]))).await;
}
