//! A publisher repeats each message under its `Nats-Msg-Id` until it is acknowledged, and only then
//! sends the next. So message n has to be stored once, at sequence n.

use std::collections::BTreeMap;

use anyhow::Result;
use broker::config::Protocol;
use parking_lot::Mutex;
use serde_json::json;

use super::api::{self, Connection, NANOS_PER_SECOND};
use crate::plan::FaultKind;
use crate::workloads::clients::Clients;
use crate::workloads::connection::{ClientStream, random_pause};
use crate::workloads::tracker::{DeliveryTracker, Guarantee};
use crate::{history, random};

const STREAM: &str = "EVENTS";
const SUBJECT: &str = "EVENTS.new";

struct Events {
    tracker: &'static DeliveryTracker,
    /// A clock jump can end the duplicate window early.
    may_store_twice: bool,
    pending_id: Mutex<Option<u64>>,
    last_read_sequence: Mutex<u64>,
    /// The message at each sequence, as some client has learnt it first.
    ids_by_sequence: Mutex<BTreeMap<u64, u64>>,
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let events = Events {
        tracker: clients.add_tracker("jetstream_publishes", Guarantee::AtLeastOnce),
        may_store_twice: clients.plan.faults.contains(&FaultKind::WrongClock),
        pending_id: Mutex::default(),
        last_read_sequence: Mutex::default(),
        ids_by_sequence: Mutex::default(),
    };
    // The window has to outlast the run.
    let config = json!({"duplicate_window": 3_600 * NANOS_PER_SECOND});
    api::create_stream(clients, STREAM, config).await;

    tokio::join!(
        clients.run_with_reconnect("a publisher", Protocol::NATS, |stream| events
            .publish(stream)),
        clients.run_with_reconnect("a reader", Protocol::NATS, |stream| events.read(stream)),
    );
    Ok(())
}

impl Events {
    async fn publish(&self, stream: ClientStream) -> Result<()> {
        let mut connection = Connection::open(stream).await?;
        while let Some(message_id) = self.pending_or_next_id() {
            let header = format!("Nats-Msg-Id: {message_id}");
            let ack = connection
                .publish(SUBJECT, Some(header.as_str()), message_id)
                .await?;
            self.check_stored_at(ack.sequence, message_id);

            if ack.is_duplicate {
                history::increment("jetstream_duplicates");
            }
            if self.tracker.is_acknowledged(message_id) {
                assert!(
                    ack.is_duplicate || self.may_store_twice,
                    "{STREAM} has not recognized message {message_id} as a duplicate"
                );
            } else {
                self.tracker.record_acknowledged(message_id);
            }

            // Some messages are repeated as if their acknowledgement were lost.
            if !random::one_in(5) {
                *self.pending_id.lock() = None;
            }
            random_pause().await;
        }
        Ok(())
    }

    fn pending_or_next_id(&self) -> Option<u64> {
        let mut pending_id = self.pending_id.lock();
        *pending_id = pending_id.or_else(|| self.tracker.next_message_id());
        *pending_id
    }

    /// Gets each sequence in turn. It waits at a gap, so the tracker misses all later messages.
    async fn read(&self, stream: ClientStream) -> Result<()> {
        let mut connection = Connection::open(stream).await?;
        loop {
            let sequence = *self.last_read_sequence.lock() + 1;
            let query = json!({"seq": sequence});
            let Some(message) = connection.get(STREAM, &query).await? else {
                random_pause().await;
                continue;
            };

            assert_eq!(
                message.sequence, sequence,
                "{STREAM} returns another sequence"
            );
            self.check_stored_at(sequence, self.tracker.record_received(&message.body));
            *self.last_read_sequence.lock() = sequence;
        }
    }

    fn check_stored_at(&self, sequence: u64, message_id: u64) {
        let first_id = *self
            .ids_by_sequence
            .lock()
            .entry(sequence)
            .or_insert(message_id);
        assert_eq!(
            first_id, message_id,
            "{STREAM} has had two messages at sequence {sequence}"
        );
        assert!(
            sequence == message_id || self.may_store_twice,
            "{STREAM} has message {message_id} at sequence {sequence}"
        );
    }
}
