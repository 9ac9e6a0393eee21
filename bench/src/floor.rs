//! The floor server: does only what no broker can avoid.
//!
//! It receives requests, checks the CRC-32C of each batch, sets its base offset, writes it to the
//! partition's file, and responds. It serves fetches from the same files. It is a practical lower
//! bound to compare brokers with, not a product: alone it never syncs. It keeps nothing after it exits,
//! overwrites full files from the start, lets clients use unlimited memory, and supports only the
//! requests that the generator and the runner send.
//!
//! With followers, it responds only when they and it have synced the batch (`copies`).
//!
//! It has one thread and one epoll. A fetch without data is parked until an append or until its
//! timeout.

mod copies;
mod output;
mod partition;
mod serve;

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::clock;
use crate::input::{Filled, Input};
use crate::poller::{Poller, Ready};

pub use copies::follow;

use copies::Copies;
use output::Output;
use serve::{Answer, Store};

/// The token of the listener. Connections have lower tokens.
const LISTENER: usize = usize::MAX >> 1;
const INPUT_BYTES: usize = 256 << 10;
/// How often the server checks whether it should stop, in nanoseconds.
const LOOK_EVERY: u64 = 50_000_000;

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

/// A floor server that is listening but not yet running.
pub struct Floor {
    listener: TcpListener,
    poller: Poller,
    store: Store,
    copies: Option<Copies>,
    connections: HashMap<usize, Connection>,
    next_token: usize,
    /// The connections whose fetch is waiting for an append.
    parked: Vec<usize>,
    stop: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    input: Input,
    /// Responses that have not been written yet.
    output: Output,
    waits_for_room: bool,
    parked: Option<serve::Parked>,
}

impl Floor {
    /// Starts listening.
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
            copies: None,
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
    pub fn stop(&self) -> Arc<AtomicBool> {
        self.stop.clone()
    }

    /// Responds to a produce request only once this server and these followers have synced it.
    ///
    /// # Errors
    /// If a follower cannot be reached, or the file cannot be written.
    pub fn copying_to(mut self, followers: &[SocketAddr], dir: &Path) -> io::Result<Self> {
        self.copies = Some(Copies::connect(dir, followers)?);
        Ok(self)
    }

    /// After `after` successful appends or commits, fails all others with this error code. For
    /// tests that must notice such errors.
    #[must_use]
    pub fn failing_with(mut self, code: i16, after: u64) -> Self {
        self.store.fail_with(code, after);
        self
    }

    /// Serves until it is told to stop.
    ///
    /// # Errors
    /// If the epoll or the listener fails. A client's mistake only closes its connection.
    pub fn run(mut self) -> io::Result<()> {
        let mut ready: Vec<Ready> = Vec::new();
        while !self.stop.load(Ordering::Relaxed) {
            let now = clock::now();
            let until = self.parked_until().unwrap_or(u64::MAX).min(now + LOOK_EVERY);
            // Round the time up, so that the timer is not reset at every wake-up.
            let until = until.next_multiple_of(1_000_000);
            self.poller.wait(Some(until), now, &mut ready)?;

            for event in &ready {
                if event.token == LISTENER {
                    self.accept()?;
                    continue;
                }
                if !self.serve(event.token, event.readable) {
                    self.close(event.token);
                }
            }

            self.commit(&ready)?;
            self.wake()?;
        }
        Ok(())
    }

    /// Sends the responses that have waited for the copies.
    fn commit(&mut self, served: &[Ready]) -> io::Result<()> {
        let Some(copies) = &mut self.copies else { return Ok(()) };
        copies.commit()?;
        for &Ready { token, .. } in served {
            let connection = self.connections.get_mut(&token);
            if connection.is_some_and(|it| it.flush(token, &self.poller).is_err()) {
                self.close(token);
            }
        }
        Ok(())
    }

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
                input: Input::new(4 << 10),
                output: Output::default(),
                waits_for_room: false,
                parked: None,
            };
            self.connections.insert(token, connection);
        }
    }

    fn close(&mut self, token: usize) {
        self.connections.remove(&token);
        self.parked.retain(|parked| *parked != token);
    }

    /// Reads, responds and writes. Returns false if the connection must be closed.
    fn serve(&mut self, token: usize, readable: bool) -> bool {
        let Some(connection) = self.connections.get_mut(&token) else { return true };
        // Read nothing more while a fetch is parked or the socket has no room for responses.
        if readable && connection.parked.is_none() && !connection.waits_for_room {
            match connection.input.fill(&connection.stream) {
                Ok(Filled::Some) => connection.input.grow(INPUT_BYTES),
                Ok(Filled::Nothing) => {}
                Ok(Filled::Closed) | Err(_) => return false,
            }
        }
        Self::answer(token, connection, &mut self.store, &mut self.copies, &mut self.parked)
            && (self.copies.is_some() || connection.flush(token, &self.poller).is_ok())
    }

    /// Answers the complete frames received so far, until one has to wait.
    fn answer(
        token: usize,
        connection: &mut Connection,
        store: &mut Store,
        copies: &mut Option<Copies>,
        parked: &mut Vec<usize>,
    ) -> bool {
        while connection.parked.is_none() {
            let frame = match connection.input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(_) => return false,
            };
            let request = connection.input.bytes_mut(frame);
            if let Some(copies) = copies {
                copies.add(request);
            }

            match store.answer(request, &mut connection.output) {
                Some(Answer::Done) => {}
                Some(Answer::Park(fetch)) => {
                    connection.parked = Some(fetch);
                    parked.push(token);
                }
                None => return false,
            }
        }
        true
    }

    fn parked_until(&self) -> Option<u64> {
        self.parked
            .iter()
            .filter_map(|token| self.connections.get(token)?.parked.as_ref())
            .map(|fetch| fetch.until)
            .min()
    }

    /// Answers the parked fetches that have data now or have timed out.
    fn wake(&mut self) -> io::Result<()> {
        if self.parked.is_empty() {
            return Ok(());
        }

        let now = clock::now();
        let mut lost = Vec::new();
        for token in std::mem::take(&mut self.parked) {
            let Some(connection) = self.connections.get_mut(&token) else { continue };
            let Some(fetch) = connection.parked.take() else { continue };
            if !self.store.is_due(&fetch, now) {
                connection.parked = Some(fetch);
                self.parked.push(token);
                continue;
            }

            self.store.finish(&fetch, &mut connection.output);
            if !Self::answer(token, connection, &mut self.store, &mut self.copies, &mut self.parked)
                || connection.flush(token, &self.poller).is_err()
            {
                lost.push(token);
            }
        }

        for token in lost {
            self.close(token);
        }
        Ok(())
    }
}

impl Connection {
    fn flush(&mut self, token: usize, poller: &Poller) -> io::Result<()> {
        let full = self.output.flush(&self.stream)?;
        if full != self.waits_for_room {
            self.waits_for_room = full;
            poller.want_write(&self.stream, token, full)?;
        }
        Ok(())
    }
}
