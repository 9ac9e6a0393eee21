//! The server for programs without a broker: its tasks, and its sockets.
//!
//! It gives subjects the meanings that they have in the broker, and keeps everything in memory. One
//! lock guards the [`HubState`]; it is taken before the lock of a send buffer.
//!
//! Deliberately absent: logins, permissions, TLS, storage, and other nodes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use env::net::{Listener, Stream, UnixListener};
use env::{Env, JoinSet};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{BUFFER_BYTES, CONNECTIONS_MAX, PAUSE_MAX, STALL};

mod connection;
mod keyed;
mod shared;
mod stored;
mod switch;
mod table;
mod timed;

use self::shared::HubShared;
use switch::HubState;

/// Dropping it ends its tasks and connections.
pub(crate) struct Hub {
    pub address: Option<String>,
    shared: Arc<HubShared>,
    tasks: Mutex<JoinSet<()>>,
}

/// Which addresses a hub may listen on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenScope {
    Loopback,
    Anywhere,
}

enum Socket {
    Tcp(Listener),
    Unix(UnixListener),
}

impl Hub {
    pub(crate) fn start(env: &Env) -> Hub {
        let state = Mutex::new(HubState::new(env.clock.clone()));
        let shared = Arc::new(HubShared {
            env: env.clone(),
            state,
            timer_wakeup: Notify::new(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(shared.clone().run_timers());
        Hub {
            address: None,
            shared,
            tasks: Mutex::new(tasks),
        }
    }

    /// Lets the hub, the in-process NATS server, accept connections at `HOST:PORT` or `unix:PATH`.
    /// `scope` says whether the host must be a loopback address.
    pub(crate) async fn listen(&mut self, address: &str, scope: ListenScope) -> io::Result<()> {
        let net = &self.shared.env.net;
        let (socket, address) = match address.strip_prefix("unix:") {
            Some(path) => (
                Socket::Unix(net.listen_unix(Path::new(path)).await?),
                address.into(),
            ),
            None => {
                let socket_address = *net
                    .resolve(address)
                    .await?
                    .first()
                    .ok_or(io::ErrorKind::NotFound)?;
                if !socket_address.ip().is_loopback() && scope == ListenScope::Loopback {
                    return Err(io::Error::other(
                        "a hub has no authentication; use a loopback address, or Options::listen_anywhere",
                    ));
                }
                let listener = net.listen(socket_address).await?;
                let address = listener.local_address()?.to_string();
                (Socket::Tcp(listener), address)
            }
        };
        self.address = Some(address);
        self.tasks
            .get_mut()
            .spawn(self.shared.clone().accept_loop(socket));
        Ok(())
    }

    /// A connection from this process.
    pub(crate) fn connect_in_process(&self) -> Stream {
        let (client_end, server_end) = tokio::io::duplex(4 * BUFFER_BYTES);
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(connection::serve(
            self.shared.clone(),
            Stream::Simulated(server_end),
        ));
        Stream::Simulated(client_end)
    }

    /// Stops the hub, the in-process NATS server. Its connections first get the timeout `STALL` to
    /// send their remaining output. Returns once its address is free.
    pub(crate) async fn stop(self) {
        let all_closed = async {
            // `close_all` returns true once no connection is left.
            while !self.shared.state.lock().routes.close_all() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(STALL, all_closed).await;
        self.tasks.into_inner().shutdown().await;
    }
}

impl HubShared {
    /// Accepts connections without end, and serves each in its own task. Those beyond
    /// `CONNECTIONS_MAX` are closed at once.
    async fn accept_loop(self: Arc<HubShared>, mut socket: Socket) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = match &mut socket {
                Socket::Tcp(listener) => listener.accept().await.map(|(stream, _)| stream),
                Socket::Unix(listener) => listener.accept().await,
            };
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok(stream) if connections.len() < CONNECTIONS_MAX => {
                    connections.spawn(connection::serve(self.clone(), stream));
                }
                Ok(_) => tracing::warn!("the hub has too many connections, and refuses one"),
                Err(error) => {
                    tracing::warn!(%error, "the hub cannot accept a connection");
                    sleep(PAUSE_MAX).await;
                }
            }
        }
    }
}
