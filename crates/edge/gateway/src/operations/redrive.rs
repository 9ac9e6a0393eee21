//! Redrives and discards dead letters in batches.
//!
//! One batch reads the ledger, and then stores its records and their entries in the ledger in one
//! transaction. A lease in the metadata excludes other batches on the topic meanwhile. So neither a
//! second redrive nor the death of a client or a node repeats a dead letter.

mod commit;

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use dead_letters::{
    DeadLetterId, LEDGER_TOPIC, PartitionRange, RateLimiter, SettlementCounts, SourcePosition,
};
use env::clock::{Deadline, sleep, timeout};
use records::Offset;
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result, unavailable};
use crate::request::Position;
use crate::stored::PartitionId;

/// The lease on a topic expires after this time, if its holder has died.
const LEASE_TIME: Duration = Duration::from_secs(20);
/// A batch gives up this long before its lease expires, so that its last writes arrive before the
/// next holder reads.
const LEASE_MARGIN: Duration = Duration::from_secs(5);
/// How long a batch waits for the lease.
const LEASE_ACQUIRE_TIMEOUT: Duration = Duration::from_secs(25);
/// The interval between attempts to acquire the lease.
pub const LEASE_RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// After this time, a batch of the command line takes no further dead letter.
const BATCH_TIME_MAX: Duration = Duration::from_secs(1);

/// A request of the command line to redrive or discard one batch of dead letters.
#[derive(Debug, Serialize, Deserialize)]
pub struct SettleDeadLetters {
    /// The dead-letter topic.
    pub topic: String,
    /// The dead letters.
    pub letters: BTreeSet<DeadLetterId>,
    /// Those of their records that an earlier turn has sent for another dead letter.
    pub sent: Vec<SourcePosition>,
    /// What happens to them.
    pub action: DeadLetterAction,
    /// Whether a letter counts that is settled already.
    pub includes_settled: bool,
    /// The most letters per second.
    pub rate: Option<NonZeroU32>,
}

/// A [`dead_letters::SettleAction`] that owns its topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DeadLetterAction {
    /// Redrive, to this topic or to the source.
    Redrive(Option<String>),
    /// Discard.
    Discard,
}

impl DeadLetterAction {
    /// The same action, as the ledger's code takes it.
    #[must_use]
    pub fn borrowed(&self) -> dead_letters::SettleAction<'_> {
        match self {
            DeadLetterAction::Redrive(to) => dead_letters::SettleAction::Redrive {
                target_topic: to.as_deref(),
            },
            DeadLetterAction::Discard => dead_letters::SettleAction::Discard,
        }
    }
}

/// The result of a [`SettleDeadLetters`] request.
#[derive(Debug, Serialize, Deserialize)]
pub struct SettledDeadLetters {
    /// What has become of the letters that it took.
    pub counts: SettlementCounts,
    /// The records that are sent.
    pub sent: Vec<SourcePosition>,
    /// The letters that it had no time for.
    pub rest: BTreeSet<DeadLetterId>,
    /// Why it has stopped early.
    pub failure: Option<crate::error::Error>,
}

impl Agent {
    /// Runs `work`, which redrives or discards dead letters of `topic`, under a cluster-wide
    /// exclusive lease on that topic.
    pub async fn with_redrive_lease<T>(
        &self,
        topic: &TopicImage,
        work: impl Future<Output = T>,
    ) -> Result<T> {
        self.require_dead_letter_read(&topic.name)?;
        // The ledger topic records which dead letters are settled.
        self.require(Action::Write, Resource::topic(LEDGER_TOPIC))?;
        self.charge_quota_and_wait(QuotaKind::Produce, 0).await;
        let node = self.gateway.internal_client().node();
        let lease_name = format!("{LEDGER_TOPIC} {}", topic.id);
        let holder = node.env.random.next_u64();

        let acquire_deadline = Deadline::after(LEASE_ACQUIRE_TIMEOUT);
        let work_timeout = loop {
            let requested_at = node.env.clock.monotonic();
            if node
                .update_lease(&lease_name, holder, Some(LEASE_TIME))
                .await?
            {
                let elapsed = node.env.clock.monotonic().saturating_sub(requested_at);
                // The work must end a margin before the lease, so that its last writes arrive
                // before the next holder reads.
                break LEASE_TIME.saturating_sub(LEASE_MARGIN + elapsed);
            }
            Kind::Conflict.ensure(
                !acquire_deadline.has_passed(),
                "Another redrive or discard works on this topic. Wait for its end.",
            )?;
            sleep(LEASE_RETRY_BACKOFF).await;
        };

        let work = async {
            self.wait_for_ledger_transactions().await?;
            Result::Ok(work.await)
        };
        // After a timeout, writes may still be in flight, so let the lease expire instead of
        // releasing it.
        let outcome = timeout(work_timeout, work).await.ok_or_else(|| {
            unavailable("A topic of these dead letters takes no records. Try again later.")
        })?;
        // `None` releases the lease. If that fails, it expires.
        let _ = node.update_lease(&lease_name, holder, None).await;
        outcome
    }

