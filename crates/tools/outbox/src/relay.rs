//! Runs the relay: connects, waits for the lock of the active relay, and publishes in rounds.
//!
//! A round has three steps: it stores its batches in the database, sends them, and deletes their
//! rows. The relay treats every failure as a crash and drops its connections. The next relay that
//! works sends the stored batches again.

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client::Cluster;
use env::Env;
use env::clock::{Deadline, sleep};
use futures_util::future::join_all;

use crate::database::{Database, with_database_timeout};
use crate::error::OutboxError;
use crate::limits::{HEARTBEAT, PAUSES, RETRY_PAUSE, STANDBY_PAUSE, STOP_WAIT, WARNING_PAUSE};
use crate::metrics::{self, RelayCounters, increment};
use crate::options::Options;
use crate::planner::{Attempt, BatchPlanner, HoldReason, PlannedBatch, QueueUpdate, QueuedRow};
use crate::queue::OutboxQueue;
use crate::schema::RelayTables;
use crate::sending::{BatchSender, find_row};

struct Relay<'a> {
    env: &'a Env,
    options: &'a Options,
    counters: RelayCounters,
    is_stopping: Cell<bool>,
    /// Whether the database and the broker have both accepted the relay once. From then on it
    /// retries every error.
    has_started: Cell<bool>,
    /// The failures since the last round that went well.
    consecutive_failures: Cell<u32>,
}

/// Runs the outbox relay, which publishes the table's rows to the broker, until `stop` resolves.
/// Fails only at the start, and only with an error that an operator has to fix.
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
        consecutive_failures: Default::default(),
    };
    let stopping = async {
        stop.await;
        relay.is_stopping.set(true);
        sleep(STOP_WAIT).await;
    };
    tokio::select! {
        outcome = Box::pin(relay.run_with_retries()) => outcome,
        Err(error) = Box::pin(metrics::serve_metrics(env, options, &relay.counters)) => Err(error),
        () = stopping => Ok(()),
    }
}

