//! Two clients publish, delete and purge. A message whose removal was confirmed does not return.
//!
//! A late purge may remove any message, so nothing here demands that one is present.

use anyhow::Result;
use broker::config::Protocol;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::api::{self, Connection};
use super::removed::RemovedMessages;
use crate::random;
use crate::workloads::clients::Clients;
use crate::workloads::connection::{ClientStream, random_pause};
use crate::workloads::tracker::{DeliveryTracker, Guarantee};

pub(super) const STREAM: &str = "REMOVALS";
const SUBJECTS: [&str; 2] = ["REMOVALS.a", "REMOVALS.b"];

#[derive(Clone, Copy)]
struct Published {
    subject: &'static str,
    sequence: u64,
}

#[derive(Clone, Copy)]
enum Removal {
    Delete(u64),
    PurgeBefore(u64),
    PurgeSubject(&'static str),
    PurgeAll,
}

impl Removal {
    fn covers(self, message: Published) -> bool {
        match self {
            Removal::Delete(sequence) => message.sequence == sequence,
            Removal::PurgeBefore(sequence) => message.sequence < sequence,
            Removal::PurgeSubject(subject) => message.subject == subject,
            Removal::PurgeAll => true,
        }
    }

    fn operation(self) -> String {
        match self {
            Removal::Delete(_) => format!("STREAM.MSG.DELETE.{STREAM}"),
            _ => format!("STREAM.PURGE.{STREAM}"),
        }
    }

    fn request(self) -> Value {
        match self {
            Removal::Delete(sequence) => json!({"seq": sequence, "no_erase": true}),
            Removal::PurgeBefore(sequence) => json!({"seq": sequence}),
            Removal::PurgeSubject(subject) => json!({"filter": subject}),
            Removal::PurgeAll => json!({}),
        }
    }
}

struct Remover {
    tracker: &'static DeliveryTracker,
    /// The acknowledged messages that no client has tried to remove.
    remaining: Mutex<Vec<Published>>,
    removed: RemovedMessages,
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let remover = Remover {
        tracker: clients.add_tracker("jetstream_removals", Guarantee::AtLeastOnce),
        remaining: Mutex::default(),
        removed: RemovedMessages::new(STREAM),
    };
    api::create_stream(clients, STREAM, json!({})).await;

    tokio::join!(
        clients.run_with_reconnect("a remover", Protocol::NATS, |stream| remover.run(stream)),
        clients.run_with_reconnect("a remover", Protocol::NATS, |stream| remover.run(stream)),
    );
    Ok(())
}

impl Remover {
    async fn run(&self, stream: ClientStream) -> Result<()> {
        let mut connection = Connection::open(stream).await?;
        while let Some(message_id) = self.tracker.next_message_id() {
            let subject = random::pick(&SUBJECTS);
            let sequence = connection
                .publish(subject, None, message_id)
                .await?
                .sequence;
            self.remaining.lock().push(Published { subject, sequence });

            if random::one_in(3) {
                self.remove_some(&mut connection).await?;
            }
            self.removed.check_one(&mut connection).await?;

            // The tracker only checks that these clients make progress.
            self.tracker.record_acknowledged(message_id);
            self.tracker
                .record_received(message_id.to_string().as_bytes());
            random_pause().await;
        }
        self.removed.check_recent(&mut connection).await
    }

    /// Deletes or purges. Only messages that were acknowledged before the request count as removed.
    /// `remaining` must not be empty.
    async fn remove_some(&self, connection: &mut Connection) -> Result<()> {
        let target = random::pick(self.remaining.lock().as_slice());
        let removal = random::pick(&[
            Removal::Delete(target.sequence),
            Removal::Delete(target.sequence),
            Removal::PurgeBefore(target.sequence),
            Removal::PurgeSubject(target.subject),
            Removal::PurgeAll,
        ]);
        let covered = self.take_covered(removal);

        connection
            .call(&removal.operation(), &removal.request())
            .await?;
        for message in covered {
            self.removed.record(message.sequence);
        }
        Ok(())
    }

    fn take_covered(&self, removal: Removal) -> Vec<Published> {
        let mut remaining = self.remaining.lock();
        remaining
            .extract_if(.., |message| removal.covers(*message))
            .collect()
    }
}