    /// Waits until the transactions that have written to the ledger so far have ended. An open one
    /// hides its own entries and all later ones, whose dead letters would then pass for open.
    async fn wait_for_ledger_transactions(&self) -> Result<()> {
        let Some(ledger) = self.gateway.image().topic(LEDGER_TOPIC).cloned() else {
            return Ok(());
        };
        let client = self.gateway.internal_client();
        let partition = PartitionId::of(&ledger, 0);
        let written_end = client
            .resolve_offset(partition, Position::AfterWritten)
            .await?;
        while client.resolve_offset(partition, Position::End).await? < written_end {
            sleep(LEASE_RETRY_BACKOFF).await;
        }
        Ok(())
    }

    /// Redrives or discards one batch of dead letters. Runs in its own task, so that it completes
    /// even if the caller stops waiting.
    pub async fn settle_dead_letters(
        &self,
        request: SettleDeadLetters,
    ) -> Result<SettledDeadLetters> {
        let agent = self.clone();
        let task = env::spawn(async move {
            let topic = agent.gateway.topic(&request.topic)?;
            agent
                .with_redrive_lease(
                    &topic,
                    Box::pin(agent.settle_dead_letter_batch(&topic, request)),
                )
                .await?
        });
        task.await.map_err(unavailable)?
    }

    /// Redrives or discards the requested dead letters at the requested rate, for a limited time,
    /// and records them as settled.
    ///
    /// The result lists those that are left for the next request.
    async fn settle_dead_letter_batch(
        &self,
        topic: &TopicImage,
        request: SettleDeadLetters,
    ) -> Result<SettledDeadLetters> {
        let SettleDeadLetters {
            letters: mut pending_ids,
            sent,
            action,
            includes_settled,
            rate,
            ..
        } = request;
        let select_range = |(partition, retained): PartitionRange| {
            let partition_index = partition.partition;
            let mut partition_ids = pending_ids.range(
                (partition_index, i64::MIN, i64::MIN)..=(partition_index, i64::MAX, i64::MAX),
            );
            let &(_, first_offset, _) = partition_ids.clone().next()?;
            let &(_, last_offset, _) = partition_ids.next_back()?;
            let first = Offset(first_offset);
            let end = Offset(last_offset.saturating_add(1));
            Some((partition, retained.start.max(first)..retained.end.min(end)))
        };
        let mut cursor = self.open_dead_letters(topic, select_range).await?;
        cursor
            .begin_settlement(action.borrowed(), broker::admin::ExecutionMode::Apply)
            .await?;
        cursor.mark_sent(sent);

        let mut rate_limiter = RateLimiter::new(self.gateway.env(), rate);
        let settle_all = async {
            let mut deadline = None;
            while !deadline.is_some_and(Deadline::has_passed) {
                let Some(dead_letter) = cursor.read().await? else {
                    pending_ids.clear();
                    break;
                };
                let Some(dead_letter) = dead_letter else {
                    continue;
                };
                let is_requested = pending_ids.remove(&dead_letter.id());
                if !is_requested {
                    continue;
                }
                deadline.get_or_insert_with(|| Deadline::after(BATCH_TIME_MAX));
                if includes_settled || !dead_letter.is_settled {
                    rate_limiter.wait().await;
                    cursor.settle(dead_letter).await?;
                }
            }
            Ok(())
        };
        let result: Result<()> = settle_all.await;

        let sent = cursor.sent_records();
        let (counts, failure) = cursor.save_settlement(result.err()).await;
        // The next batch begins at once, so the rate limit's delay for the last dead letter has to
        // pass here.
        rate_limiter.wait().await;
        Ok(SettledDeadLetters {
            counts,
            sent,
            rest: pending_ids,
            failure,
        })
    }
}
