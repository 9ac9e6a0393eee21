//! `walser dlq redrive` and `discard`.
//!
//! Walser carries them out itself. The command does the work only for another kind of broker, and
//! counts for a dry run.

use std::time::Duration;

use client::Cluster;
use dead_letters::{
    DeadLetter, RateLimiter, SettleAction, SettlementCounts, SettlementRun, StampPolicy,
};
use env::clock::Deadline;
use futures_util::FutureExt;
use gateway::admin::GetStampPolicy;
use serde_json::json;

use super::batch::SettleBatch;
use super::reader::DeadLetterReader;
use crate::cli::{Credentials, OutputFormat, SettleArgs};
use crate::failure::Failure;
use crate::output::{self, format_count};
use crate::verbs::recover::NodeClient;
use crate::verbs::topics::require_topic;
use crate::verbs::{StopSignals, connect};

/// How often the settled dead letters are saved and the progress is printed.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

const INTERRUPTED: &str = "interrupted; run the command again to continue";

/// One run of `redrive` or `discard`. Both settle a dead letter: it is no longer open afterwards.
struct SettleRun<'a> {
    args: &'a SettleArgs,
    action: SettleAction<'a>,
    dead_letters: DeadLetterReader<'a>,
    signals: StopSignals,
    /// When the progress is printed next.
    next_progress: Deadline,
}

/// Redrives or discards the selected dead letters, and prints the totals even after a failure. A
/// Walser broker does the work itself. For another broker, and for a dry run, this command does it.
pub(super) async fn run(args: &SettleArgs, action: SettleAction<'_>) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    if let SettleAction::Redrive {
        target_topic: Some(topic),
    } = action
    {
        require_topic(&cluster, topic).await?;
    }
    let node = NodeClient::connect(&args.connection).await?;
    let dead_letters = DeadLetterReader::open(&cluster, &node, &args.target, &args.letters).await?;
    let (signals, next_progress) = (StopSignals::listen()?, Deadline::after(SAVE_INTERVAL));
    let mut run = SettleRun {
        args,
        action,
        dead_letters,
        signals,
        next_progress,
    };

    let results = if node.is_walser() && !args.dry_run {
        let mut batch = SettleBatch::new(&node, args, action);
        vec![
            run.settle_on_broker(&mut batch).await,
            run.print_totals(batch.counts),
        ]
    } else {
        let policy = stamp_policy(&node, &args.connection.credentials).await?;
        let mut settlement = SettlementRun::begin(&cluster, action, policy, args.dry_run).await?;
        vec![
            run.settle_locally(&cluster, &mut settlement).await,
            settlement
                .commit(&mut run.dead_letters.unfiltered)
                .await
                .map_err(Failure::from),
            run.print_totals(settlement.counts),
        ]
    };
    Failure::combine(results.into_iter().filter_map(Result::err).collect())
}

/// Asks the broker whether a redrive requires its stamp on a dead letter, which proves that no
/// client has forged it. Another kind of broker cannot tell, so the stamp is required if the
/// command has credentials, which suggests that the broker has ACLs.
async fn stamp_policy(
    node: &NodeClient,
    credentials: &Credentials,
) -> Result<StampPolicy, Failure> {
    let Credentials {
        user,
        cert,
        command_config,
        ..
    } = credentials;
    let has_credentials = user.is_some() || cert.is_some() || command_config.is_some();
    let assumed = if has_credentials {
        StampPolicy::Required
    } else {
        StampPolicy::Optional
    };
    Ok(node
        .call_admin_if_walser(GetStampPolicy)
        .await?
        .unwrap_or(assumed))
}

