//! A work queue with a durable pull consumer, which two workers share.
//!
//! Each published job is delivered until a worker acknowledges it. Once that acknowledgement is
//! confirmed, no later pull gets the job.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use broker::config::Protocol;
use parking_lot::Mutex;
use serde_json::json;

use super::api::{self, Connection, NANOS_PER_SECOND};
use crate::random;
use crate::workloads::clients::Clients;
use crate::workloads::connection::{ClientStream, random_pause};
use crate::workloads::tracker::{DeliveryTracker, Guarantee};

pub(super) const STREAM: &str = "JOBS";
const SUBJECT: &str = "JOBS.new";
const CONSUMER: &str = "workers";

struct Delivery {
    sequence: u64,
    ack_subject: String,
    body: String,
}

struct Jobs {
    tracker: &'static DeliveryTracker,
    /// The sequences whose acknowledgements were confirmed.
    finished: Mutex<BTreeSet<u64>>,
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let jobs = Jobs {
        tracker: clients.add_tracker("jetstream_jobs", Guarantee::AtLeastOnce),
        finished: Mutex::default(),
    };
    api::create_stream(clients, STREAM, json!({"retention": "workqueue"})).await;

    let operation = format!("CONSUMER.DURABLE.CREATE.{STREAM}.{CONSUMER}");
    let request = json!({
        "stream_name": STREAM,
        "config": {
            "durable_name": CONSUMER,
            "deliver_policy": "all",
            "ack_policy": "explicit",
            "ack_wait": 2 * NANOS_PER_SECOND
        }
    });
    api::call_until_success(clients, &operation, &request).await;

    tokio::join!(
        clients.run_with_reconnect("a job source", Protocol::NATS, |stream| jobs
            .publish(stream)),
        clients.run_with_reconnect("a job worker", Protocol::NATS, |stream| jobs.work(stream)),
        clients.run_with_reconnect("a job worker", Protocol::NATS, |stream| jobs.work(stream)),
    );
    Ok(())
}

impl Jobs {
    async fn publish(&self, stream: ClientStream) -> Result<()> {
        let mut connection = Connection::open(stream).await?;
        while let Some(message_id) = self.tracker.next_message_id() {
            connection.publish(SUBJECT, None, message_id).await?;
            self.tracker.record_acknowledged(message_id);
            random_pause().await;
        }
        Ok(())
    }

    async fn work(&self, stream: ClientStream) -> Result<()> {
        let mut connection = Connection::open(stream).await?;
        loop {
            let deliveries = self.pull(&mut connection).await?;
            if deliveries.is_empty() {
                random_pause().await;
            }
            for delivery in deliveries {
                // A dropped job does not count as received, so it has to return after `ack_wait`.
                if random::one_in(10) {
                    continue;
                }
                self.tracker.record_received(delivery.body.as_bytes());

                connection.send(&delivery.ack_subject, None, "+ACK").await?;
                let response = connection.receive().await?;
                ensure!(
                    response.headers.is_empty() && response.body.is_empty(),
                    "an acknowledgement gets {:?} {:?}",
                    response.headers,
                    response.body
                );
                tracing::debug!("{STREAM} has finished sequence {}", delivery.sequence);
                self.finished.lock().insert(delivery.sequence);
            }
        }
    }

    /// Pulls one batch. Panics if it has a job that was finished before the pull began.
    async fn pull(&self, connection: &mut Connection) -> Result<Vec<Delivery>> {
        let batch_size: usize = random::pick(&[1, 3, 10]);
        let request = if random::one_in(4) {
            json!({"batch": batch_size, "no_wait": true})
        } else {
            json!({"batch": batch_size, "expires": NANOS_PER_SECOND / 2})
        };
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{CONSUMER}");
        let finished_before = self.finished.lock().clone();
        connection
            .send(&subject, None, &request.to_string())
            .await?;

        let mut deliveries = Vec::new();
        while deliveries.len() < batch_size {
            let message = connection.receive().await?;
            // A status, such as 404, 408 or 409, has no reply subject and ends the pull.
            let Some(ack_subject) = message.reply_to else {
                tracing::debug!("a pull ends with {:?}", message.headers);
                break;
            };

            // The subject begins with `$JS.ACK.STREAM.CONSUMER.DELIVERIES.SEQUENCE`.
            let sequence: u64 = ack_subject.split('.').nth(5).unwrap_or_default().parse()?;
            assert!(
                !finished_before.contains(&sequence),
                "{STREAM} delivers sequence {sequence} after its acknowledgement was confirmed"
            );
            deliveries.push(Delivery {
                sequence,
                ack_subject,
                body: message.body,
            });
        }
        Ok(deliveries)
    }
}
