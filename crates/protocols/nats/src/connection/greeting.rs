//! The JSON of `INFO` and of `CONNECT`.

use crate::driver::router::SubjectRouter;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gateway::Gateway;
use serde::Deserialize;
use serde_json::json;

/// What all connections of one listener are told.
pub(crate) struct Door {
    pub gateway: Arc<Gateway>,
    pub counts: Arc<listeners::Counts>,
    /// It is new with each start, as clients expect.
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

impl Door {
    /// A whole `INFO`: clients forget what a later one leaves out. Only a client that may come in learns of other nodes.
    pub(crate) fn info(&self, client: IpAddr, payload_max: usize, is_admitted: bool) -> Vec<u8> {
        let (mut addresses, is_leaving) = self.gateway.part::<SubjectRouter>().advertised();
        addresses.retain(|it| {
            client.is_loopback() || !it.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
        });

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
