//! Two writers race to update keys with conditional publishes, as in a key-value bucket.
//!
//! At most one update replaces each revision. A refused update is not stored, and a replaced value
//! does not return.

use std::collections::BTreeMap;

use anyhow::Result;
use broker::config::Protocol;
use parking_lot::Mutex;
use serde_json::json;

use super::api::{self, Connection};
use super::removed::RemovedMessages;
use crate::workloads::clients::Clients;
use crate::workloads::connection::{ClientStream, random_pause};
use crate::workloads::tracker::{DeliveryTracker, Guarantee};
use crate::{history, random};

pub(super) const STREAM: &str = "REVISIONS";
const KEYS: [&str; 2] = ["REVISIONS.a", "REVISIONS.b"];

/// What an update expects. No key is ever deleted, so even the revision 0 has only one winner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Condition {
    key: &'static str,
    revision: u64,
}

struct Bucket {
    tracker: &'static DeliveryTracker,
    conditions_by_id: Mutex<BTreeMap<u64, Condition>>,
    winner_ids: Mutex<BTreeMap<Condition, u64>>,
    /// The highest acknowledged revision of each key.
    confirmed_revisions: Mutex<BTreeMap<&'static str, u64>>,
    replaced: RemovedMessages,
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let bucket = Bucket {
        tracker: clients.add_tracker("jetstream_revisions", Guarantee::AtLeastOnce),
        conditions_by_id: Mutex::default(),
        winner_ids: Mutex::default(),
        confirmed_revisions: Mutex::default(),
        replaced: RemovedMessages::new(STREAM),
    };
    api::create_stream(clients, STREAM, json!({"max_msgs_per_subject": 1})).await;

    tokio::join!(
        clients.run_with_reconnect("a writer", Protocol::NATS, |stream| bucket.write(stream)),
        clients.run_with_reconnect("a writer", Protocol::NATS, |stream| bucket.write(stream)),
    );
    Ok(())
}

impl Bucket {
    async fn write(&self, stream: ClientStream) -> Result<()> {
        let mut connection = Connection::open(stream).await?;
        while let Some(message_id) = self.tracker.next_message_id() {
            let key = random::pick(&KEYS);
            let revision = self.read_revision(&mut connection, key).await?;
            // The other writer may update the key meanwhile.
            random_pause().await;

            let condition = Condition { key, revision };
            self.conditions_by_id.lock().insert(message_id, condition);
            match connection.update(key, revision, message_id).await? {
                Some(new_revision) => self.record_update(message_id, condition, new_revision),
                None => {
                    history::increment("jetstream_refusals");
                    // The tracker fails the run if a get returns this value, earlier or later.
                    self.tracker.record_uncommitted(&[message_id]);
                }
            }
            self.replaced.check_one(&mut connection).await?;
        }

        for key in KEYS {
            self.read_revision(&mut connection, key).await?;
        }
        self.replaced.check_recent(&mut connection).await
    }

    /// Reads a key's revision, which must not be older than one that was confirmed before.
    async fn read_revision(&self, connection: &mut Connection, key: &'static str) -> Result<u64> {
        let confirmed = *self.confirmed_revisions.lock().entry(key).or_default();
        let query = json!({"last_by_subj": key});
        let revision = match connection.get(STREAM, &query).await? {
            Some(message) => {
                // This also finds the winners whose acknowledgements were lost.
                self.record_winner(&message.body);
                message.sequence
            }
            None => 0,
        };
        assert!(
            revision >= confirmed,
            "{key} is back at revision {revision} after {confirmed}"
        );
        Ok(revision)
    }

    fn record_update(&self, message_id: u64, condition: Condition, new_revision: u64) {
        assert!(
            new_revision > condition.revision,
            "{condition:?} is replaced by revision {new_revision}"
        );
        self.tracker.record_acknowledged(message_id);
        self.record_winner(message_id.to_string().as_bytes());
        if condition.revision > 0 {
            self.replaced.record(condition.revision);
        }

        let mut confirmed_revisions = self.confirmed_revisions.lock();
        let confirmed = confirmed_revisions.entry(condition.key).or_default();
        *confirmed = new_revision.max(*confirmed);
    }

    /// Records that the update with this body was stored. Panics if it was refused, or if another
    /// update has met the same condition.
    fn record_winner(&self, body: &[u8]) {
        let message_id = self.tracker.record_received(body);
        let condition = self.conditions_by_id.lock()[&message_id];
        let winner_id = *self
            .winner_ids
            .lock()
            .entry(condition)
            .or_insert(message_id);
        assert_eq!(winner_id, message_id, "two updates have won {condition:?}");
    }
}
