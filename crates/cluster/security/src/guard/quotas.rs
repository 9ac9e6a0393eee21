//! Meters what clients use of this node. Other nodes are not metered.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use access::limits::NAME_BYTES_MAX;
use access::{EntityName, QuotaEntity, QuotaKind};

use super::{ListenerState, SecurityGuard};
use crate::caller::Caller;
use crate::limits::{CONNECTION_DELAY_MAX, CONNECTIONS_PER_SECOND};

/// Which addresses get a default connection rate limit if they have no quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DefaultRateLimit {
    Off,
    /// All but loopback addresses. That slows down password guessing.
    RemoteAddresses,
}

impl ListenerState {
    /// A listener limits connection rates by default if it authenticates its clients.
    pub(super) fn rate_limit_default(&self) -> DefaultRateLimit {
        if self.settings.has_authentication() {
            DefaultRateLimit::RemoteAddresses
        } else {
            DefaultRateLimit::Off
        }
    }
}

impl SecurityGuard {
    /// Whether the cluster has any quota.
    #[inline]
    #[must_use]
    pub fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Acquire)
    }

    /// What a client may use in a second, if there is a limit.
    #[must_use]
    pub fn quota_rate(&self, caller: &Caller, client_id: &str, kind: QuotaKind) -> Option<f64> {
        self.quota(caller, client_id, kind).map(|(_, rate)| rate)
    }

    /// Charges `amount` to the client's quota of this kind. Returns the throttle time, which is
    /// zero if it has no such quota.
    pub fn charge(
        &self,
        caller: &Caller,
        client_id: &str,
        kind: QuotaKind,
        amount: f64,
    ) -> Duration {
        let Some((entity, rate)) = self.quota(caller, client_id, kind) else {
            return Duration::ZERO;
        };
        self.quota_buckets.lock().charge(
            (entity, kind),
            amount,
            rate,
            self.env.clock.monotonic(),
            // No delay is too long, so the amount is always charged.
            Duration::MAX,
        )
    }

    /// The quota that applies to a client: the entity that it is counted for, and the rate per
    /// second. Nodes have none. Names are truncated, because clients choose them and they become
    /// keys of a table.
    fn quota(
        &self,
        caller: &Caller,
        client_id: &str,
        kind: QuotaKind,
    ) -> Option<(QuotaEntity, f64)> {
        if !self.has_quotas() || caller.is_node() {
            return None;
        }
        let truncated = |text: &str| {
            Some(EntityName::new(
                text.get(..text.floor_char_boundary(NAME_BYTES_MAX)),
            ))
        };
        self.policy.load().find_quota(
            &QuotaEntity {
                user: truncated(caller.name()),
                client: truncated(client_id),
                ip: None,
            },
            kind,
        )
    }

    /// Delays a new connection as the connection rate limits of its address and of the node
    /// require. Returns false if the delay would be too long, and the connection has to be closed
    /// instead.
    pub(super) async fn throttle_connection(
        &self,
        default_limit: DefaultRateLimit,
        address: IpAddr,
    ) -> bool {
        const KIND: QuotaKind = QuotaKind::Connections;
        let entity = QuotaEntity::from_address(address);
        let has_default_limit = default_limit == DefaultRateLimit::RemoteAddresses
            && !address.to_canonical().is_loopback();
        let address_limit = self
            .policy
            .load()
            .find_quota(&entity, KIND)
            .or(has_default_limit.then_some((entity, CONNECTIONS_PER_SECOND)));
        let node_limit = self
            .config
            .connections_per_second
            .map(|rate| (QuotaEntity::default(), f64::from(rate)));

        for (entity, rate) in address_limit.into_iter().chain(node_limit) {
            let now = self.env.clock.monotonic();
            let delay = self.quota_buckets.lock().charge(
                (entity, KIND),
                1.0,
                rate,
                now,
                CONNECTION_DELAY_MAX,
            );
            if delay > CONNECTION_DELAY_MAX {
                tracing::debug!(%address, "connection refused: too many in a second");
                return false;
            }
            if !delay.is_zero() {
                env::clock::sleep(delay).await;
            }
        }
        true
    }
}