impl Relay<'_> {
    /// Runs the outbox relay until it is stopped. After a failure, it reconnects with a growing
    /// pause.
    ///
    /// A permanent error is returned only if the relay has never connected to both the database and
    /// the broker. After that, it retries every error.
    async fn run_with_retries(&self) -> Result<(), OutboxError> {
        let mut last_error = String::new();
        while !self.is_stopping.get() {
            let outcome = Box::pin(self.run_session()).await;
            self.counters.is_active.set(false);
            let Err(error) = outcome else { break };
            if !self.has_started.get() && !error.is_retriable() {
                return Err(error);
            }

            let error_counter = match error {
                OutboxError::Broker(_) => &self.counters.broker_errors,
                _ => &self.counters.database_errors,
            };
            increment(error_counter, 1);

            let earlier_failures = self
                .consecutive_failures
                .replace(self.consecutive_failures.get().saturating_add(1));
            let text = error.to_string();
            // An error that only repeats is logged once.
            if earlier_failures == 0 || text != last_error {
                tracing::warn!(error = text, "the relay cannot publish, and tries again");
            }

            last_error = text;
            sleep(env::exponential_backoff(
                PAUSES.0,
                PAUSES.1,
                earlier_failures,
            ))
            .await;
        }
        Ok(())
    }

    /// Connects to the database and the broker, stands by until it has the advisory lock of the
    /// active relay, and then publishes the outbox until it stops or fails.
    async fn run_session(&self) -> Result<(), OutboxError> {
        let Options {
            address,
            table,
            broker_env,
            bootstrap,
            client,
            ..
        } = self.options;
        let database = Database::connect(self.env, address, table).await?;
        database
            .require_dedicated_session(self.env, address)
            .await?;
        let tables = database.prepare_relay().await?;
        let working = async {
            let cluster = Cluster::connect(broker_env, bootstrap, client.clone()).await?;
            self.has_started.set(true);
            if !database.try_lock(&tables).await? {
                tracing::info!(
                    table = table.outbox,
                    "another relay works; this one stands by"
                );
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
                match self.publish_loop(&database, &tables, &cluster).await {
                    // A command or another relay has changed the queue, so take it over again.
                    Err(OutboxError::Fenced) => {}
                    outcome => return outcome,
                }
            }
        };

        tokio::select! {
            outcome = working => outcome,
            Err(error) = heartbeat(&database, &tables) => Err(error),
        }
    }

    /// Takes over the outbox's queue table, and resends the batches that the previous relay may
    /// have sent. Then loops until the relay stops: reads rows, stores their batches in the
    /// database, sends them, and deletes the rows.
    async fn publish_loop(
        &self,
        database: &Database,
        tables: &RelayTables,
        cluster: &Cluster,
    ) -> Result<(), OutboxError> {
        let (queue, mut inherited_batches) = OutboxQueue::take_over(database, tables).await?;
        let sender = BatchSender::new(cluster, &self.options.topic_prefix);
        let mut publisher = Publisher {
            queue,
            sender,
            planner: BatchPlanner::default(),
            counters: &self.counters,
            next_retry: Some(Deadline::after(Duration::ZERO)),
            last_wait_reason: String::new(),
        };

        if !inherited_batches.is_empty() {
            let rows = publisher.queue.read_batch_rows(&inherited_batches).await?;
            // An operator may have deleted some of the rows.
            inherited_batches.retain_mut(|batch| {
                batch.rows.retain(|row_number| {
                    find_row(&rows, *row_number).is_some_and(|row| row.created <= batch.newest)
                });
                !batch.rows.is_empty()
            });
            publisher
                .send_batches(
                    inherited_batches,
                    &rows,
                    Attempt::Resend,
                    QueueUpdate::default(),
                )
                .await?;
        }

        // Topics that have just rejected rows are left out of the next read, so that they cannot
        // starve the others.
        let mut rejecting_topics = Vec::<Arc<str>>::new();
        while !self.is_stopping.get() {
            publisher.retry_topics().await?;

            let earlier_rejecting = std::mem::take(&mut rejecting_topics);
            let excluded_topics = Vec::from_iter(
                earlier_rejecting
                    .iter()
                    .filter_map(|topic| topic.strip_prefix(&self.options.topic_prefix)),
            );
            let rows = publisher.queue.read_pending(&excluded_topics).await?;
            if !rows.is_empty() {
                let topics = publisher
                    .sender
                    .resolve_topics(rows.iter().map(|row| &*row.topic).collect())
                    .await?;
                let producer = match publisher.planner.producer() {
                    Some(producer) => producer,
                    None => cluster.init_producer_id().await?,
                };
                let (batches, update) = publisher.planner.plan(producer, &rows, &topics);
                publisher.queue.save_batches(&batches).await?;
                rejecting_topics = publisher
                    .send_batches(batches, &rows, Attempt::First, update)
                    .await?
                    .rejecting_topics;
                if !rejecting_topics.is_empty() {
                    rejecting_topics.extend(earlier_rejecting);
                }
            } else if excluded_topics.is_empty() {
                sleep(self.options.poll_interval).await;
            }
            self.consecutive_failures.set(0);
        }
        Ok(())
    }
}

/// The state of the active relay between its rounds.
struct Publisher<'a> {
    queue: OutboxQueue<'a>,
    sender: BatchSender<'a>,
    planner: BatchPlanner,
    counters: &'a RelayCounters,
    /// When to try the rows again that wait for their topics. `None` if there are none.
    next_retry: Option<Deadline>,
    /// The reason of such rows that was logged last.
    last_wait_reason: String,
}

