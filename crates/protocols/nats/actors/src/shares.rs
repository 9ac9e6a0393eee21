//! Memory that the services of a shard and their callers share, so that none of them can take it all.

use share::Holdings;

/// The principal of a caller without a login.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Whose share a call takes. `None` without a login.
pub(crate) fn user(principal: &str) -> Option<&str> {
    (principal != ANONYMOUS).then_some(principal)
}

/// Bytes by service, and the same bytes by caller.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    by_service: Holdings,
    by_user: Holdings,
}

impl Shares {
    pub(crate) fn total(&self) -> usize {
        self.by_service.total()
    }

    pub(crate) fn of(&self, service: &str) -> usize {
        self.by_service.of(service)
    }

    /// Whether a call may take more. A service may until it has three times what is free: alone, that is three quarters.
    /// A user has a share of what the service can still take.
    pub(crate) fn has_room(&self, (service, principal): (&str, &str), limit: usize) -> bool {
        let most = limit.saturating_sub(self.total()).saturating_mul(3);
        let left = most.saturating_sub(self.of(service)).div_ceil(4);
        self.by_user.admit(user(principal), 1, self.total().saturating_add(left))
    }

    pub(crate) fn add(&mut self, (service, principal): (&str, &str), bytes: usize) {
        self.by_service.add(Some(service), bytes);
        self.by_user.add(user(principal), bytes);
    }

    pub(crate) fn remove(&mut self, (service, principal): (&str, &str), bytes: usize) {
        self.by_service.remove(Some(service), bytes);
        self.by_user.remove(user(principal), bytes);
    }
}
