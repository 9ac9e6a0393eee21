//! Connections and channels. Without the permission to describe the cluster, a user sees only its own.

use std::collections::{BTreeSet, HashMap};

use axum::response::Response;
use broker::access::{Action, Resource};
use http::error::Result;
use insight::connections::{self, OpenConnection, ViewQuery};
use serde_json::{Value as Json, json};

use super::request::{Request, done, missing};
use crate::admin::definitions::arguments_of;
use crate::driver::clients::{ChannelView, ClientView};

const CONNECTIONS_MAX: usize = 100_000;
/// Separates the address from the id in the name of a connection.
const ARROW: &str = " -> ";

fn id_in(name: &str) -> &str {
    name.rsplit(ARROW).next().unwrap_or(name)
}

fn node_of(id: &str) -> String {
    format!("walser@{}", id.split('-').next().unwrap_or_default())
}

fn name_of(client: &ClientView) -> String {
    format!("{}{ARROW}{}", client.peer, client.id)
}

/// Describes a connection in RabbitMQ's JSON. `client` is missing during a handshake, and while the cluster is being upgraded.
fn connection(open: &OpenConnection, client: Option<&ClientView>) -> Json {
    let (host, port) = open.address.rsplit_once(':').unwrap_or_default();
    let mut json = json!({
        "name": format!("{}{ARROW}{}", open.address, open.id), "node": node_of(&open.id),
        "user": open.user.as_deref().unwrap_or_default(), "vhost": open.vhost, "state": "running", "type": "network", "protocol": "AMQP",
        "peer_host": host.trim_matches(['[', ']']), "peer_port": port.parse::<u16>().ok(), "connected_at": open.since,
        "user_provided_name": open.client, "client_properties": { "connection_name": open.client },
        "recv_oct": open.bytes_in, "recv_oct_details": { "rate": open.bytes_in_per_second },
        "send_oct": open.bytes_out, "send_oct_details": { "rate": open.bytes_out_per_second },
    });
    let Some(ClientView { greeting, channels, .. }) = client else { return json };

    json["user"] = json!(*greeting.user);
    json["protocol"] = json!(greeting.protocol);
    if let Some(tuning) = &greeting.tuning {
        json["host"] = json!(tuning.listener.map(|it| it.ip()));
        json["port"] = json!(tuning.listener.map(|it| it.port()));
        json["ssl"] = json!(tuning.has_tls);
        json["auth_mechanism"] = json!(tuning.mechanism);
        json["client_properties"] = json!(arguments_of(&greeting.properties));
        json["channels"] = json!(channels.len());
        json["channel_max"] = json!(tuning.channels_max);
        json["frame_max"] = json!(tuning.frame_bytes_max);
        json["timeout"] = json!(tuning.heartbeat_seconds);
    }
    json
}

fn channel(client: &ClientView, channel: &ChannelView) -> Json {
    let connection = name_of(client);
    json!({
        "name": format!("{connection} ({})", channel.number), "number": channel.number, "node": node_of(&client.id),
        "user": *client.greeting.user, "vhost": *client.host, "state": "running",
        "confirm": channel.confirms, "transactional": channel.is_transactional,
        "prefetch_count": channel.prefetch, "global_prefetch_count": channel.shared_prefetch,
        "consumer_count": channel.consumers.len(), "messages_unacknowledged": channel.unacknowledged,
        "consumer_details": Vec::from_iter(channel.consumers.iter().map(|it| json!({ "consumer_tag": it.tag, "exclusive": it.is_exclusive }))),
        "connection_details": { "name": connection, "peer_host": client.peer.ip(), "peer_port": client.peer.port() },
    })
}

/// Adds `channel_details` to the JSON of a consumer: its connection, and in AMQP 0-9-1 its channel.
pub(super) fn add_channel(consumer: &mut Json, client: &ClientView) {
    let connection = name_of(client);
    let mut details = json!({
        "connection_name": connection, "node": node_of(&client.id), "user": *client.greeting.user,
        "peer_host": client.peer.ip(), "peer_port": client.peer.port(),
    });

    let found = client.channels.iter().find_map(|channel| {
        let own = channel.consumers.iter().find(|it| consumer["consumer_tag"] == it.tag)?;
        Some((channel.number, own.is_exclusive))
    });
    if let Some((number, is_exclusive)) = found {
        details["name"] = json!(format!("{connection} ({number})"));
        details["number"] = json!(number);
        consumer["exclusive"] = json!(is_exclusive);
    }
    consumer["channel_details"] = details;
}

