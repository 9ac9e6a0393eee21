//! Keeps a second run from copying the same records at the same time.

use std::future::poll_fn;
use std::time::Duration;

use env::Env;
use env::clock::{Deadline, Timer, sleep, timeout};
use mirror::{Claim, LEASE_TIME};

use crate::error::CopyBackError;

const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// A run stops so long before its lease may end, so that its last batches arrive before another run
/// looks.
const SAFETY_MARGIN: Duration = Duration::from_secs(5);

struct CopyBackLease<'a, S> {
    mirror_name: &'a str,
    token: u64,
    submit: S,
}

/// Runs `work` under the mirror's copy-back lease, so that no other run copies at the same time.
/// Cancels `work` if the lease is lost.
///
/// `submit` sends a claim to the local cluster, and returns whether it is granted. `on_wait` is
/// called once if another run has the lease.
pub async fn with_lease<E: From<CopyBackError>>(
    env: &Env,
    mirror_name: &str,
    submit: impl AsyncFn(Claim) -> Result<bool, E>,
    on_wait: impl Fn(),
    work: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let lease = CopyBackLease {
        mirror_name,
        token: env.random.next_u64(),
        submit,
    };
    let safe_until = lease.acquire(on_wait).await?;

    // `biased` checks the lease before the work continues, which matters after a pause of the
    // process.
    let result = tokio::select! {
        biased;
        error = lease.renew_until_lost(safe_until) => Err(error.into()),
        result = work => result,
    };
    // After a failure, batches may still be in flight, so the lease is not released and runs out by
    // itself.
    if result.is_ok() {
        timeout(SAFETY_MARGIN, lease.release()).await;
    }
    result
}

impl<E, S> CopyBackLease<'_, S>
where
    E: From<CopyBackError>,
    S: AsyncFn(Claim) -> Result<bool, E>,
{
    /// Requests or renews the lease. Returns until when the run may safely work, or `None` if
    /// another run holds it.
    async fn request(&self) -> Result<Option<Deadline>, E> {
        // Counts from before the request, because the broker starts the lease at some point during
        // it.
        let safe_until = Deadline::after(LEASE_TIME.saturating_sub(SAFETY_MARGIN));
        let claim = Claim {
            name: self.mirror_name.to_owned(),
            token: self.token,
            is_wanted: true,
        };
        let is_granted = (self.submit)(claim).await?;
        Ok(is_granted.then_some(safe_until))
    }

    async fn release(&self) -> Result<(), E> {
        let claim = Claim {
            name: self.mirror_name.to_owned(),
            token: self.token,
            is_wanted: false,
        };
        (self.submit)(claim).await.map(drop)
    }

    /// Acquires the lease, and returns until when the run may safely work. Waits long enough for
    /// the lease of a dead run to expire, and then fails.
    async fn acquire(&self, on_wait: impl Fn()) -> Result<Deadline, E> {
        let deadline = Deadline::after(LEASE_TIME + SAFETY_MARGIN);
        let mut has_announced_wait = false;
        loop {
            if let Some(safe_until) = self.request().await? {
                return Ok(safe_until);
            }

            if deadline.has_passed() {
                return Err(CopyBackError::failed(
                    "another run of copy-back still copies; wait for it, or stop it",
                )
                .into());
            }

            if !has_announced_wait {
                has_announced_wait = true;
                on_wait();
            }
            sleep(RENEW_INTERVAL).await;
        }
    }

    /// Renews the lease periodically. Returns an error once another run has it, or once
    /// `safe_until` passes without a renewal.
    async fn renew_until_lost(&self, mut safe_until: Deadline) -> CopyBackError {
        loop {
            let mut timer = Timer::at(safe_until);
            let renewing = async {
                sleep(RENEW_INTERVAL).await;
                self.request().await
            };
            let renewal = tokio::select! {
                biased;
                () = poll_fn(|context| timer.poll(context)) => break,
                renewal = renewing => renewal,
            };

            match renewal {
                Ok(Some(extended)) => safe_until = extended,
                Ok(None) => {
                    return CopyBackError::failed("another run of copy-back has taken over");
                }
                // Tries again, for as long as the lease is still safe.
                Err(_) => {}
            }
        }
        CopyBackError::failed("this cluster does not answer, so another run could begin")
    }
}
