//! Counts the recent failed logins of each address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::limits::{FAILURES_REMEMBERED, METERED_MAX};

/// The recent failures of each address: how many, and the time of the last.
#[derive(Debug, Default)]
pub(super) struct LoginFailures {
    by_address: HashMap<IpAddr, (u32, Duration)>,
    swept_at: Duration,
}

impl LoginFailures {
    /// Counts a failed login. Returns the number of earlier recent ones from that address. If the
    /// table is full, returns `u32::MAX`, which gives the longest delay.
    pub(super) fn record_failure(&mut self, address: IpAddr, now: Duration) -> u32 {
        // Forget old failures, but scan the table only now and then.
        if now.saturating_sub(self.swept_at) > FAILURES_REMEMBERED / 10 {
            self.by_address
                .retain(|_, (_, failed_at)| now.saturating_sub(*failed_at) < FAILURES_REMEMBERED);
            self.swept_at = now;
        }
        if self.by_address.len() >= METERED_MAX {
            return u32::MAX;
        }
        let (failures, last_at) = self.by_address.entry(address).or_default();
        let earlier = *failures;
        *failures = earlier.saturating_add(1);
        *last_at = now;
        earlier
    }
}
