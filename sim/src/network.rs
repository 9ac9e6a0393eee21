//! The links between hosts, with delays, short reads, resets and cuts in one direction.
//!
//! Each process has a network of its own, in which this file listens at the addresses of all other
//! hosts. A task then carries the bytes of each connection to the network of its target. A cut
//! holds bytes back, as TCP does. Host 0 has the clients.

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

use crate::{history, random};

pub(crate) const CLIENT_HOST: usize = 0;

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
    fn reversed(self) -> Link {
        Link {
            from: self.to,
            to: self.from,
        }
    }
}

/// How well a link works. Faults can overlap, so they are counted.
#[derive(Clone, Copy, Default)]
pub(crate) struct LinkState {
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

impl LinkState {
    fn is_open(&self) -> bool {
        self.cuts == 0 && !self.is_muted
    }
}

pub(crate) struct Network {
    runtime: Handle,
    /// The network of each running process.
    processes: BTreeMap<usize, Arc<SimNet>>,
    link_states: BTreeMap<Link, watch::Sender<LinkState>>,
    /// Dropping these ends the connections that `from` has opened, and refuses new ones.
    acceptors: BTreeMap<Link, JoinSet<()>>,
}

impl Network {
    pub(crate) fn new(runtime: Handle) -> Network {
        Network {
            runtime,
            processes: BTreeMap::new(),
            link_states: BTreeMap::new(),
            acceptors: BTreeMap::new(),
        }
    }

    /// Connects the new process of `host` with all other processes. A tick has to pass after the
    /// host's last [`Network::detach`].
    pub(crate) fn attach(&mut self, host: usize, net: Arc<SimNet>) -> io::Result<()> {
        self.set_muted(host, false);
        let peers = Vec::from_iter(self.processes.keys().copied());
        self.processes.insert(host, net);

        for peer in peers {
            let link = Link {
                from: host,
                to: peer,
            };
            self.open_link(link)?;
            self.open_link(link.reversed())?;
        }
        Ok(())
    }

    /// Tells all others that a host's process is gone.
    pub(crate) fn detach(&mut self, host: usize) {
        self.processes.remove(&host);
        self.acceptors
            .retain(|link, _| link.from != host && link.to != host);
    }

    /// Holds back all that a host's process has sent, until [`Network::detach`] drops it.
    pub(crate) fn mute(&mut self, host: usize) {
        self.set_muted(host, true);
    }

    fn set_muted(&self, host: usize, is_muted: bool) {
        for (_, quality) in self
            .link_states
            .iter()
            .filter(|(link, _)| link.from == host)
        {
            quality.send_modify(|quality| quality.is_muted = is_muted);
        }
    }

    /// Makes each link between two nodes lose one in `one_in` packets, or none. The links of
    /// clients lose none.
    pub(crate) fn set_packet_loss(&mut self, one_in: Option<usize>) {
        for (_, quality) in self
            .link_states
            .iter()
            .filter(|(link, _)| link.from != CLIENT_HOST && link.to != CLIENT_HOST)
        {
            quality.send_modify(|quality| quality.loses_one_in = one_in);
        }
    }

    pub(crate) fn update_link(&mut self, link: Link, change: impl FnOnce(&mut LinkState)) {
        self.link_states
            .entry(link)
            .or_default()
            .send_modify(change);
    }

