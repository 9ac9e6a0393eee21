//! The links between hosts, with delays, short reads, resets and cuts in one direction.
//!
//! Each process has a network of its own, in which this file listens at the addresses of all other hosts. A task then carries the
//! bytes of each connection to the network of its target. A cut holds bytes back, as TCP does. Host 0 has the clients.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use broker::config::Protocol;
use env::JoinSet;
use env::clock::{Deadline, sleep};
use env::net::{Listener, Stream};
use env::sim::SimNet;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::{dice, history};

pub(crate) const CLIENTS: usize = 0;

pub(crate) const KAFKA_PORT: u16 = 9092;

const RETRANSMISSION_MS: RangeInclusive<u64> = 200..=800;
const CHUNK_BYTES: usize = 8 << 10;

pub(crate) fn address(host: usize, port: u16) -> SocketAddr {
    ([127, 0, 1, host as u8], port).into()
}

/// One direction between two hosts.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub from: usize,
    pub to: usize,
}

impl Link {
    fn back(self) -> Link {
        Link { from: self.to, to: self.from }
    }
}

/// How well a link works. Faults can overlap, so they are counted.
#[derive(Clone, Copy, Default)]
pub(crate) struct Quality {
    pub cuts: u32,
    /// Each adds random delays, so connections overtake each other.
    pub slowdowns: u64,
    /// What a cut has held back arrives late, and well before the end of its connection.
    pub holds_requests: bool,
    /// A connection ends when this changes.
    pub resets: u64,
    /// One in so many packets is lost. That delays its connection alone, and sometimes ends it.
    loses_one_in: Option<usize>,
    /// The sender has lost its power.
    is_muted: bool,
    /// A fixed delay, which lasts for the rest of the run.
    pub latency: Option<Duration>,
}

impl Quality {
    fn is_open(&self) -> bool {
        self.cuts == 0 && !self.is_muted
    }
}

pub(crate) struct Network {
    runtime: Handle,
    /// The network of each running process.
    processes: BTreeMap<usize, Arc<SimNet>>,
    qualities: BTreeMap<Link, watch::Sender<Quality>>,
    /// Dropping these ends the connections that `from` has opened, and refuses new ones.
    acceptors: BTreeMap<Link, JoinSet<()>>,
}

impl Network {
    pub(crate) fn new(runtime: Handle) -> Network {
        Network {
            runtime,
            processes: BTreeMap::new(),
            qualities: BTreeMap::new(),
            acceptors: BTreeMap::new(),
        }
    }

    /// Connects a new process with all others. A tick has to pass after the host's last [`Network::detach`].
    pub(crate) fn attach(&mut self, host: usize, net: Arc<SimNet>) -> io::Result<()> {
        self.set_muted(host, false);
        let others = Vec::from_iter(self.processes.keys().copied());
        self.processes.insert(host, net);

        for other in others {
            let link = Link { from: host, to: other };
            self.open(link)?;
            self.open(link.back())?;
        }
        Ok(())
    }

    /// Tells all others that a host's process is gone.
    pub(crate) fn detach(&mut self, host: usize) {
        self.processes.remove(&host);
        self.acceptors.retain(|link, _| link.from != host && link.to != host);
    }

    /// Holds back all that a host's process has sent, until [`Network::detach`] drops it.
    pub(crate) fn mute(&mut self, host: usize) {
        self.set_muted(host, true);
    }

    fn set_muted(&self, host: usize, is_muted: bool) {
        for (_, quality) in self.qualities.iter().filter(|(link, _)| link.from == host) {
            quality.send_modify(|quality| quality.is_muted = is_muted);
        }
    }

    /// Sets the packet loss between all nodes.
    pub(crate) fn lose_packets(&mut self, one_in: Option<usize>) {
        for (_, quality) in
            self.qualities.iter().filter(|(link, _)| link.from != CLIENTS && link.to != CLIENTS)
        {
            quality.send_modify(|quality| quality.loses_one_in = one_in);
        }
    }

    pub(crate) fn change(&mut self, link: Link, change: impl FnOnce(&mut Quality)) {
        self.qualities.entry(link).or_default().send_modify(change);
    }

