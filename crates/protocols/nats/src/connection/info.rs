//! The JSON of `INFO` and of `CONNECT`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gateway::Gateway;
use serde::Deserialize;
use serde_json::json;
use streams::limits::API_LEVEL;

use crate::driver::jetstream::requests::server_name;
use crate::driver::router::SubjectRouter;

/// The release of nats-server whose features clients may use. They refuse key-value stores below
/// 2.6.2.
const COMPATIBLE_VERSION: &str = "2.11.0";

/// What all connections of one listener share, and what `INFO` tells them.
pub(crate) struct ListenerInfo {
    pub gateway: Arc<Gateway>,
    pub connection_counts: Arc<listeners::ConnectionCounter>,
    /// New with each start of the node, as clients expect.
    pub server_id: String,
    pub address: SocketAddr,
    pub has_tls: bool,
    pub is_websocket: bool,
}

/// The options of a client. The defaults are those of nats-server.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Connect {
    pub verbose: Option<bool>,
    pub pedantic: Option<bool>,
    pub echo: Option<bool>,
    pub headers: Option<bool>,
    pub no_responders: Option<bool>,
    /// From 1 on, the client takes a later `INFO`.
    pub protocol: Option<i64>,
    pub name: Option<String>,
    pub user: Option<String>,
    pub pass: Option<String>,
    pub auth_token: Option<String>,
}

/// Whether a client may know the addresses of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The client has yet to authenticate.
    Pending,
    /// The client has authenticated, or need not.
    Admitted,
}

impl ListenerInfo {
    /// Builds a complete `INFO` line, because clients forget what a later one leaves out. Only an
    /// admitted client gets the addresses of other nodes.
    pub(crate) fn info_line(
        &self,
        client_ip: IpAddr,
        payload_max: usize,
        admission: Admission,
    ) -> Vec<u8> {
        let (mut addresses, is_shutting_down) = self
            .gateway
            .extension::<SubjectRouter>()
            .advertised_addresses();
        // A remote client cannot reach a loopback address.
        if !client_ip.is_loopback() {
            addresses.retain(|address| {
                !address
                    .parse::<SocketAddr>()
                    .is_ok_and(|address| address.ip().is_loopback())
            });
        }

        // `ldm` is NATS's lame duck mode: the server is about to stop.
        let mut info = json!({
            "server_id": self.server_id,
            "server_name": server_name(self.gateway.node_id()),
            "version": COMPATIBLE_VERSION,
            "walser_version": env!("CARGO_PKG_VERSION"),
            "jetstream": true,
            "api_lvl": API_LEVEL,
            "proto": 1,
            "go": "none",
            "host": self.address.ip(),
            "port": self.address.port(),
            "headers": true,
            "max_payload": payload_max,
            "client_ip": client_ip,
            "auth_required": !self.gateway.guard().is_auth_disabled(),
            "tls_required": self.has_tls && !self.is_websocket,
            "ldm": is_shutting_down,
        });
        if admission == Admission::Admitted
            && !self.is_websocket
            && self.gateway.image().brokers().nth(1).is_some()
        {
            info["connect_urls"] = addresses.into();
        }
        format!("INFO {info} \r\n").into_bytes()
    }
}
