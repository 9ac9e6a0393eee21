//! Runs the relay: connects, waits for the lock of the active relay, and publishes in rounds.
//!
//! A round has three steps: it stores its batches in the database, sends them, and deletes their rows. The relay treats every
//! failure as a crash and drops its connections. The next relay that works sends the stored batches again.

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client::Cluster;
use env::Env;
use env::clock::{Deadline, sleep};
use futures_util::future::join_all;

use crate::database::{Database, in_time};
use crate::error::OutboxError;
use crate::limits::{HEARTBEAT, PAUSES, RETRY_PAUSE, STANDBY_PAUSE, STOP_WAIT, WARNING_PAUSE};
use crate::metrics::{self, Counters, add};
use crate::options::Options;
use crate::planner::{Batch, Planner, RETRIED, Row, Verdicts, WAITS};
use crate::queue::Queue;
use crate::schema::RelayTables;
use crate::sending::{Sender, find};

struct Relay<'a> {
    env: &'a Env,
    options: &'a Options,
    counters: Counters,
    is_stopping: Cell<bool>,
    /// Whether the database and the broker have both accepted the relay once. From then on it retries every error.
    has_started: Cell<bool>,
    /// The failures since the last round that went well.
    failures: Cell<u32>,
}

/// Runs the relay until `stop` resolves. Fails only at the start, and only with an error that an operator has to fix.
#[env::boxed(?Send)]
pub async fn run(
    env: &Env,
    options: &Options,
    stop: Pin<&mut dyn Future<Output = ()>>,
) -> Result<(), OutboxError> {
    let relay = Relay {
        env,
        options,
        counters: Default::default(),
        is_stopping: Default::default(),
        has_started: Default::default(),
        failures: Default::default(),
    };
    let stopping = async {
        stop.await;
        relay.is_stopping.set(true);
        sleep(STOP_WAIT).await;
    };
    tokio::select! {
        outcome = Box::pin(relay.persist()) => outcome,
        Err(error) = Box::pin(metrics::serve(env, options, &relay.counters)) => Err(error),
        () = stopping => Ok(()),
    }
}

impl Relay<'_> {
    /// Runs one session after the other, with a growing pause after failures. Fails only on a permanent error before the first start.
    async fn persist(&self) -> Result<(), OutboxError> {
        let mut last_error = String::new();
        while !self.is_stopping.get() {
            let outcome = Box::pin(self.session()).await;
            self.counters.is_active.set(false);
            let Err(error) = outcome else { break };
            if !self.has_started.get() && !error.is_retriable() {
                return Err(error);
            }

            let errors = match error {
                OutboxError::Broker(_) => &self.counters.broker_errors,
                _ => &self.counters.database_errors,
            };
            add(errors, 1);

            let earlier_failures = self.failures.replace(self.failures.get().saturating_add(1));
            let text = error.to_string();
            if earlier_failures == 0 || text != last_error {
                tracing::warn!(error = text, "the relay cannot publish, and tries again");
            }

            last_error = text;
            sleep(env::doubled(PAUSES.0, PAUSES.1, earlier_failures)).await;
        }
        Ok(())
    }

    /// Connects to the database and the broker, stands by until it has the lock, and then publishes until it stops or fails.
    async fn session(&self) -> Result<(), OutboxError> {
        let Options { address, table, broker_env, bootstrap, client, .. } = self.options;
        let database = Database::connect(self.env, address, table).await?;
        database.require_own_session(self.env, address).await?;
        let tables = database.prepare_relay().await?;
        let working = async {
            let cluster = Cluster::connect(broker_env, bootstrap, client.clone()).await?;
            self.has_started.set(true);
            if !database.try_lock(&tables).await? {
                tracing::info!(table = table.outbox, "another relay works; this one stands by");
                while !database.try_lock(&tables).await? {
                    if self.is_stopping.get() {
                        return Ok(());
                    }
                    sleep(STANDBY_PAUSE).await;
                }
            }

            self.counters.is_active.set(true);
            tracing::info!(table = table.outbox, "the relay is publishing");
            loop {
                match self.work(&database, &tables, &cluster).await {
                    Err(OutboxError::Overtaken) => {}
                    outcome => return outcome,
                }
            }
        };

        tokio::select! {
            outcome = working => outcome,
            Err(error) = watch(&database, &tables) => Err(error),
        }
    }

    /// Takes over the queue, resends the batches that the previous relay may have sent, and then publishes round after round.
    async fn work(
        &self,
        database: &Database,
        tables: &RelayTables,
        cluster: &Cluster,
    ) -> Result<(), OutboxError> {
        let (queue, mut inherited) = Queue::take_over(database, tables).await?;
        let sender = Sender::new(cluster, &self.options.topic_prefix);
        let mut rounds = Publisher {
            queue,
            sender,
            planner: Planner::default(),
            counters: &self.counters,
            retries_at: Some(Deadline::after(Duration::ZERO)),
            last_wait: String::new(),
        };

        if !inherited.is_empty() {
            let rows = rounds.queue.rows_of(&inherited).await?;
            // An operator may have deleted some of the rows.
            inherited.retain_mut(|batch| {
                batch.rows.retain(|number| {
                    find(&rows, *number).is_some_and(|row| row.created <= batch.newest)
                });
                !batch.rows.is_empty()
            });
            let is_repeated = true;
            rounds.finish(inherited, &rows, is_repeated, Verdicts::default()).await?;
        }

        let mut troubled = Vec::<Arc<str>>::new();
        while !self.is_stopping.get() {
            rounds.retry_topics().await?;

            let earlier = std::mem::take(&mut troubled);
            let left_out = Vec::from_iter(
                earlier.iter().filter_map(|it| it.strip_prefix(&self.options.topic_prefix)),
            );
            let rows = rounds.queue.read(&left_out).await?;
            if !rows.is_empty() {
                let topics =
                    rounds.sender.topics(rows.iter().map(|row| &*row.topic).collect()).await?;
                let producer = match rounds.planner.producer() {
                    Some(producer) => producer,
                    None => cluster.new_producer().await?,
                };
                let (batches, verdicts) = rounds.planner.plan(producer, &rows, &topics);
                rounds.queue.begin(&batches).await?;
                let is_repeated = false;
                troubled = rounds.finish(batches, &rows, is_repeated, verdicts).await?.troubled;
                if !troubled.is_empty() {
                    troubled.extend(earlier);
                }
            } else if left_out.is_empty() {
                sleep(self.options.poll).await;
            }
            self.failures.set(0);
        }
        Ok(())
    }
}

