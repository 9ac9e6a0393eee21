//! RocketMQ's transactions over Remoting. The producer sometimes leaves the outcome to the broker's check.

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::ledger::{Ledger, Promise};
use super::line::{Line, in_time, pause, read_bytes};
use super::{Clients, kafka};
use crate::plan::Site;
use crate::syncs::timed;
use crate::{dice, history};

const TOPIC: &str = "transfers";
const GROUP: &str = "bank";

const SEND: i32 = 10;
const HEARTBEAT: i32 = 34;
const END_TRANSACTION: i32 = 37;
const CHECK_TRANSACTION: i32 = 39;
const ONE_WAY: i32 = 2;
const COMMIT: &str = "8";
const ROLLBACK: &str = "12";

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("half_messages", Promise::Once);
    let cluster = clients.create_topic(TOPIC, 2, &[("delivery.delay", "true")]).await?;

    env::spawn(clients.dial("RocketMQ's producer", Protocol::ROCKETMQ_REMOTING, move |line| {
        Producer { line, ledger, undecided: None }.run()
    }));
    clients.spawn_rereader(Site::Main, TOPIC, ledger);
    kafka::consume(&cluster, TOPIC, ledger).await
}

struct Producer {
    line: Line,
    /// A message is confirmed when its local transaction commits.
    ledger: &'static Ledger,
    undecided: Option<u64>,
}

impl Producer {
    async fn run(mut self) -> Result<()> {
        let heartbeat = json!({"clientID": "sim", "producerDataSet": [{"groupName": GROUP}]});
        self.write(HEARTBEAT, json!({}), &heartbeat.to_string()).await?;
        self.answer().await?;

        while let Some(numbers) = self.ledger.next_transaction(1) {
            let number = numbers[0];
            let stored = timed("RocketMQ send", self.send(number)).await?;
            if !dice::one_in(4) {
                self.ledger.allow(&numbers);
                self.ledger.confirm(number);
            }
            if !dice::one_in(4) {
                self.end(number, &stored).await?;
            }
            pause().await;
        }

        // Checks still arrive.
        self.answer().await.map(drop)
    }

    async fn send(&mut self, number: u64) -> Result<Value> {
        let properties = format!("UNIQ_KEY\x01{number}\x02TRAN_MSG\x01true\x02");
        let fields = json!({"producerGroup": GROUP, "topic": TOPIC, "queueId": number.to_string(), "properties": properties});

        self.undecided = Some(number);
        self.write(SEND, fields, &number.to_string()).await?;
        let stored = self.answer().await;
        self.undecided = None;
        stored
    }

    async fn end(&mut self, number: u64, stored: &Value) -> Result<()> {
        let outcome = if self.ledger.is_confirmed(number) { COMMIT } else { ROLLBACK };
        tracing::debug!("RocketMQ's producer ends {} with {outcome}", stored["transactionId"]);
        let fields = json!({"transactionId": stored["transactionId"], "commitOrRollback": outcome});
        self.write(END_TRANSACTION, fields, "").await
    }

    /// Returns the fields of the next answer, and handles the checks before it.
    async fn answer(&mut self) -> Result<Value> {
        loop {
            let mut header = self.read().await?;
            let fields = header["extFields"].take();
            if header["code"] != CHECK_TRANSACTION {
                ensure!(header["code"] == 0, "it answers {}", header["remark"]);
                return Ok(fields);
            }

            history::count("checks");
            let number = fields["msgId"].as_str().context("a check has no id")?.parse()?;
            if self.undecided != Some(number) {
                self.end(number, &fields).await?;
            }
        }
    }

    async fn write(&mut self, code: i32, fields: Value, body: &str) -> Result<()> {
        let flag = if code == END_TRANSACTION { ONE_WAY } else { 0 };
        let header = json!({"code": code, "flag": flag, "opaque": 1, "language": "JAVA", "version": 413, "extFields": fields});
        let header = header.to_string();

        self.line.write_u32((4 + header.len() + body.len()).try_into()?).await?;
        self.line.write_u32(header.len().try_into()?).await?;
        Ok(self.line.write_all((header + body).as_bytes()).await?)
    }

    /// Returns the header of the next frame.
    async fn read(&mut self) -> Result<Value> {
        let length = in_time(self.line.read_u32()).await? as usize;
        let header_length = in_time(self.line.read_u32()).await? as usize;
        let frame = read_bytes(&mut self.line, length - 4).await?;
        Ok(serde_json::from_slice(&frame[..header_length])?)
    }
}
