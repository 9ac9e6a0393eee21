//! The open connections whose peers have shown a certificate, so that they can be closed once it no
//! longer counts.
//!
//! A connection holds its [`Peer`], and the list holds only a weak reference. Reads and writes
//! never look at the list.

use std::sync::{Arc, Weak};

use env::net::Socket;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};

/// What a peer has connected as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRole {
    Client,
    /// Another node, whichever side has dialed.
    Node,
}

/// The other side of a connection, as the handshake has verified it.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) role: PeerRole,
    /// Its own certificate, and then the issuers that it has sent along.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The id of the key in its own certificate.
    pub(crate) key_id: String,
    /// Later checks use this time, so that a certificate which merely expires does not close a
    /// connection.
    pub(crate) verified_at: UnixTime,
    /// `None` in a simulation.
    pub(crate) socket: Option<Arc<Socket>>,
}

/// The peers of one listener, and the nodes that were dialed with its certificate.
#[derive(Debug, Default)]
pub(crate) struct TlsPeers(Mutex<Vec<Weak<Peer>>>);

impl TlsPeers {
    /// Adds a peer. Removes those of closed connections whenever the list would have to grow.
    pub(crate) fn add(&self, peer: &Arc<Peer>) {
        let mut peers = self.0.lock();
        if peers.len() == peers.capacity() {
            // Doubling the capacity for the open connections keeps the cost of this pass constant
            // for each addition.
            peers.retain(|peer| peer.strong_count() > 0);
            let open = peers.len();
            peers.reserve(open);
        }
        peers.push(Arc::downgrade(peer));
    }

    /// Closes the connections of the peers for which `is_accepted` is false, and returns how many
    /// those were.
    pub(crate) fn close_rejected(&self, is_accepted: impl Fn(&Peer) -> bool) -> usize {
        let open: Vec<Arc<Peer>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let rejected = open.iter().filter(|peer| !is_accepted(peer));

        let mut closed = 0;
        for socket in rejected.filter_map(|peer| peer.socket.as_ref()) {
            socket.shut_down();
            closed += 1;
        }
        closed
    }
}
