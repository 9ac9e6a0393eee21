//! The floor server: does only what no broker can avoid.
//!
//! It receives requests, checks the CRC-32C of each batch, sets its base offset, writes it to the
//! partition's file, and responds. It serves fetches from the same files. It is a practical lower
//! bound to compare brokers with, not a product: alone it never syncs. It keeps nothing after it
//! exits, overwrites full files from the start, lets clients use unlimited memory, and supports
//! only the requests that the generator and the runner send.
//!
//! With followers, it responds only when they and it have synced the batch (`replicator`).
//!
//! It has one thread and one epoll. A fetch without data is parked until an append or until its
//! timeout.

mod output;
mod partition;
mod replicator;
mod serve;

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::clock;
use crate::input::{ReadOutcome, ReceiveBuffer};
use crate::poller::{Interest, Poller, Ready};

pub use replicator::follow;

use output::ResponseBuffer;
use replicator::Replicator;
use serve::{Handled, Store};

/// The token of the listener. Connections have lower tokens.
const LISTENER: usize = usize::MAX >> 1;
const INPUT_BYTES: usize = 256 << 10;
/// How often the server checks whether it should stop, in nanoseconds.
const STOP_CHECK_INTERVAL_NS: u64 = 50_000_000;

/// The address and the files of a floor server.
#[derive(Clone, Debug)]
pub struct FloorOptions {
    /// The address to listen on. Port 0 selects a free port.
    pub address: SocketAddr,
    /// The directory of the partitions' files. It is created if missing.
    pub dir: PathBuf,
    /// The size in bytes at which a partition's file is overwritten from the start.
    pub file_bytes_max: u64,
}

/// A minimal Kafka server that gives a lower bound for a broker's cost. It is listening, but not
/// yet running.
pub struct Floor {
    listener: TcpListener,
    poller: Poller,
    store: Store,
    replicator: Option<Replicator>,
    connections: HashMap<usize, Connection>,
    next_token: usize,
    /// The connections whose fetch is waiting for an append.
    parked: Vec<usize>,
    stop: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    input: ReceiveBuffer,
    /// Responses that have not been written yet.
    output: ResponseBuffer,
    is_write_blocked: bool,
    parked: Option<serve::WaitingFetch>,
}

impl Floor {
    /// Binds the listener of this minimal baseline server, and creates its data directory.
    ///
    /// # Errors
    /// If the address is in use or the directory cannot be created.
    pub fn bind(options: &FloorOptions) -> io::Result<Self> {
        let listener = TcpListener::bind(options.address)?;
        listener.set_nonblocking(true)?;
        let poller = Poller::new()?;
        poller.add(&listener, LISTENER)?;

        let store = Store::new(options, listener.local_addr()?)?;
        Ok(Floor {
            listener,
            poller,
            store,
            replicator: None,
            connections: HashMap::new(),
            next_token: 0,
            parked: Vec::new(),
            stop: Arc::new(AtomicBool::new(false)),
        })
    }

    /// The address the server listens on.
    ///
    /// # Errors
    /// If the system cannot report it.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// A flag that makes [`Floor::run`] return when set to true.
    #[must_use]
    pub fn stop_flag(&self) -> Arc<AtomicBool> {
        self.stop.clone()
    }

    /// Responds to a produce request only once this server and these followers have synced it.
    ///
    /// # Errors
    /// If a follower cannot be reached, or the file cannot be written.
    pub fn with_followers(mut self, followers: &[SocketAddr], dir: &Path) -> io::Result<Self> {
        self.replicator = Some(Replicator::connect(dir, followers)?);
        Ok(self)
    }

    /// After `after` successful appends or commits, fails all others with this error code. For
    /// tests that must notice such errors.
    #[must_use]
    pub fn failing_with(mut self, code: i16, after: u64) -> Self {
        self.store.fail_with(code, after);
        self
    }

    /// Runs the event loop until the stop flag is set: accepts connections, handles requests,
    /// replicates their batches, and completes waiting fetches.
    ///
    /// # Errors
    /// If the epoll or the listener fails. A client's mistake only closes its connection.
    pub fn run(mut self) -> io::Result<()> {
        let mut ready: Vec<Ready> = Vec::new();
        while !self.stop.load(Ordering::Relaxed) {
            let now = clock::now_ns();
            let wake_at = self
                .earliest_fetch_deadline()
                .unwrap_or(u64::MAX)
                .min(now + STOP_CHECK_INTERVAL_NS);
            // Round the time up, so that the timer is not reset at every wake-up.
            let wake_at = wake_at.next_multiple_of(1_000_000);
            self.poller.wait(Some(wake_at), now, &mut ready)?;

            for event in &ready {
                if event.token == LISTENER {
                    self.accept()?;
                    continue;
                }
                if !self.handle_event(*event) {
                    self.close(event.token);
                }
            }

            self.replicate_and_respond(&ready)?;
            self.complete_waiting_fetches()?;
        }
        Ok(())
    }

