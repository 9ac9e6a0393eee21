//! Keeps a second run from copying the same records at the same time.

use std::future::poll_fn;
use std::time::Duration;

use env::Env;
use env::clock::{Deadline, Timer, sleep, timeout};
use mirror::{Claim, LEASE_TIME, MirrorRequest};

use crate::cli::mirror::MirrorArgs;
use crate::failure::Failure;
use crate::verbs::mirror::status::ask;

const RENEW_EVERY: Duration = Duration::from_secs(2);
/// A run stops so long before its lease may end, so that its last batches arrive before another run looks.
const MARGIN: Duration = Duration::from_secs(5);

struct Lease<'a> {
    mirror: &'a MirrorArgs,
    token: u64,
}

/// Runs `work` under the mirror's copy-back lease, so that no other run copies at the same time. Cancels `work` if the lease is lost.
pub(super) async fn with_lease(
    env: &Env,
    mirror: &MirrorArgs,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let lease = Lease { mirror, token: env.random.next_u64() };
    let safe_until = lease.take().await?;

    // `biased` checks the lease before the work continues, which matters after a pause of the process.
    let outcome = tokio::select! {
        biased;
        lost = lease.keep(safe_until) => Err(lost),
        outcome = work => outcome,
    };
    // After a failure, batches may still be under way, so the lease runs out by itself.
    if outcome.is_ok() {
        timeout(MARGIN, lease.claim(false)).await;
    }
    outcome
}

impl Lease<'_> {
    /// Requests or renews the lease, or releases it if `is_wanted` is false. If it is granted, returns until when the run may safely
    /// work.
    async fn claim(&self, is_wanted: bool) -> Result<Option<Deadline>, Failure> {
        let safe_until = Deadline::after(LEASE_TIME.saturating_sub(MARGIN));
        let claim = Claim { name: self.mirror.name.clone(), token: self.token, is_wanted };
        let is_granted: bool = ask(&self.mirror.remote, MirrorRequest::Claim(claim)).await?;
        Ok(is_granted.then_some(safe_until))
    }

    /// Acquires the lease, and returns until when the run may safely work. Waits long enough for the lease of a dead run to expire, and
    /// then fails.
    async fn take(&self) -> Result<Deadline, Failure> {
        let until = Deadline::after(LEASE_TIME + MARGIN);
        let mut has_told = false;
        loop {
            if let Some(safe_until) = self.claim(true).await? {
                return Ok(safe_until);
            }

            if until.has_passed() {
                return Err(Failure::failed(
                    "another run of copy-back still copies; wait for it, or stop it",
                ));
            }

            if !std::mem::replace(&mut has_told, true) {
                eprintln!("waiting for the end of another run");
            }
            sleep(RENEW_EVERY).await;
        }
    }

    /// Renews the lease again and again. Returns the reason once another run has it, or `safe_until` passes without a renewal.
    async fn keep(&self, mut safe_until: Deadline) -> Failure {
        loop {
            let mut timer = Timer::at(safe_until);
            let renewing = async {
                sleep(RENEW_EVERY).await;
                self.claim(true).await
            };
            let renewal = tokio::select! {
                biased;
                () = poll_fn(|context| timer.poll(context)) => break,
                renewal = renewing => renewal,
            };

            match renewal {
                Ok(Some(later)) => safe_until = later,
                Ok(None) => return Failure::failed("another run of copy-back has taken over"),
                Err(_) => {}
            }
        }
        Failure::failed("this cluster does not answer, so another run could begin")
    }
}