    fn open(&mut self, link: Link) -> io::Result<()> {
        let route = Route {
            link,
            target: self.processes[&link.to].clone(),
            there: self.qualities.entry(link).or_default().subscribe(),
            back: self.qualities.entry(link.back()).or_default().subscribe(),
        };

        let _entered = self.runtime.enter();
        let for_clients =
            Protocol::ALL.iter().filter(|_| link.from == CLIENTS).map(|protocol| protocol.port);
        for port in for_clients.chain([KAFKA_PORT]) {
            let listener =
                Listener::Simulated(self.processes[&link.from].listen(address(link.to, port))?);
            self.acceptors.entry(link).or_default().spawn(route.clone().accept(listener, port));
        }
        Ok(())
    }
}

/// The way from one process to another.
#[derive(Clone)]
struct Route {
    link: Link,
    target: Arc<SimNet>,
    there: watch::Receiver<Quality>,
    back: watch::Receiver<Quality>,
}

impl Route {
    async fn accept(self, mut listener: Listener, port: u16) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            connections.spawn(self.clone().carry(stream, port));
        }
    }

    async fn carry(mut self, near: Stream, port: u16) {
        _ = self.there.wait_for(Quality::is_open).await;
        let Ok(far) = self.target.connect(address(self.link.to, port)) else { return };

        let (from_near, to_near) = split(near);
        let (from_far, to_far) = split(Stream::Simulated(far));
        let there = copy(self.link, self.there.clone(), from_near, to_far);
        let quality = self.there.clone();
        let back = async {
            let copied = copy(self.link.back(), self.back, from_far, to_near).await;
            // Held requests still arrive after their sender has closed the connection.
            if quality.borrow().holds_requests { Ok(()) } else { copied }
        };
        let resets = self.there.borrow().resets;
        tokio::select! {
            _ = async { tokio::try_join!(there, back) } => {}
            _ = self.there.wait_for(|quality| quality.resets != resets) => {}
        }
    }
}

async fn copy(
    link: Link,
    mut quality: watch::Receiver<Quality>,
    mut source: ReadHalf<Stream>,
    mut target: WriteHalf<Stream>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let wanted = if dice::one_in(50) { 1 + dice::below(16) } else { CHUNK_BYTES };
        let count = source.read(&mut buffer[..wanted]).await?;

        let Quality { slowdowns, loses_one_in, latency, .. } = *quality.borrow();
        if let Some(latency) = latency {
            return copy_after(latency, buffer[..count].chain(source), target).await;
        }
        if loses_one_in.is_some_and(dice::one_in) {
            sleep(dice::ms(RETRANSMISSION_MS)).await;
            // Once for each message. With a chance for each chunk, only one megabyte in 77 would arrive.
            if count < wanted && dice::one_in(3) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
        }
        sleep(dice::ms(0..=1 + slowdowns * dice::pick(&[0, 0, 20, 500]))).await;
        let was_cut = !quality.borrow().is_open();
        _ = quality.wait_for(Quality::is_open).await;
        let is_held = was_cut && quality.borrow().holds_requests;
        if is_held {
            sleep(dice::ms(0..=dice::pick(&[0, 0, 3_000]))).await;
        }
        history::digest((link, &buffer[..count]));
        if count == 0 {
            return target.shutdown().await;
        }
        target.write_all(&buffer[..count]).await?;
        if is_held {
            sleep(dice::ms(0..=500)).await;
        }
    }
}

/// Many chunks are under way at once, as on a long wire.
async fn copy_after(
    latency: Duration,
    mut source: impl AsyncRead + Unpin,
    mut target: WriteHalf<Stream>,
) -> io::Result<()> {
    let (sender, mut wire) = mpsc::unbounded_channel();
    let reading = async move {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if source.read_buf(&mut chunk).await? == 0 {
                return Ok(());
            }
            _ = sender.send((Deadline::after(Duration::ZERO), chunk));
        }
    };

    let writing = async {
        while let Some((sent, chunk)) = wire.recv().await {
            sleep(latency.saturating_sub(sent.elapsed())).await;
            target.write_all(&chunk).await?;
        }
        target.shutdown().await
    };
    tokio::try_join!(reading, writing).map(drop)
}