impl Publisher<'_> {
    /// Retries the topics whose outbox rows are on hold because the topic was missing or rejected
    /// all records. Does nothing before `next_retry`.
    ///
    /// For each such topic that can be looked up now, releases its oldest row as a probe. If that
    /// row is published, the others follow.
    async fn retry_topics(&mut self) -> Result<(), OutboxError> {
        if !self.next_retry.is_some_and(Deadline::has_passed) {
            return Ok(());
        }

        let query_start = Deadline::after(Duration::ZERO);
        let oldest_rows = self.queue.oldest_retriable_rows().await?;
        // That query reads all rows on hold. Pausing 20 times as long as it took keeps its load on
        // the database near 5%.
        let pause = RETRY_PAUSE.max(query_start.elapsed() * 20);

        let topics = self
            .sender
            .resolve_topics(oldest_rows.keys().map(String::as_str).collect())
            .await?;
        let usable = oldest_rows
            .iter()
            .filter(|(topic, _)| topics.get(topic.as_str()).is_some_and(Result::is_ok));
        let row_numbers = Vec::from_iter(usable.map(|(_, row_number)| *row_number));
        if !row_numbers.is_empty() {
            self.queue.release_rows(&row_numbers).await?;
        }
        self.next_retry = (!oldest_rows.is_empty()).then(|| Deadline::after(pause));
        Ok(())
    }

    /// Sends batches of outbox rows concurrently, and records in the queue table which rows are
    /// published and which go on hold. Logs the latter, and schedules a retry if their topic is at
    /// fault.
    ///
    /// Returns the update that it has applied, or the error of a batch whose outcome is unknown.
    async fn send_batches(
        &mut self,
        batches: Vec<PlannedBatch>,
        rows: &[QueuedRow],
        attempt: Attempt,
        mut update: QueueUpdate,
    ) -> Result<QueueUpdate, OutboxError> {
        let outcomes = join_all(
            batches
                .iter()
                .map(|batch| self.sender.send(batch, rows, attempt)),
        )
        .await;
        let mut failure = None;
        for (batch, outcome) in batches.into_iter().zip(outcomes) {
            match outcome {
                Ok((outcome, last_attempt)) => {
                    self.planner
                        .record_outcome(&batch, outcome, last_attempt, &mut update);
                }
                Err(error) => {
                    update.unresolved_batches.push(batch);
                    failure = Some(error);
                }
            }
        }
        self.queue.apply_update(&update).await?;

        let reasons = update
            .rows_on_hold
            .iter()
            .filter_map(|(_, reason)| reason.as_ref());
        if reasons.clone().any(HoldReason::is_retried) {
            self.next_retry
                .get_or_insert_with(|| Deadline::after(RETRY_PAUSE));
        }
        let (wait_reasons, reasons): (Vec<_>, Vec<_>) =
            reasons.partition(|reason| matches!(reason, HoldReason::TopicRejects(_)));
        if let Some(reason) = wait_reasons
            .iter()
            .map(ToString::to_string)
            .min()
            .filter(|reason| *reason != self.last_wait_reason)
        {
            tracing::warn!(
                reason,
                "rows wait for their topic; 'walser outbox status' lists them"
            );
            self.last_wait_reason = reason;
        }
        if let Some(first_reason) = reasons.first().map(ToString::to_string) {
            tracing::warn!(
                rows = reasons.len(),
                first_reason,
                "rows are set aside; 'walser outbox status' lists them"
            );
        }
        increment(&self.counters.published, update.published_rows.len());
        increment(&self.counters.rejected, reasons.len());
        failure.map_or(Ok(update), |error| Err(error.into()))
    }
}

/// Queries the database at intervals, which keeps the relay's session from timing out. Warns while
/// the outbox lacks the trigger that copies new rows to the relay's queue table. Fails with
/// `Fenced` if the outbox now has another queue table.
async fn heartbeat(database: &Database, tables: &RelayTables) -> Result<Infallible, OutboxError> {
    let mut next_warning_at = Deadline::after(Duration::ZERO);
    loop {
        if database.find_relay_tables().await?.queue != tables.queue {
            return Err(OutboxError::Fenced);
        }
        if !with_database_timeout(database.has_trigger()).await? && next_warning_at.has_passed() {
            next_warning_at = Deadline::after(WARNING_PAUSE);
            tracing::warn!(
                table = database.table.outbox,
                "new rows are not published, because the trigger is missing or off; run 'walser outbox init'"
            );
        }
        sleep(HEARTBEAT).await;
    }
}
