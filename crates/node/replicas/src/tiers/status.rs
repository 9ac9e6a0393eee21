//! What health and metrics show of tiered storage on this node. It comes from the last iteration,
//! and names no topic.

use std::time::Duration;

use archive::MissingPart;

use super::state::{BucketFailure, TieringStatus};
use super::{TieringError, TieringJob, Tiers, manifest_prefix};

impl Tiers {
    /// The state of tiered storage on this node after the last iteration of its upload loop.
    #[must_use]
    pub fn status(&self) -> TieringStatus {
        self.status.lock().clone()
    }

    /// Updates the status of tiered storage that health and metrics show, after an iteration over
    /// `jobs` that has ended with `error`. Logs when the bucket begins to fail or works again, and
    /// each object that a consumer has newly found missing.
    pub(super) async fn update_status(&self, jobs: &[TieringJob], mut error: Option<TieringError>) {
        let previous = self.status();
        // A failed download counts as a failure of the bucket, unless there is a more serious
        // error. Returning true keeps each loss.
        self.replicas.downloads.retain_read_failures(|_, loss| {
            if loss.missing == MissingPart::Response
                && matches!(error, None | Some(TieringError::Transient(_)))
            {
                error = Some(loss.error.clone().into());
            }
            true
        });

        let failure = match error {
            Some(TieringError::Transient(reason)) => {
                tracing::debug!(%reason, "a round of tiered storage has ended early");
                previous.failure.clone()
            }
            Some(error) => Some(
                self.describe_failure(error.to_string(), previous.failure.as_ref())
                    .await,
            ),
            None => None,
        };

        match (&previous.failure, &failure) {
            (None, Some(new_failure)) => {
                tracing::error!(reason = %new_failure.reason, "the disks fill and readers of the history wait until this is repaired");
            }
            (Some(_), None) => tracing::info!("the bucket works again"),
            _ => {}
        }

        let mut losses = Vec::new();
        // Forgets the losses that no longer affect a partition of `jobs`.
        self.replicas.downloads.retain_read_failures(|prefix, loss| {
            let is_affected = |job: &&TieringJob| job.partition.remote_log().is_some_and(|remote_log| manifest_prefix(&remote_log) == Some(prefix) && remote_log.start < loss.offsets.end.0);
            let Some(id) = jobs.iter().find(is_affected).map(|job| job.partition.id()) else { return false };
            // A failed request is reported above, and a lost manifest is rebuilt.
            if matches!(loss.missing, MissingPart::Response | MissingPart::Manifest) {
                return true;
            }

            if previous.losses.iter().all(|known_loss| known_loss.error != loss.error) {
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
        let announced_ms = self.sweep_status.lock().deletion_announced_ms;
        let age = |time_ms: i64| {
            let age_ms = clock.wall_ms().saturating_sub(time_ms);
            Duration::from_millis(u64::try_from(age_ms).unwrap_or(0))
        };
        *self.status.lock() = TieringStatus {
            lag_bytes: jobs.iter().map(|job| job.state.backlog.bytes).sum(),
            failure,
            losses,
            is_disputed_by_clone: now < self.sweep_status.lock().clone_warning_until,
            deletion_announced_ago: announced_ms.map(age),
        };
    }

    /// Describes a failure of the bucket, and estimates when the first disk will be full, from how
    /// much free space it has lost since the failure began. `previous` is the last iteration's
    /// failure, if it had one.
    async fn describe_failure(
        &self,
        reason: String,
        previous: Option<&BucketFailure>,
    ) -> BucketFailure {
        let replicas = self.replicas.clone();
        let measure_free_bytes = move || {
            Vec::from_iter(
                replicas
                    .log_dirs
                    .dirs()
                    .map(|dir| dir.space().map_or(0, |space| space.available)),
            )
        };
        let free_bytes = self
            .replicas
            .cold_reads
            .run(measure_free_bytes)
            .await
            .unwrap_or_default();
        let now = self.node().env.clock.monotonic();
        let began_at = previous.map_or(now, |failure| failure.began_at);
        let initial_free_bytes = previous
            .map_or(&free_bytes, |failure| &failure.initial_free_bytes)
            .clone();

        let seconds = now.saturating_sub(began_at).as_secs_f64();
        let reserve = self.node().config().log_dir_reserve_bytes.unwrap_or(0);
        let time_until_full = |(initial_bytes, free_bytes): (&u64, &u64)| {
            let used_bytes = initial_bytes
                .checked_sub(*free_bytes)
                .filter(|bytes| *bytes > 0)?;
            Duration::try_from_secs_f64(
                seconds * free_bytes.saturating_sub(reserve) as f64 / used_bytes as f64,
            )
            .ok()
        };
        let time_until_disk_full = initial_free_bytes
            .iter()
            .zip(&free_bytes)
            .filter_map(time_until_full)
            .min();
        BucketFailure {
            reason,
            time_until_disk_full,
            began_at,
            initial_free_bytes,
        }
    }
}
