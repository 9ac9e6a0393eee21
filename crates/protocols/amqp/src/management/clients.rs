//! Connections and channels. Without the permission to describe the cluster, a user sees only its
//! own.

use std::collections::{BTreeSet, HashMap};

use axum::response::Response;
use broker::access::{Action, Resource};
use http::error::Result;
use insight::connections::{self, OpenConnection, ViewQuery};
use serde_json::{Value as Json, json};

use super::request::{ManagementRequest, no_content, not_found};
use crate::admin::definitions::table_to_json;
use crate::driver::clients::{ChannelView, ClientView};

const CONNECTIONS_MAX: usize = 100_000;
/// Separates the address from the id in the name of a connection.
const NAME_SEPARATOR: &str = " -> ";

fn connection_id_in(name: &str) -> &str {
    name.rsplit(NAME_SEPARATOR).next().unwrap_or(name)
}

fn node_name_of_connection(id: &str) -> String {
    format!("walser@{}", id.split('-').next().unwrap_or_default())
}

fn connection_name(client: &ClientView) -> String {
    format!("{}{NAME_SEPARATOR}{}", client.peer, client.id)
}

/// Describes a connection in RabbitMQ's JSON. `client` is missing during a handshake, and while the
/// cluster is being upgraded.
fn connection_to_json(connection: &OpenConnection, client: Option<&ClientView>) -> Json {
    let (peer_ip, port) = connection.address.rsplit_once(':').unwrap_or_default();
    let mut json = json!({
        "name": format!("{}{NAME_SEPARATOR}{}", connection.address, connection.id), "node": node_name_of_connection(&connection.id),
        "user": connection.user.as_deref().unwrap_or_default(), "vhost": connection.vhost, "state": "running", "type": "network", "protocol": "AMQP",
        "peer_host": peer_ip.trim_matches(['[', ']']), "peer_port": port.parse::<u16>().ok(), "connected_at": connection.since,
        "user_provided_name": connection.client, "client_properties": { "connection_name": connection.client },
        "recv_oct": connection.bytes_in, "recv_oct_details": { "rate": connection.bytes_in_per_second },
        "send_oct": connection.bytes_out, "send_oct_details": { "rate": connection.bytes_out_per_second },
    });
    let Some(ClientView {
        handshake,
        channels,
        ..
    }) = client
    else {
        return json;
    };

    json["user"] = json!(*handshake.user);
    json["protocol"] = json!(handshake.protocol);
    if let Some(tuning) = &handshake.tuning {
        json["host"] = json!(tuning.listener.map(|address| address.ip()));
        json["port"] = json!(tuning.listener.map(|address| address.port()));
        json["ssl"] = json!(tuning.has_tls);
        json["auth_mechanism"] = json!(tuning.mechanism);
        json["client_properties"] = json!(table_to_json(&handshake.properties));
        json["channels"] = json!(channels.len());
        json["channel_max"] = json!(tuning.channels_max);
        json["frame_max"] = json!(tuning.frame_bytes_max);
        json["timeout"] = json!(tuning.heartbeat_seconds);
    }
    json
}

/// Describes a channel of a client's connection in RabbitMQ's JSON.
fn channel_to_json(client: &ClientView, channel: &ChannelView) -> Json {
    let client_name = connection_name(client);
    json!({
        "name": format!("{client_name} ({})", channel.channel_number), "number": channel.channel_number, "node": node_name_of_connection(&client.id),
        "user": *client.handshake.user, "vhost": *client.vhost, "state": "running",
        "confirm": channel.has_confirms, "transactional": channel.is_transactional,
        "prefetch_count": channel.prefetch, "global_prefetch_count": channel.shared_prefetch,
        "consumer_count": channel.consumers.len(), "messages_unacknowledged": channel.unacknowledged,
        "consumer_details": Vec::from_iter(channel.consumers.iter().map(|consumer| json!({ "consumer_tag": consumer.tag, "exclusive": consumer.is_exclusive }))),
        "connection_details": { "name": client_name, "peer_host": client.peer.ip(), "peer_port": client.peer.port() },
    })
}

/// Adds `channel_details` to the JSON of a consumer: its connection, and in AMQP 0-9-1 its channel.
pub(super) fn add_channel_details(consumer: &mut Json, client: &ClientView) {
    let client_name = connection_name(client);
    let mut details = json!({
        "connection_name": client_name, "node": node_name_of_connection(&client.id), "user": *client.handshake.user,
        "peer_host": client.peer.ip(), "peer_port": client.peer.port(),
    });

    let consumer_channel = client.channels.iter().find_map(|channel| {
        let entry = channel
            .consumers
            .iter()
            .find(|candidate| consumer["consumer_tag"] == candidate.tag)?;
        Some((channel.channel_number, entry.is_exclusive))
    });
    if let Some((channel_number, is_exclusive)) = consumer_channel {
        details["name"] = json!(format!("{client_name} ({channel_number})"));
        details["number"] = json!(channel_number);
        consumer["exclusive"] = json!(is_exclusive);
    }
    consumer["channel_details"] = details;
}

