//! Memory that the services of a shard and their callers share, so that none of them can take it
//! all.

use share::UsageByOwner;

/// The principal of a caller without a login.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// The user whose limit a call counts against. `None` without a login.
pub(crate) fn quota_user(principal: &str) -> Option<&str> {
    (principal != ANONYMOUS).then_some(principal)
}

/// The service and the caller whose limits a call counts against.
#[derive(Clone, Copy)]
pub(crate) struct QuotaOwners<'a> {
    pub service: &'a str,
    pub principal: &'a str,
}

/// Bytes by service, and the same bytes by caller.
#[derive(Debug, Default)]
pub(crate) struct MemoryUsage {
    by_service: UsageByOwner,
    by_user: UsageByOwner,
}

impl MemoryUsage {
    pub(crate) fn total(&self) -> usize {
        self.by_service.total()
    }

    pub(crate) fn service_bytes(&self, service: &str) -> usize {
        self.by_service.usage_of(service)
    }

    /// Whether a call's service and user may take more of the memory `limit`, which all services
    /// share.
    ///
    /// A service may grow until it holds three times what is still free. Alone, it thus gets three
    /// quarters of `limit`. A user may take only a part of what the service can still take.
    pub(crate) fn has_capacity(&self, owners: QuotaOwners<'_>, limit: usize) -> bool {
        let service_max = limit.saturating_sub(self.total()).saturating_mul(3);
        // Each byte that the service takes also lowers `service_max` by three, so it closes the gap
        // by four.
        let service_remaining = service_max
            .saturating_sub(self.service_bytes(owners.service))
            .div_ceil(4);
        self.by_user.has_capacity_for(
            quota_user(owners.principal),
            1, // Is there capacity for even one more byte?
            self.total().saturating_add(service_remaining),
        )
    }

    pub(crate) fn add(&mut self, owners: QuotaOwners<'_>, bytes: usize) {
        self.by_service.add(Some(owners.service), bytes);
        self.by_user.add(quota_user(owners.principal), bytes);
    }

    pub(crate) fn remove(&mut self, owners: QuotaOwners<'_>, bytes: usize) {
        self.by_service.remove(Some(owners.service), bytes);
        self.by_user.remove(quota_user(owners.principal), bytes);
    }
}
