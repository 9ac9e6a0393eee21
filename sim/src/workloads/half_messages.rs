//! RocketMQ's transactions over Remoting. The producer sometimes leaves the outcome to the broker's
//! check.

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::clients::Clients;
use super::connection::{ClientStream, random_pause, read_bytes, with_read_timeout};
use super::kafka;
use super::tracker::{DeliveryTracker, Guarantee};
use crate::plan::Site;
use crate::syncs::record_latency;
use crate::{history, random};

const TOPIC: &str = "transfers";
const GROUP: &str = "bank";

const SEND: i32 = 10;
const HEARTBEAT: i32 = 34;
const END_TRANSACTION: i32 = 37;
const CHECK_TRANSACTION: i32 = 39;
const ONE_WAY: i32 = 2;
const COMMIT: &str = "8";
const ROLLBACK: &str = "12";

/// Runs a transactional RocketMQ producer, and checks through Kafka consumers that exactly the
/// committed messages arrive.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("half_messages", Guarantee::ExactlyOnce);
    let cluster = clients
        .create_topic(TOPIC, 2, &[("delivery.delay", "true")])
        .await?;

    env::spawn(clients.run_with_reconnect(
        "RocketMQ's producer",
        Protocol::ROCKETMQ_REMOTING,
        move |stream| {
            Producer {
                stream,
                tracker,
                undecided: None,
            }
            .run()
        },
    ));
    clients.spawn_second_consumer(Site::Main, TOPIC, tracker);
    kafka::consume(&cluster, TOPIC, tracker).await
}

struct Producer {
    stream: ClientStream,
    /// A message is confirmed when its local transaction commits.
    tracker: &'static DeliveryTracker,
    /// The message whose send is in flight, so that its local transaction has no outcome yet.
    undecided: Option<u64>,
}

impl Producer {
    /// Sends RocketMQ half messages, and commits three in four of their local transactions. For one
    /// in four, it reports the outcome only when the broker checks back.
    async fn run(mut self) -> Result<()> {
        let heartbeat = json!({"clientID": "sim", "producerDataSet": [{"groupName": GROUP}]});
        self.write_request(HEARTBEAT, json!({}), &heartbeat.to_string())
            .await?;
        self.read_response().await?;

        while let Some(message_ids) = self.tracker.next_transaction(1) {
            let message_id = message_ids[0];
            let send_response =
                record_latency("RocketMQ send", self.send_half_message(message_id)).await?;
            if !random::one_in(4) {
                self.tracker.record_commit_request(&message_ids);
                self.tracker.record_acknowledged(message_id);
            }
            if !random::one_in(4) {
                self.end_transaction(message_id, &send_response).await?;
            }
            random_pause().await;
        }

        // The broker still checks open transactions, and this answers those checks.
        self.read_response().await.map(drop)
    }

    /// Sends a half message, which stays invisible until its transaction commits. Returns the
    /// fields of the response.
    async fn send_half_message(&mut self, message_id: u64) -> Result<Value> {
        let properties = format!("UNIQ_KEY\x01{message_id}\x02TRAN_MSG\x01true\x02");
        let fields = json!({"producerGroup": GROUP, "topic": TOPIC, "queueId": message_id.to_string(), "properties": properties});

        self.undecided = Some(message_id);
        self.write_request(SEND, fields, &message_id.to_string())
            .await?;
        let response = self.read_response().await;
        self.undecided = None;
        response
    }

    async fn end_transaction(&mut self, message_id: u64, transaction: &Value) -> Result<()> {
        let outcome = if self.tracker.is_acknowledged(message_id) {
            COMMIT
        } else {
            ROLLBACK
        };
        tracing::debug!(
            "RocketMQ's producer ends {} with {outcome}",
            transaction["transactionId"]
        );
        let fields =
            json!({"transactionId": transaction["transactionId"], "commitOrRollback": outcome});
        self.write_request(END_TRANSACTION, fields, "").await
    }

    /// Returns the fields of the next response. Meanwhile answers the broker's transaction checks,
    /// except for the message that has no outcome yet.
    async fn read_response(&mut self) -> Result<Value> {
        loop {
            let mut header = self.read_header().await?;
            let fields = header["extFields"].take();
            if header["code"] != CHECK_TRANSACTION {
                ensure!(header["code"] == 0, "it answers {}", header["remark"]);
                return Ok(fields);
            }

            history::increment("checks");
            let message_id = fields["msgId"]
                .as_str()
                .context("a check has no id")?
                .parse()?;
            if self.undecided != Some(message_id) {
                self.end_transaction(message_id, &fields).await?;
            }
        }
    }

    /// Sends a frame of RocketMQ's Remoting protocol with a JSON header. Only `END_TRANSACTION` has
    /// no response.
    async fn write_request(&mut self, code: i32, fields: Value, body: &str) -> Result<()> {
        let flag = if code == END_TRANSACTION { ONE_WAY } else { 0 };
        let header = json!({"code": code, "flag": flag, "opaque": 1, "language": "JAVA", "version": 413, "extFields": fields});
        let header = header.to_string();

        self.stream
            .write_u32((4 + header.len() + body.len()).try_into()?)
            .await?;
        self.stream.write_u32(header.len().try_into()?).await?;
        Ok(self.stream.write_all((header + body).as_bytes()).await?)
    }

    /// Returns the header of the next frame.
    async fn read_header(&mut self) -> Result<Value> {
        let length = with_read_timeout(self.stream.read_u32()).await? as usize;
        let header_length = with_read_timeout(self.stream.read_u32()).await? as usize;
        let frame = read_bytes(&mut self.stream, length - 4).await?;
        Ok(serde_json::from_slice(&frame[..header_length])?)
    }
}