/// The state of the active relay between its rounds.
struct Publisher<'a> {
    queue: Queue<'a>,
    sender: Sender<'a>,
    planner: Planner,
    counters: &'a Counters,
    /// When to try the rows again that wait for their topics. `None` if there are none.
    retries_at: Option<Deadline>,
    /// The reason of such rows that was logged last.
    last_wait: String,
}

impl Publisher<'_> {
    /// Tries one row of each topic that was missing or has refused all rows, if that is due.
    async fn retry_topics(&mut self) -> Result<(), OutboxError> {
        if !self.retries_at.is_some_and(Deadline::has_passed) {
            return Ok(());
        }

        let began = Deadline::after(Duration::ZERO);
        let oldest = self.queue.oldest_retried().await?;
        // That query reads all held rows, and must not keep the database busy.
        let pause = RETRY_PAUSE.max(began.elapsed() * 20);

        let topics = self.sender.topics(oldest.keys().map(String::as_str).collect()).await?;
        let usable = oldest
            .iter()
            .filter(|(topic, _)| topics.get(topic.as_str()).is_some_and(Result::is_ok));
        let numbers = Vec::from_iter(usable.map(|(_, number)| *number));
        if !numbers.is_empty() {
            self.queue.retry(&numbers).await?;
        }
        self.retries_at = (!oldest.is_empty()).then(|| Deadline::after(pause));
        Ok(())
    }

    /// Sends the batches of a round concurrently, and records in the queue what has become of their rows. `is_repeated` says that an
    /// earlier relay may have sent them.
    async fn finish(
        &mut self,
        batches: Vec<Batch>,
        rows: &[Row],
        is_repeated: bool,
        mut verdicts: Verdicts,
    ) -> Result<Verdicts, OutboxError> {
        let outcomes =
            join_all(batches.iter().map(|it| self.sender.send(it, rows, is_repeated))).await;
        let mut failure = None;
        for (batch, outcome) in batches.into_iter().zip(outcomes) {
            match outcome {
                Ok((outcome, was_repeated)) => {
                    self.planner.learn(&batch, outcome, was_repeated, &mut verdicts);
                }
                Err(error) => {
                    verdicts.open.push(batch);
                    failure = Some(error);
                }
            }
        }
        self.queue.end(&verdicts).await?;

        let reasons = verdicts.held.iter().filter_map(|(_, reason)| reason.as_deref());
        if reasons.clone().any(|reason| reason.ends_with(RETRIED)) {
            self.retries_at.get_or_insert_with(|| Deadline::after(RETRY_PAUSE));
        }
        let (waits, reasons): (Vec<&str>, Vec<&str>) =
            reasons.partition(|reason| reason.ends_with(WAITS));
        if let Some(reason) = waits.iter().min().filter(|reason| **reason != self.last_wait) {
            tracing::warn!(reason, "rows wait for their topic; 'walser outbox status' lists them");
            (*reason).clone_into(&mut self.last_wait);
        }
        if let Some(first_reason) = reasons.first() {
            tracing::warn!(
                rows = reasons.len(),
                first_reason,
                "rows are set aside; 'walser outbox status' lists them"
            );
        }
        add(&self.counters.published, verdicts.stored.len());
        add(&self.counters.refused, reasons.len());
        failure.map_or(Ok(verdicts), |it| Err(it.into()))
    }
}

/// Keeps the session alive, and warns while the outbox has no trigger. Fails if new rows may go to another queue.
async fn watch(database: &Database, tables: &RelayTables) -> Result<Infallible, OutboxError> {
    let mut quiet_until = Deadline::after(Duration::ZERO);
    loop {
        if database.relay_tables().await?.queue != tables.queue {
            return Err(OutboxError::Overtaken);
        }
        if !in_time(database.has_trigger()).await? && quiet_until.has_passed() {
            quiet_until = Deadline::after(WARNING_PAUSE);
            tracing::warn!(
                table = database.table.outbox,
                "new rows are not published, because the trigger is missing or off; run 'walser outbox init'"
            );
        }
        sleep(HEARTBEAT).await;
    }
}
