//! `walser dlq redrive` and `discard`.
//!
//! Walser carries them out itself. The command does the work only for another kind of broker, and
//! counts for a dry run.

use std::time::Duration;

use client::Cluster;
use dead_letters::{Action, Counts, DeadLetter, Pace, Settlement, StampPolicy};
use env::clock::Deadline;
use futures_util::FutureExt;
use gateway::admin::GetStampPolicy;
use serde_json::json;

use super::letters::Letters;
use super::turns::Turns;
use crate::cli::{Credentials, OutputFormat, SettleArgs};
use crate::failure::Failure;
use crate::output::{self, thousands};
use crate::verbs::recover::Node;
use crate::verbs::topics::existing;
use crate::verbs::{StopSignals, connect};

/// How often the ledger is written and the progress is printed.
const SAVE_EACH: Duration = Duration::from_secs(1);

const INTERRUPTED: &str = "interrupted; run the command again to continue";

struct SettleRun<'a> {
    args: &'a SettleArgs,
    action: Action<'a>,
    letters: Letters<'a>,
    signals: StopSignals,
    /// When the progress is printed next.
    progress_at: Deadline,
}

pub(super) async fn run(args: &SettleArgs, action: Action<'_>) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    if let Action::Redrive { to: Some(topic) } = action {
        existing(&cluster, topic).await?;
    }
    let node = Node::reach(&args.remote).await?;
    let letters = Letters::open(&cluster, &node, &args.target, &args.letters).await?;
    let (signals, progress_at) = (StopSignals::listen()?, Deadline::after(SAVE_EACH));
    let mut run = SettleRun { args, action, letters, signals, progress_at };

    let outcomes = if node.is_walser() && !args.dry_run {
        let mut turns = Turns::new(&node, args, action);
        vec![run.settle_at_broker(&mut turns).await, run.report(turns.counts)]
    } else {
        let stamps = stamp_policy(&node, &args.remote.credentials).await?;
        let mut settlement = Settlement::begin(&cluster, action, stamps, args.dry_run).await?;
        vec![
            run.settle_here(&cluster, &mut settlement).await,
            settlement.save(&mut run.letters.all).await.map_err(Failure::from),
            run.report(settlement.counts),
        ]
    };
    Failure::all(outcomes.into_iter().filter_map(Result::err).collect())
}

/// Asks the broker whether a dead letter needs its stamp. Another kind of broker cannot answer, and
/// counts as checking permissions if the command has credentials.
async fn stamp_policy(node: &Node, credentials: &Credentials) -> Result<StampPolicy, Failure> {
    let Credentials { user, cert, command_config, .. } = credentials;
    let has_credentials = user.is_some() || cert.is_some() || command_config.is_some();
    let assumed = if has_credentials { StampPolicy::Required } else { StampPolicy::Optional };
    Ok(node.administer_if_walser(GetStampPolicy).await?.unwrap_or(assumed))
}

impl SettleRun<'_> {
    /// Chooses the dead letters, within `--max`, and passes them to the broker.
    async fn settle_at_broker(&mut self, turns: &mut Turns<'_>) -> Result<(), Failure> {
        loop {
            while !turns.is_full()
                && self.is_below_max(turns.counts.settled + turns.chosen_count())
                && let Some(letter) = self.next().await?
            {
                turns.choose(&letter);
            }
            if turns.chosen_count() == 0 {
                return Ok(());
            }

            turns.run().await?;
            if self.signals.asked().now_or_never().is_some() {
                return Err(Failure::failed(INTERRUPTED));
            }
            self.print_progress(turns.counts, turns.chosen_count());
            // Another run may be waiting for its turn.
            env::clock::sleep(2 * gateway::admin::TURN_PAUSE).await;
        }
    }

    /// Redrives or discards the selected dead letters, within `--max` and `--rate`. Saves every [`SAVE_EACH`].
    async fn settle_here(
        &mut self,
        cluster: &Cluster,
        settlement: &mut Settlement<'_>,
    ) -> Result<(), Failure> {
        let mut pace = Pace::new(cluster.env(), self.args.rate.filter(|_| !self.args.dry_run));
        while self.is_below_max(settlement.taken())
            && let Some(letter) = self.next().await?
        {
            pace.wait().await;
            settlement.take(letter, &|_| {}).await?;
            if self.progress_at.has_passed() {
                settlement.save(&mut self.letters.all).await?;
                self.print_progress(settlement.counts, 0);
            }
        }
        Ok(())
    }

    fn is_below_max(&self, count: u64) -> bool {
        self.args.max.is_none_or(|max| count < max)
    }

    /// The next selected dead letter. Fails after a signal to stop.
    async fn next(&mut self) -> Result<Option<DeadLetter>, Failure> {
        tokio::select! {
            biased;
            () = self.signals.asked() => Err(Failure::failed(INTERRUPTED)),
            next = self.letters.next() => next,
        }
    }

    /// Prints the progress if that is due. `waiting` letters are read, but not yet settled.
    fn print_progress(&mut self, counts: Counts, waiting: u64) {
        if self.progress_at.has_passed() {
            let left = thousands(self.letters.all.left() + waiting);
            eprintln!("{}, {left} left to read", self.summary(counts));
            self.progress_at = Deadline::after(SAVE_EACH);
        }
    }

    fn summary(&self, Counts { settled, .. }: Counts) -> String {
        let noun = if settled == 1 { "letter" } else { "letters" };
        let would = if self.args.dry_run { "would be " } else { "" };
        format!("{} {noun} {would}{}", thousands(settled), self.action.outcome())
    }

    /// Prints how many dead letters were settled. Fails if some stay open, because their record is deleted or they lack the stamp.
    fn report(&self, counts: Counts) -> Result<(), Failure> {
        let Counts { settled, skipped, unstamped } = counts;
        match self.args.remote.output {
            OutputFormat::Table => output::print(&(self.summary(counts) + "\n"))?,
            OutputFormat::Json => output::print_json(&json!({
                self.action.outcome(): settled,
                "skipped": skipped + unstamped,
                "dry_run": self.args.dry_run,
            }))?,
        }

        let topic = &self.args.target.topic;
        let deleted = (skipped > 0).then(|| {
            format!(
                "dead letters whose record or source partition is deleted stay open: {}; \
                 'walser dlq show {topic}' lists them",
                thousands(skipped)
            )
        });

        let unproven = (unstamped > 0).then(|| {
            format!(
                "dead letters without the broker's stamp stay open: {}; look at them with \
                 'walser dlq show {topic}', and send those that you trust with --source TOPIC --to TOPIC",
                thousands(unstamped)
            )
        });
        Failure::all(deleted.into_iter().chain(unproven).map(Failure::failed).collect())
    }
}
