//! The requests of JetStream's API. An `Err` always means that the outcome is unknown.

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use broker::config::Protocol;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use crate::workloads::clients::Clients;
use crate::workloads::connection::ClientStream;
use crate::workloads::nats::{self, Message};

const NO_MESSAGE_FOUND: u64 = 10037;
const WRONG_LAST_SEQUENCE: u64 = 10071;

pub(super) const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Creates a stream on the subjects `NAME.*`. `config` has its further settings.
pub(super) async fn create_stream(clients: &Clients, name: &str, mut config: Value) {
    config["name"] = json!(name);
    config["subjects"] = json!([format!("{name}.*")]);
    config["storage"] = json!("file");
    config["num_replicas"] = json!(clients.plan.replication_factor);
    call_until_success(clients, &format!("STREAM.CREATE.{name}"), &config).await;
}

/// Repeats an idempotent request until it succeeds.
pub(super) async fn call_until_success(clients: &Clients, operation: &str, request: &Value) {
    clients
        .run_with_reconnect(operation, Protocol::NATS, |stream| async move {
            let mut connection = Connection::open(stream).await?;
            connection.call(operation, request).await
        })
        .await;
}

/// The acknowledgement of a publish.
pub(super) struct PubAck {
    pub sequence: u64,
    pub is_duplicate: bool,
}

pub(super) struct StoredMessage {
    pub sequence: u64,
    pub body: Vec<u8>,
}

/// A connection with one request at a time. Each request has its own subscription, so a late
/// message is never taken for a response to the next one.
pub(super) struct Connection {
    stream: ClientStream,
    inbox: String,
    subscription_id: u64,
}

impl Connection {
    pub(super) async fn open(mut stream: ClientStream) -> Result<Connection> {
        let inbox = nats::open_inbox(&mut stream).await?;
        Ok(Connection {
            stream,
            inbox,
            subscription_id: 1,
        })
    }

    /// Sends a request with at most one header, and abandons the previous request.
    pub(super) async fn send(
        &mut self,
        subject: &str,
        header: Option<&str>,
        body: &str,
    ) -> Result<()> {
        let previous_id = self.subscription_id;
        let id = previous_id + 1;
        self.subscription_id = id;

        let reply_to = format!("{}.{id}", self.inbox);
        let commands = format!("UNSUB {previous_id}\r\nSUB {reply_to} {id}\r\n");
        self.stream.write_all(commands.as_bytes()).await?;

        let subjects = format!("{subject} {reply_to}");
        if let Some(header) = header {
            return nats::publish(&mut self.stream, &subjects, header, body).await;
        }
        let command = format!("PUB {subjects} {}\r\n{body}\r\n", body.len());
        Ok(self.stream.write_all(command.as_bytes()).await?)
    }

    /// Reads the next response to the latest request.
    pub(super) async fn receive(&mut self) -> Result<Message> {
        loop {
            let message = nats::read_message(&mut self.stream).await?;
            if message.subscription_id == self.subscription_id {
                return Ok(message);
            }
        }
    }

    async fn request(&mut self, subject: &str, header: Option<&str>, body: &str) -> Result<Value> {
        self.send(subject, header, body).await?;
        let response = self.receive().await?;
        tracing::debug!("{subject} {header:?} {body} gets {}", response.body);
        serde_json::from_str(&response.body)
            .with_context(|| format!("{subject} gets {:?}", response.headers))
    }

    /// Sends a request to `$JS.API.{operation}`, and fails unless it is confirmed.
    pub(super) async fn call(&mut self, operation: &str, request: &Value) -> Result<()> {
        let subject = format!("$JS.API.{operation}");
        let response = self.request(&subject, None, &request.to_string()).await?;
        ensure!(
            response["error"].is_null() && response["success"].as_bool() != Some(false),
            "{operation} gets {response}"
        );
        Ok(())
    }

    /// Publishes a message whose body is `message_id`.
    pub(super) async fn publish(
        &mut self,
        subject: &str,
        header: Option<&str>,
        message_id: u64,
    ) -> Result<PubAck> {
        let response = self
            .request(subject, header, &message_id.to_string())
            .await?;
        parse_pub_ack(&response)
    }

    /// Publishes if `revision` is the subject's last sequence, where 0 stands for no message.
    /// Returns the new sequence, or `None` if the stream refuses because of that condition.
    pub(super) async fn update(
        &mut self,
        subject: &str,
        revision: u64,
        message_id: u64,
    ) -> Result<Option<u64>> {
        let header = format!("Nats-Expected-Last-Subject-Sequence: {revision}");
        let response = self
            .request(subject, Some(header.as_str()), &message_id.to_string())
            .await?;
        if has_error(&response, WRONG_LAST_SEQUENCE) {
            return Ok(None);
        }
        Ok(Some(parse_pub_ack(&response)?.sequence))
    }

    /// Gets the message that `query` selects, or `None` if the stream has no such message.
    pub(super) async fn get(
        &mut self,
        stream_name: &str,
        query: &Value,
    ) -> Result<Option<StoredMessage>> {
        let subject = format!("$JS.API.STREAM.MSG.GET.{stream_name}");
        let response = self.request(&subject, None, &query.to_string()).await?;
        if has_error(&response, NO_MESSAGE_FOUND) {
            return Ok(None);
        }

        let message = &response["message"];
        let sequence = message["seq"]
            .as_u64()
            .with_context(|| format!("a get fails with {response}"))?;
        let body = BASE64_STANDARD.decode(message["data"].as_str().unwrap_or_default())?;
        Ok(Some(StoredMessage { sequence, body }))
    }
}

fn has_error(response: &Value, code: u64) -> bool {
    response["error"]["err_code"].as_u64() == Some(code)
}

fn parse_pub_ack(response: &Value) -> Result<PubAck> {
    // An error has a sequence too, which is 0.
    ensure!(
        response["error"].is_null(),
        "a publish fails with {response}"
    );
    Ok(PubAck {
        sequence: response["seq"]
            .as_u64()
            .context("an acknowledgement has no sequence")?,
        is_duplicate: response["duplicate"].as_bool().unwrap_or_default(),
    })
}
