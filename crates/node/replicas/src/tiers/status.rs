//! What health and metrics show of the tiers of this node. It comes from the last round, and names no topic.

use std::time::Duration;

use archive::MissingPart;

use super::notes::{Failure, Status};
use super::{Job, RoundError, Tiers, folder_name};

impl Tiers {
    /// The state after the last round.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// Updates the status after a round, and logs new failures and newly lost objects.
    pub(super) async fn report(&self, jobs: &[Job], mut round_error: Option<RoundError>) {
        let before = self.status();
        self.replicas.downloads.review_losses(|_, loss| {
            if loss.lack == MissingPart::Answer
                && matches!(round_error, None | Some(RoundError::Transient(_)))
            {
                round_error = Some(loss.error.clone().into());
            }
            true
        });

        let failure = match round_error {
            Some(RoundError::Transient(reason)) => {
                tracing::debug!(%reason, "a round of tiered storage has ended early");
                before.failure.clone()
            }
            Some(round_error) => {
                Some(self.failure(round_error.to_string(), before.failure.as_ref()).await)
            }
            None => None,
        };

        match (&before.failure, &failure) {
            (None, Some(it)) => {
                tracing::error!(reason = %it.reason, "the disks fill and readers of the history wait until this is repaired");
            }
            (Some(_), None) => tracing::info!("the bucket works again"),
            _ => {}
        }

        let mut losses = Vec::new();
        self.replicas.downloads.review_losses(|folder, loss| {
            let is_hit = |job: &&Job| job.partition.remote().is_some_and(|it| folder_name(&it) == Some(folder) && it.start < loss.offsets.end.0);
            let Some(id) = jobs.iter().find(is_hit).map(|it| it.partition.id()) else { return false };
            if matches!(loss.lack, MissingPart::Answer | MissingPart::List) {
                return true;
            }

            if before.losses.iter().all(|it| it.error != loss.error) {
                tracing::error!(
                    topic = %id.topic, partition = id.index, from = %loss.offsets.start, end = %loss.offsets.end, error = %loss.error,
                    "readers stop at these records. Put the object back, move the readers past it, or trim the topic"
                );
            }

            losses.push(loss.clone());
            true
        });

        let clock = &self.node().env.clock;
        let now = clock.monotonic();
        let announced_ms = self.sweeping.lock().announced_ms;
        let age = |time_ms: i64| {
            let age_ms = clock.wall_ms().saturating_sub(time_ms);
            Duration::from_millis(u64::try_from(age_ms).unwrap_or(0))
        };
        *self.status.lock() = Status {
            lag_bytes: jobs.iter().map(|it| it.notes.backlog.bytes).sum(),
            failure,
            losses,
            is_shared: now < self.sweeping.lock().shared_until,
            deletion_announced_ago: announced_ms.map(age),
        };
    }

    /// Describes a failure of the bucket, and estimates when the first disk will be full. `before` is the last round's, if it failed
    /// too.
    async fn failure(&self, reason: String, before: Option<&Failure>) -> Failure {
        let replicas = self.replicas.clone();
        let free = move || {
            Vec::from_iter(
                replicas.log_dirs.dirs().map(|it| it.space().map_or(0, |it| it.available)),
            )
        };
        let free = self.replicas.cold_reads.run(free).await.unwrap_or_default();
        let now = self.node().env.clock.monotonic();
        let began_at = before.map_or(now, |it| it.began_at);
        let free_at_first = before.map_or(&free, |it| &it.free_at_first).clone();

        let seconds = now.saturating_sub(began_at).as_secs_f64();
        let reserve = self.node().config().log_dir_reserve_bytes.unwrap_or(0);
        let lasts = |(then, free): (&u64, &u64)| {
            let used = then.checked_sub(*free).filter(|it| *it > 0)?;
            Duration::try_from_secs_f64(seconds * free.saturating_sub(reserve) as f64 / used as f64)
                .ok()
        };
        let disks_last = free_at_first.iter().zip(&free).filter_map(lasts).min();
        Failure { reason, disks_last, began_at, free_at_first }
    }
}
