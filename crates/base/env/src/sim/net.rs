//! A network inside the process. Listeners have addresses, and a connection is a pipe.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};

use parking_lot::Mutex;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

/// The number of bytes that a pipe buffers before the writer has to wait.
const PIPE_BYTES: usize = 64 * 1024;

/// All listeners of one simulation.
#[derive(Debug, Default)]
pub struct SimNet {
    listeners: Mutex<BTreeMap<SocketAddr, mpsc::UnboundedSender<(DuplexStream, SocketAddr)>>>,
    /// Each connection comes from another port, because servers tell their clients apart by it.
    last_port: AtomicU16,
}

/// The listener at an address.
#[derive(Debug)]
pub struct SimListener {
    address: SocketAddr,
    incoming: mpsc::UnboundedReceiver<(DuplexStream, SocketAddr)>,
}

impl SimNet {
    /// Listens on an address of the simulated network. Port 0 selects the first free port from
    /// 10000 on.
    pub fn listen(&self, mut address: SocketAddr) -> io::Result<SimListener> {
        let mut listeners = self.listeners.lock();
        if address.port() == 0 {
            address.set_port(10_000);
            while listeners.contains_key(&address) {
                address.set_port(address.port() + 1);
            }
        }

        if listeners
            .get(&address)
            .is_some_and(|listener| !listener.is_closed())
        {
            return Err(io::ErrorKind::AddrInUse.into());
        }

        let (sender, incoming) = mpsc::unbounded_channel();
        listeners.insert(address, sender);
        Ok(SimListener { address, incoming })
    }

    /// Connects to a listener of the simulated network through an in-memory pipe. Each connection
    /// gets a new client port.
    pub fn connect(&self, address: SocketAddr) -> io::Result<DuplexStream> {
        let listeners = self.listeners.lock();
        let Some(listener) = listeners.get(&address) else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        let (client_end, server_end) = duplex(PIPE_BYTES);
        let port = self
            .last_port
            .fetch_add(1, Ordering::Relaxed)
            .wrapping_add(1);
        let peer = SocketAddr::from(([127, 0, 0, 1], port));
        listener
            .send((server_end, peer))
            .map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(client_end)
    }
}

impl SimListener {
    pub(crate) async fn accept(&mut self) -> io::Result<(DuplexStream, SocketAddr)> {
        self.incoming
            .recv()
            .await
            .ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}
