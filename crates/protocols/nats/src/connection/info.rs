//! The JSON of `INFO` and of `CONNECT`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gateway::Gateway;
use serde::Deserialize;
use serde_json::json;

use crate::driver::router::SubjectRouter;

/// What all connections of one listener share, and what `INFO` tells them.
pub(crate) struct ListenerInfo {
    pub gateway: Arc<Gateway>,
    pub counts: Arc<listeners::Counts>,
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

impl ListenerInfo {
    /// Builds a complete `INFO` line, because clients forget what a later one leaves out. Only an admitted client gets the addresses of
    /// other nodes.
    pub(crate) fn info(&self, client: IpAddr, payload_max: usize, is_admitted: bool) -> Vec<u8> {
        let (mut addresses, is_leaving) = self.gateway.part::<SubjectRouter>().advertised();
        if !client.is_loopback() {
            addresses.retain(|address| {
                !address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
            });
        }

        let mut info = json!({
            "server_id": self.server_id,
            "server_name": format!("walser-{}", self.gateway.node()),
            "version": env!("CARGO_PKG_VERSION"),
            "proto": 1,
            "go": "none",
            "host": self.address.ip(),
            "port": self.address.port(),
            "headers": true,
            "max_payload": payload_max,
            "client_ip": client,
            "auth_required": !self.gateway.guard().is_open(),
            "tls_required": self.has_tls && !self.is_websocket,
            "ldm": is_leaving,
        });
        if is_admitted && !self.is_websocket && self.gateway.image().brokers().nth(1).is_some() {
            info["connect_urls"] = addresses.into();
        }
        format!("INFO {info} \r\n").into_bytes()
    }
}