impl SettleRun<'_> {
    /// Selects dead letters up to `--max`, and sends them to the broker in batches. The broker
    /// redrives or discards them.
    async fn settle_on_broker(&mut self, batch: &mut SettleBatch<'_>) -> Result<(), Failure> {
        loop {
            while !batch.is_full()
                && self.is_below_max(batch.counts.settled + batch.pending_count())
                && let Some(dead_letter) = self.next_dead_letter().await?
            {
                batch.add(&dead_letter);
            }
            if batch.pending_count() == 0 {
                return Ok(());
            }

            batch.send().await?;
            if self.signals.recv().now_or_never().is_some() {
                return Err(Failure::failed(INTERRUPTED));
            }
            self.print_progress(batch.counts, batch.pending_count());
            // The broker settles one batch at a time, and another run may be waiting to send one.
            env::clock::sleep(2 * gateway::admin::LEASE_RETRY_BACKOFF).await;
        }
    }

    /// Redrives or discards the selected dead letters from this process, within `--max` and
    /// `--rate`. Every [`SAVE_INTERVAL`], it saves which ones are done, so that an interrupted run
    /// can continue.
    async fn settle_locally(
        &mut self,
        cluster: &Cluster,
        settlement: &mut SettlementRun<'_>,
    ) -> Result<(), Failure> {
        let mut rate_limiter =
            RateLimiter::new(cluster.env(), self.args.rate.filter(|_| !self.args.dry_run));
        while self.is_below_max(settlement.accepted_count())
            && let Some(dead_letter) = self.next_dead_letter().await?
        {
            rate_limiter.wait().await;
            // The empty callback leaves a redriven record unchanged.
            settlement.settle(dead_letter, &|_| {}).await?;
            if self.next_progress.has_passed() || settlement.is_full() {
                settlement.commit(&mut self.dead_letters.unfiltered).await?;
                self.print_progress(settlement.counts, 0);
            }
        }
        Ok(())
    }

    fn is_below_max(&self, count: u64) -> bool {
        self.args.max.is_none_or(|max| count < max)
    }

    /// The next selected dead letter. Fails after a signal to stop.
    async fn next_dead_letter(&mut self) -> Result<Option<DeadLetter>, Failure> {
        tokio::select! {
            biased;
            () = self.signals.recv() => Err(Failure::failed(INTERRUPTED)),
            next = self.dead_letters.next() => next,
        }
    }

    /// Prints the progress if that is due. `unsettled_count` dead letters are read, but not yet
    /// redriven or discarded.
    fn print_progress(&mut self, counts: SettlementCounts, unsettled_count: u64) {
        if self.next_progress.has_passed() {
            let remaining =
                format_count(self.dead_letters.unfiltered.unread_count() + unsettled_count);
            eprintln!("{}, {remaining} left to read", self.summary(counts));
            self.next_progress = Deadline::after(SAVE_INTERVAL);
        }
    }

    fn summary(&self, SettlementCounts { settled, .. }: SettlementCounts) -> String {
        let noun = if settled == 1 { "letter" } else { "letters" };
        let would = if self.args.dry_run { "would be " } else { "" };
        format!(
            "{} {noun} {would}{}",
            format_count(settled),
            self.action.outcome()
        )
    }

    /// Prints how many dead letters were redriven or discarded. Fails if some stay open: their
    /// original record is deleted, or they lack the stamp which proves that the broker has written
    /// them.
    fn print_totals(&self, counts: SettlementCounts) -> Result<(), Failure> {
        let SettlementCounts {
            settled,
            skipped,
            unstamped,
        } = counts;
        match self.args.connection.output {
            OutputFormat::Table => output::print(&(self.summary(counts) + "\n"))?,
            OutputFormat::Json => output::print_json(&json!({
                self.action.outcome(): settled,
                "skipped": skipped + unstamped,
                "dry_run": self.args.dry_run,
            }))?,
        }

        let topic = &self.args.target.topic;
        let deleted_message = (skipped > 0).then(|| {
            format!(
                "dead letters whose record or source partition is deleted stay open: {}; \
                 'walser dlq show {topic}' lists them",
                format_count(skipped)
            )
        });

        let unstamped_message = (unstamped > 0).then(|| {
            format!(
                "dead letters without the broker's stamp stay open: {}; look at them with \
                 'walser dlq show {topic}', and send those that you trust with --source TOPIC --to TOPIC",
                format_count(unstamped)
            )
        });
        Failure::combine(
            deleted_message
                .into_iter()
                .chain(unstamped_message)
                .map(Failure::failed)
                .collect(),
        )
    }
}
