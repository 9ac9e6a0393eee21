//! What health and metrics show of the tiers of this node. It comes from the last round, and names no topic.

use std::time::Duration;

use archive::Lack;

use super::notes::{Failure, Status};
use super::{Job, Setback, Tiers, folder_name};

impl Tiers {
    /// The state after the last round.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    pub(super) async fn report(&self, jobs: &[Job], setback: Option<Setback>) {
        let before = self.status();
        let mut setback = setback;
        self.replicas.downloads.review_losses(|_, loss| {
            if loss.lack == Lack::Answer && matches!(setback, None | Some(Setback::Passing(_))) {
                setback = Some(loss.error.clone().into());
            }
            true
        });

        let failure = match setback {
            Some(Setback::Passing(reason)) => {
                tracing::debug!(%reason, "a round of tiered storage has ended early");
                before.failure.clone()
            }
            Some(setback) => Some(self.failure(setback.to_string(), before.failure.as_ref()).await),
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
            if matches!(loss.lack, Lack::Answer | Lack::List) {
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
        *self.status.lock() = Status {
            lag_bytes: jobs.iter().map(|it| it.notes.backlog.bytes).sum(),
            failure,
            losses,
            is_shared: self.node().env.clock.monotonic() < self.sweeping.lock().shared_until,
        };
    }

    async fn failure(&self, reason: String, before: Option<&Failure>) -> Failure {
        let replicas = self.replicas.clone();
        let free = move || {
            Vec::from_iter(
                replicas.log_dirs.dirs().map(|it| it.space().map_or(0, |it| it.available)),
            )
        };
        let free = self.replicas.cold_reads.run(free).await.unwrap_or_default();
        let now = self.node().env.clock.monotonic();
        let began = before.map_or_else(|| (now, free.clone()), |it| it.began.clone());
        let seconds = now.saturating_sub(began.0).as_secs_f64();
        let reserve = self.node().config().log_dir_reserve_bytes.unwrap_or(0);
        let lasts = |(then, free): (&u64, &u64)| {
            let used = then.checked_sub(*free).filter(|it| *it > 0)?;
            Duration::try_from_secs_f64(seconds * free.saturating_sub(reserve) as f64 / used as f64)
                .ok()
        };
        Failure { reason, disks_last: began.1.iter().zip(&free).filter_map(lasts).min(), began }
    }
}