    /// Listens at the target's addresses in the source's private network, and forwards each
    /// connection to the target. Nodes reach only the Kafka port, and clients the port of each
    /// protocol.
    fn open_link(&mut self, link: Link) -> io::Result<()> {
        let route = Route {
            link,
            target: self.processes[&link.to].clone(),
            outbound: self.link_states.entry(link).or_default().subscribe(),
            inbound: self
                .link_states
                .entry(link.reversed())
                .or_default()
                .subscribe(),
        };

        let _entered = self.runtime.enter();
        let client_ports = Protocol::ALL
            .iter()
            .filter(|_| link.from == CLIENT_HOST)
            .map(|protocol| protocol.port);
        for port in client_ports.chain([KAFKA_PORT]) {
            let listener =
                Listener::Simulated(self.processes[&link.from].listen(address(link.to, port))?);
            self.acceptors
                .entry(link)
                .or_default()
                .spawn(route.clone().accept_connections(listener, port));
        }
        Ok(())
    }
}

/// The way from one process to another.
#[derive(Clone)]
struct Route {
    link: Link,
    target: Arc<SimNet>,
    outbound: watch::Receiver<LinkState>,
    inbound: watch::Receiver<LinkState>,
}

impl Route {
    async fn accept_connections(self, mut listener: Listener, port: u16) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            // Frees the tasks of connections that have ended.
            while connections.try_join_next().is_some() {}
            connections.spawn(self.clone().proxy(stream, port));
        }
    }

    /// Connects to the target process once the link is up, and copies bytes in both directions
    /// until the connection ends or the link is reset.
    async fn proxy(mut self, source: Stream, port: u16) {
        _ = self.outbound.wait_for(LinkState::is_open).await;
        let Ok(target) = self.target.connect(address(self.link.to, port)) else {
            return;
        };

        let (source_reader, source_writer) = split(source);
        let (target_reader, target_writer) = split(Stream::Simulated(target));
        let requests = copy_with_faults(
            self.link,
            self.outbound.clone(),
            source_reader,
            target_writer,
        );
        let quality = self.outbound.clone();
        let responses = async {
            let result = copy_with_faults(
                self.link.reversed(),
                self.inbound,
                target_reader,
                source_writer,
            )
            .await;
            // Held requests still arrive after their sender has closed the connection.
            if quality.borrow().holds_requests {
                Ok(())
            } else {
                result
            }
        };
        let initial_resets = self.outbound.borrow().resets;
        tokio::select! {
            _ = async { tokio::try_join!(requests, responses) } => {}
            _ = self.outbound.wait_for(|quality| quality.resets != initial_resets) => {}
        }
    }
}

/// Copies one direction of a connection, and simulates the state of its link: short reads, delays,
/// lost packets and cuts.
async fn copy_with_faults(
    link: Link,
    mut quality: watch::Receiver<LinkState>,
    mut source: ReadHalf<Stream>,
    mut target: WriteHalf<Stream>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let read_limit = if random::one_in(50) {
            1 + random::below(16)
        } else {
            CHUNK_BYTES
        };
        let bytes_read = source.read(&mut buffer[..read_limit]).await?;

        let LinkState {
            slowdowns,
            loses_one_in,
            latency,
            ..
        } = *quality.borrow();
        if let Some(latency) = latency {
            return copy_with_latency(latency, buffer[..bytes_read].chain(source), target).await;
        }
        // A lost packet shows as the delay of its retransmission, and sometimes as a reset.
        if loses_one_in.is_some_and(random::one_in) {
            sleep(random::millis(RETRANSMISSION_MS)).await;
            // Only the last chunk of a message can be reset. With a chance for each chunk, only one
            // megabyte in 77 would arrive.
            if bytes_read < read_limit && random::one_in(3) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
        }
        sleep(random::millis(
            0..=1 + slowdowns * random::pick(&[0, 0, 20, 500]),
        ))
        .await;
        let was_cut = !quality.borrow().is_open();
        _ = quality.wait_for(LinkState::is_open).await;
        let arrives_late = was_cut && quality.borrow().holds_requests;
        if arrives_late {
            sleep(random::millis(0..=random::pick(&[0, 0, 3_000]))).await;
        }
        history::add_to_hash((link, &buffer[..bytes_read]));
        if bytes_read == 0 {
            return target.shutdown().await;
        }
        target.write_all(&buffer[..bytes_read]).await?;
        // The end of the connection must come well after the late request.
        if arrives_late {
            sleep(random::millis(0..=500)).await;
        }
    }
}

/// Copies bytes, and delays each chunk by `latency`. Many chunks are in flight at once, as on a
/// long wire.
async fn copy_with_latency(
    latency: Duration,
    mut source: impl AsyncRead + Unpin,
    mut target: WriteHalf<Stream>,
) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::unbounded_channel();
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
        while let Some((sent_at, chunk)) = in_flight.recv().await {
            sleep(latency.saturating_sub(sent_at.elapsed())).await;
            target.write_all(&chunk).await?;
        }
        target.shutdown().await
    };
    tokio::try_join!(reading, writing).map(drop)
}
