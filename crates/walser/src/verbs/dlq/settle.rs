//! `walser dlq redrive` and `discard`.

use std::time::Duration;

use client::Cluster;
use dead_letters::{Action, Settlement, StampPolicy};
use env::clock::Deadline;
use gateway::admin::GetStampPolicy;
use serde_json::json;

use super::letters::Letters;
use crate::cli::{Credentials, OutputFormat, SettleArgs};
use crate::failure::Failure;
use crate::output::{self, thousands};
use crate::verbs::recover::Node;
use crate::verbs::topics::existing;
use crate::verbs::{StopSignals, connect};

/// How often the ledger is written and the progress is printed.
const SAVE_EACH: Duration = Duration::from_secs(1);

/// After a stall, the rate limit lets through at once only as many dead letters as fit into this time.
const BURST: Duration = Duration::from_millis(20);

struct SettleRun<'a> {
    args: &'a SettleArgs,
    action: Action<'a>,
    cluster: Cluster,
    letters: Letters<'a>,
    settlement: Settlement<'a>,
}

pub(super) async fn run(args: &SettleArgs, action: Action<'_>) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    if let Action::Redrive { to: Some(topic) } = action {
        existing(&cluster, topic).await?;
    }
    let node = Node::reach(&args.remote).await?;
    let letters = Letters::open(&cluster, &node, &args.target, &args.letters).await?;
    let stamps = stamp_policy(&node, &args.remote.credentials).await?;
    let settlement = Settlement::begin(&cluster, action, stamps, args.dry_run).await?;
    let mut run = SettleRun { args, action, cluster, letters, settlement };
    let outcomes = [run.settle_all().await, run.save().await, run.report()];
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
    /// Redrives or discards the selected dead letters, within `--max` and `--rate`. Saves and prints the progress every [`SAVE_EACH`].
    async fn settle_all(&mut self) -> Result<(), Failure> {
        let mut signals = StopSignals::listen()?;
        let clock = self.cluster.env().clock.clone();
        let rate = if self.args.dry_run { None } else { self.args.rate };
        let interval = rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate.get());
        let mut next_due = clock.monotonic();
        let mut save_at = Deadline::after(SAVE_EACH);
        while self.args.max.is_none_or(|max| self.settlement.taken() < max) {
            let next = tokio::select! {
                biased;
                () = signals.asked() => {
                    return Err(Failure::failed("interrupted; run the command again to continue"));
                }
                next = self.letters.next() => next?,
            };

            let Some(letter) = next else { break };
            let now = clock.monotonic();
            if next_due > now {
                env::clock::sleep(next_due - now).await;
            }

            next_due = next_due.max(now.saturating_sub(BURST)) + interval;
            self.settlement.take(letter).await?;
            if save_at.has_passed() {
                self.save().await?;
                eprintln!(
                    "{}, {} left to read",
                    self.summary(),
                    thousands(self.letters.all.left())
                );
                save_at = Deadline::after(SAVE_EACH);
            }
        }
        Ok(())
    }

    async fn save(&mut self) -> Result<(), Failure> {
        Ok(self.settlement.save(&mut self.letters.all).await?)
    }

    fn summary(&self) -> String {
        let noun = if self.settlement.settled == 1 { "letter" } else { "letters" };
        let would = if self.args.dry_run { "would be " } else { "" };
        format!("{} {noun} {would}{}", thousands(self.settlement.settled), self.action.outcome())
    }

    /// Prints how many dead letters were settled. Fails if some stay open, because their record is deleted or they lack the stamp.
    fn report(&self) -> Result<(), Failure> {
        match self.args.remote.output {
            OutputFormat::Table => output::print(&(self.summary() + "\n"))?,
            OutputFormat::Json => output::print_json(&json!({
                self.action.outcome(): self.settlement.settled,
                "skipped": self.settlement.skipped + self.settlement.unstamped,
                "dry_run": self.args.dry_run,
            }))?,
        }

        let Settlement { skipped, unstamped, .. } = &self.settlement;
        let topic = &self.args.target.topic;
        let deleted = (*skipped > 0).then(|| {
            format!(
                "dead letters whose record or source partition is deleted stay open: {}; \
                 'walser dlq show {topic}' lists them",
                thousands(*skipped)
            )
        });

        let unproven = (*unstamped > 0).then(|| {
            format!(
                "dead letters without the broker's stamp stay open: {}; look at them with \
                 'walser dlq show {topic}', and send those that you trust with --source TOPIC --to TOPIC",
                thousands(*unstamped)
            )
        });
        Failure::all(deleted.into_iter().chain(unproven).map(Failure::failed).collect())
    }
}
