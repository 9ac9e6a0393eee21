//! The connection of a small client, which goes to any node and gives up on one that is silent.

use std::time::Duration;

use anyhow::{Context, Result};
use env::Net;
use env::clock::{sleep, timeout};
use env::net::Stream;
use tokio::io::BufReader;

use crate::network::address;
use crate::{dice, history};

pub(super) type Line = BufReader<Stream>;

const SILENCE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Dialer {
    pub net: Net,
    pub size: usize,
}

impl Dialer {
    /// Runs `session` on one connection after another, until it succeeds.
    pub(super) async fn repeat<F: Future<Output = Result<()>>>(
        &self,
        client: &str,
        port: u16,
        session: impl Fn(Line) -> F,
    ) {
        loop {
            let node = 1 + dice::below(self.size);
            if let Ok(stream) = self.net.connect(address(node, port)).await {
                match session(BufReader::new(stream)).await {
                    Ok(()) => return,
                    Err(error) => history::note(&format!("{client} leaves node {node}: {error:#}")),
                }
            }
            sleep(dice::ms(10..=300)).await;
        }
    }
}

pub(super) async fn in_time<T>(reading: impl Future<Output = std::io::Result<T>>) -> Result<T> {
    Ok(timeout(SILENCE_MAX, reading).await.context("it is silent")??)
}