impl ManagementRequest {
    /// Lists the AMQP and STOMP connections with these ids, or all, over all nodes. Without
    /// permission to describe the cluster, the caller gets only its own.
    pub(super) async fn visible_clients(&self, ids: Option<BTreeSet<String>>) -> Vec<ClientView> {
        let mut clients = self.agent.queue_manager.list_cluster_clients(ids).await;
        if !self.agent.is_allowed(Action::Describe, Resource::CLUSTER) {
            clients.retain(|client| *client.handshake.user == *self.agent.caller().name());
        }
        clients
    }

    /// Lists the AMQP connections of the cluster. Fails if there are more than one response can
    /// hold.
    pub(super) async fn open_connections(&self) -> Result<Vec<OpenConnection>> {
        let listing =
            connections::list(&self.agent, amqp_connection_query(CONNECTIONS_MAX)).await?;
        if listing.total > listing.items.len() {
            let count = listing.total;
            return Err(http::error::invalid(format_args!(
                "There are {count} connections, and this API lists at most {CONNECTIONS_MAX}."
            )));
        }
        Ok(listing.items)
    }

    /// Describes the cluster's AMQP connections in RabbitMQ's JSON, each with the details of its
    /// handshake where those are known.
    async fn connections_as_json(&self) -> Result<Vec<Json>> {
        let open_connections = self.open_connections().await?;
        let clients = self.visible_clients(None).await;
        let by_id = HashMap::<_, _>::from_iter(clients.iter().map(|client| (&client.id, client)));
        Ok(open_connections
            .iter()
            .map(|open| connection_to_json(open, by_id.get(&open.id).copied()))
            .collect())
    }

    /// Lists the connections. `filter` has the name of a JSON field, and the value that it must
    /// have.
    pub(super) async fn list_connections(&self, filter: Option<(&str, &str)>) -> Result<Response> {
        self.agent.require_vhost_exists(
            filter
                .filter(|(field, _)| *field == "vhost")
                .map(|(_, vhost)| vhost),
        )?;
        let mut connections = self.connections_as_json().await?;
        connections
            .retain(|connection| filter.is_none_or(|(field, value)| connection[field] == value));
        self.respond_with_page(connections)
    }

    pub(super) async fn get_connection(&self, name: &str) -> Result<Response> {
        self.respond_or_not_found(
            self.connections_as_json()
                .await?
                .iter()
                .find(|connection| connection["name"] == name),
        )
    }

    pub(super) async fn close_connection(&self, name: &str) -> Result<Response> {
        connections::close(&self.agent, connection_id_in(name)).await?;
        Ok(no_content())
    }

    /// Closes all AMQP connections of a user. One that has ended meanwhile is no error.
    pub(super) async fn close_user_connections(&self, user: &str) -> Result<Response> {
        self.agent.require(Action::Alter, Resource::CLUSTER)?;
        let open_connections = self.connections_as_json().await?;
        for connection in open_connections
            .iter()
            .filter(|connection| connection["user"] == user)
        {
            let name = connection["name"].as_str().unwrap_or_default();
            match connections::close(&self.agent, connection_id_in(name)).await {
                Err(error) if !error.is(gateway::Kind::NotFound) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(no_content())
    }

    /// The channels of a virtual host, or all.
    pub(super) async fn list_channels(&self, vhost: Option<&str>) -> Result<Response> {
        self.agent.require_vhost_exists(vhost)?;
        let mut clients = self.visible_clients(None).await;
        clients.retain(|client| vhost.is_none_or(|vhost| *client.vhost == *vhost));
        self.respond_with_page(clients.iter().flat_map(channels_as_json).collect())
    }

    async fn find_client(&self, name: &str) -> Result<ClientView> {
        let ids = BTreeSet::from([connection_id_in(name).to_owned()]);
        self.visible_clients(Some(ids))
            .await
            .pop()
            .ok_or_else(not_found)
    }

    pub(super) async fn list_connection_channels(&self, name: &str) -> Result<Response> {
        self.respond_with_page(channels_as_json(&self.find_client(name).await?).collect())
    }

    pub(super) async fn get_channel(&self, name: &str) -> Result<Response> {
        let (connection, _) = name.rsplit_once(" (").ok_or_else(not_found)?;
        let client = self.find_client(connection).await?;
        self.respond_or_not_found(channels_as_json(&client).find(|channel| channel["name"] == name))
    }
}

/// Builds a query for up to `limit` AMQP connections.
pub(super) fn amqp_connection_query(limit: usize) -> ViewQuery {
    ViewQuery {
        protocol: Some("amqp".to_owned()),
        limit: Some(limit),
        ..ViewQuery::default()
    }
}

fn channels_as_json(client: &ClientView) -> impl Iterator<Item = Json> {
    client
        .channels
        .iter()
        .map(move |view| channel_to_json(client, view))
}
