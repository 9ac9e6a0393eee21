//! Durable actors over NATS. Each counts its calls, which their caller repeats under one id. So
//! call n has to answer n.

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use broker::config::Protocol;
use parking_lot::Mutex;
use subjects::service::{Keyed, Mode};

use super::clients::Clients;
use super::connection::{ClientStream, random_pause};
use super::nats::{connect, open_inbox, publish, read_message};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::random;
use crate::syncs::record_latency;

const SUBJECT_PATTERN: &str = "counter.*";

/// Declares durable counter actors over NATS, and runs two workers that host them and two clients
/// that call them.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let [ada, bob] = ["counter.ada", "counter.bob"].map(|subject| ActorClient {
        subject,
        tracker: clients.add_tracker("actors", Guarantee::ExactlyOnceInOrder),
        pending_call: Mutex::default(),
    });

    clients
        .run_with_reconnect("the declaration", Protocol::NATS, declare_actors)
        .await;
    tokio::join!(
        clients.run_with_reconnect("a worker", Protocol::NATS, run_worker),
        clients.run_with_reconnect("a worker", Protocol::NATS, run_worker),
        clients.run_with_reconnect("a caller", Protocol::NATS, |stream| ada.run(stream)),
        clients.run_with_reconnect("a caller", Protocol::NATS, |stream| bob.run(stream)),
    );
    Ok(())
}

/// Declares the subjects of the counters as durable actors: the broker stores each subject's state,
/// and passes its calls to a worker one at a time.
async fn declare_actors(mut stream: ClientStream) -> Result<()> {
    let keyed = Keyed {
        is_durable: true,
        timeout_ms: 2_000,
        idle_ms: random::pick(&[1_000, 60_000]),
        ..Keyed::default()
    };
    let declaration = serde_json::to_string(&(SUBJECT_PATTERN, Mode::Keyed(keyed)))?;

    let inbox = open_inbox(&mut stream).await?;
    publish(
        &mut stream,
        &format!("$WALSER.DECLARE {inbox}"),
        "Content-Type: application/json",
        &declaration,
    )
    .await?;
    read_message(&mut stream).await.map(drop)
}

struct ActorClient {
    subject: &'static str,
    tracker: &'static DeliveryTracker,
    pending_call: Mutex<Option<u64>>,
}

impl ActorClient {
    /// Calls a counter actor until the workload ends, and checks that call n returns n. After a
    /// reconnect, it repeats the pending call under the same id, which must not count twice.
    async fn run(&self, mut stream: ClientStream) -> Result<()> {
        let inbox = open_inbox(&mut stream).await?;
        loop {
            let Some(message_id) = self
                .pending_call
                .lock()
                .or_else(|| self.tracker.next_message_id())
            else {
                return Ok(());
            };
            *self.pending_call.lock() = Some(message_id);

            publish(
                &mut stream,
                &format!("{} {inbox}", self.subject),
                &format!("Nats-Msg-Id: {message_id}"),
                "",
            )
            .await?;
            let count = record_latency("actor call", read_message(&mut stream))
                .await?
                .body;
            assert_eq!(
                count,
                message_id.to_string(),
                "{} has miscounted its calls",
                self.subject
            );

            self.tracker.record_acknowledged(message_id);
            self.tracker.record_received(count.as_bytes());
            *self.pending_call.lock() = None;
            random_pause().await;
        }
    }
}

/// Serves calls of the counter actors. The broker passes the actor's count in a header, and stores
/// the new count from the reply. Sometimes crashes on purpose.
async fn run_worker(mut stream: ClientStream) -> Result<()> {
    connect(&mut stream, &format!("{SUBJECT_PATTERN} workers")).await?;
    loop {
        let call = read_message(&mut stream).await?;
        ensure!(!random::one_in(100), "it crashes in a call");

        let state = call
            .headers
            .lines()
            .find_map(|header| header.strip_prefix("Walser-State:"));
        let previous_count =
            String::from_utf8(BASE64_STANDARD.decode(state.unwrap_or_default().trim())?)?;
        let count = (previous_count.parse().unwrap_or(0_u64) + 1).to_string();
        let header = format!("Walser-Set-State: {}", BASE64_STANDARD.encode(&count));
        publish(
            &mut stream,
            &call.reply_to.context("a call wants no reply")?,
            &header,
            &count,
        )
        .await?;
    }
}