impl Request {
    /// The connections with these ids, or all, as far as the caller may see them.
    pub(super) async fn clients(&self, ids: Option<BTreeSet<String>>) -> Vec<ClientView> {
        let mut all = self.agent.routing.clients(ids).await;
        if !self.agent.may(Action::Describe, Resource::CLUSTER) {
            all.retain(|client| *client.greeting.user == *self.agent.caller().name());
        }
        all
    }

    pub(super) async fn open_connections(&self) -> Result<Vec<OpenConnection>> {
        let listing = connections::list(&self.agent, of_amqp(CONNECTIONS_MAX)).await?;
        if listing.total > listing.items.len() {
            let count = listing.total;
            return Err(http::error::invalid(format_args!(
                "There are {count} connections, and this API lists at most {CONNECTIONS_MAX}."
            )));
        }
        Ok(listing.items)
    }

    async fn described_connections(&self) -> Result<Vec<Json>> {
        let open = self.open_connections().await?;
        let clients = self.clients(None).await;
        let by_id = HashMap::<_, _>::from_iter(clients.iter().map(|client| (&client.id, client)));
        Ok(open.iter().map(|it| connection(it, by_id.get(&it.id).copied())).collect())
    }

    /// Lists the connections. `wanted` is an optional filter: the name of a JSON field, and the value that it must have.
    pub(super) async fn connections(&self, wanted: Option<(&str, &str)>) -> Result<Response> {
        self.agent
            .require_host(wanted.filter(|(field, _)| *field == "vhost").map(|(_, host)| host))?;
        let mut all = self.described_connections().await?;
        all.retain(|it| wanted.is_none_or(|(field, value)| it[field] == value));
        self.list(all)
    }

    pub(super) async fn connection(&self, name: &str) -> Result<Response> {
        self.found(self.described_connections().await?.iter().find(|it| it["name"] == name))
    }

    pub(super) async fn close_connection(&self, name: &str) -> Result<Response> {
        connections::close(&self.agent, id_in(name)).await?;
        Ok(done(false))
    }

    pub(super) async fn close_connections_of(&self, user: &str) -> Result<Response> {
        self.agent.require(Action::Alter, Resource::CLUSTER)?;
        let all = self.described_connections().await?;
        for connection in all.iter().filter(|it| it["user"] == user) {
            let name = connection["name"].as_str().unwrap_or_default();
            match connections::close(&self.agent, id_in(name)).await {
                Err(error) if !error.is(gateway::Kind::NotFound) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(done(false))
    }

    /// The channels of a virtual host, or all.
    pub(super) async fn channels(&self, host: Option<&str>) -> Result<Response> {
        self.agent.require_host(host)?;
        let mut clients = self.clients(None).await;
        clients.retain(|client| host.is_none_or(|host| *client.host == *host));
        self.list(clients.iter().flat_map(channels_of).collect())
    }

    async fn client_named(&self, name: &str) -> Result<ClientView> {
        let ids = BTreeSet::from([id_in(name).to_owned()]);
        self.clients(Some(ids)).await.pop().ok_or_else(missing)
    }

    pub(super) async fn channels_of_connection(&self, name: &str) -> Result<Response> {
        self.list(channels_of(&self.client_named(name).await?).collect())
    }

    pub(super) async fn channel(&self, name: &str) -> Result<Response> {
        let (connection, _) = name.rsplit_once(" (").ok_or_else(missing)?;
        let client = self.client_named(connection).await?;
        self.found(channels_of(&client).find(|it| it["name"] == name))
    }
}

/// Asks for so many AMQP connections.
pub(super) fn of_amqp(limit: usize) -> ViewQuery {
    ViewQuery { protocol: Some("amqp".to_owned()), limit: Some(limit), ..ViewQuery::default() }
}

fn channels_of(client: &ClientView) -> impl Iterator<Item = Json> {
    client.channels.iter().map(move |it| channel(client, it))
}