    /// Syncs the requests of this iteration locally and on all followers, and only then sends their
    /// responses. Does nothing without followers, where responses are sent at once.
    fn replicate_and_respond(&mut self, served: &[Ready]) -> io::Result<()> {
        let Some(replicator) = &mut self.replicator else {
            return Ok(());
        };
        replicator.commit()?;
        for &Ready { token, .. } in served {
            let connection = self.connections.get_mut(&token);
            if connection.is_some_and(|connection| connection.flush(token, &self.poller).is_err()) {
                self.close(token);
            }
        }
        Ok(())
    }

    /// Accepts all pending connections, and registers them with the poller.
    fn accept(&mut self) -> io::Result<()> {
        loop {
            let stream = match self.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;

            let token = self.next_token;
            self.next_token += 1;
            self.poller.add(&stream, token)?;
            let connection = Connection {
                stream,
                input: ReceiveBuffer::new(4 << 10),
                output: ResponseBuffer::default(),
                is_write_blocked: false,
                parked: None,
            };
            self.connections.insert(token, connection);
        }
    }

    fn close(&mut self, token: usize) {
        self.connections.remove(&token);
        self.parked.retain(|parked| *parked != token);
    }

    /// Reads from a ready connection, and handles its complete requests. Returns false if the
    /// connection must be closed.
    fn handle_event(
        &mut self,
        Ready {
            token, readable, ..
        }: Ready,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&token) else {
            return true;
        };
        // Read nothing more while a fetch is parked or the socket has no room for responses.
        if readable && connection.parked.is_none() && !connection.is_write_blocked {
            match connection.input.fill(&connection.stream) {
                Ok(ReadOutcome::MaybeMore) => connection.input.grow(INPUT_BYTES),
                Ok(ReadOutcome::Drained) => {}
                Ok(ReadOutcome::Closed) | Err(_) => return false,
            }
        }
        // With followers, the responses have to wait until the batches are replicated.
        Self::handle_requests(
            token,
            connection,
            &mut self.store,
            &mut self.replicator,
            &mut self.parked,
        ) && (self.replicator.is_some() || connection.flush(token, &self.poller).is_ok())
    }

    /// Handles the complete requests in a connection's input, until a fetch has to wait for data.
    /// Returns false if a request is invalid or unsupported.
    fn handle_requests(
        token: usize,
        connection: &mut Connection,
        store: &mut Store,
        replicator: &mut Option<Replicator>,
        parked: &mut Vec<usize>,
    ) -> bool {
        while connection.parked.is_none() {
            let frame = match connection.input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(_) => return false,
            };
            let request = connection.input.bytes_mut(frame);
            if let Some(replicator) = replicator {
                replicator.add(request);
            }

            match store.handle_request(request, &mut connection.output) {
                Some(Handled::Done) => {}
                Some(Handled::Park(fetch)) => {
                    connection.parked = Some(fetch);
                    parked.push(token);
                }
                None => return false,
            }
        }
        true
    }

    fn earliest_fetch_deadline(&self) -> Option<u64> {
        self.parked
            .iter()
            .filter_map(|token| self.connections.get(token)?.parked.as_ref())
            .map(|fetch| fetch.deadline_ns)
            .min()
    }

    /// Responds to the waiting fetches that have data now or have timed out, and handles the
    /// requests queued behind them.
    fn complete_waiting_fetches(&mut self) -> io::Result<()> {
        if self.parked.is_empty() {
            return Ok(());
        }

        let now = clock::now_ns();
        let mut failed_tokens = Vec::new();
        for token in std::mem::take(&mut self.parked) {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            let Some(fetch) = connection.parked.take() else {
                continue;
            };
            if !self.store.can_complete(&fetch, now) {
                connection.parked = Some(fetch);
                self.parked.push(token);
                continue;
            }

            self.store
                .write_fetch_response(&fetch, &mut connection.output);
            if !Self::handle_requests(
                token,
                connection,
                &mut self.store,
                &mut self.replicator,
                &mut self.parked,
            ) || connection.flush(token, &self.poller).is_err()
            {
                failed_tokens.push(token);
            }
        }

        for token in failed_tokens {
            self.close(token);
        }
        Ok(())
    }
}

impl Connection {
    /// Writes pending responses. Asks the poller for write readiness only while the socket is full.
    fn flush(&mut self, token: usize, poller: &Poller) -> io::Result<()> {
        let is_socket_full = self.output.flush(&self.stream)?;
        if is_socket_full != self.is_write_blocked {
            self.is_write_blocked = is_socket_full;
            let interest = if is_socket_full {
                Interest::ReadWrite
            } else {
                Interest::Read
            };
            poller.set_interest(&self.stream, token, interest)?;
        }
        Ok(())
    }
}
