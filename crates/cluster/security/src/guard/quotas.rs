//! Meters what clients use of this node. Other nodes are not metered.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use access::limits::NAME_BYTES_MAX;
use access::{Entity, Name, QuotaKind};

use super::Guard;
use crate::caller::Caller;
use crate::limits::{CONNECTION_DELAY_MAX, CONNECTIONS_PER_SECOND};

impl Guard {
    /// Whether the cluster has any quota.
    #[inline]
    #[must_use]
    pub fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Acquire)
    }

    /// What a client may use in a second, if there is a limit.
    #[must_use]
    pub fn rate(&self, caller: &Caller, client_id: &str, kind: QuotaKind) -> Option<f64> {
        self.quota(caller, client_id, kind).map(|(_, rate)| rate)
    }

    /// Counts what a client has used. Returns how long it has to pause.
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
        self.meters.lock().charge(
            (entity, kind),
            amount,
            rate,
            self.env.clock.monotonic(),
            Duration::MAX,
        )
    }

    /// The quota that applies to a client: the entity that it is counted for, and the rate per second. Nodes have none.
    fn quota(&self, caller: &Caller, client_id: &str, kind: QuotaKind) -> Option<(Entity, f64)> {
        if !self.has_quotas() || caller.is_node() {
            return None;
        }
        let name =
            |name: &str| Some(Name::new(name.get(..name.floor_char_boundary(NAME_BYTES_MAX))));
        self.policy
            .load()
            .quota(&Entity { user: name(caller.name()), client: name(client_id), ip: None }, kind)
    }

    /// Delays a new connection as the rate limits of its address and of the node demand. Returns false if it has to be closed instead. With
    /// `has_login`, a remote address without a quota gets a default limit, which slows down password guessing.
    pub(super) async fn wait_for_turn(&self, has_login: bool, address: IpAddr) -> bool {
        const KIND: QuotaKind = QuotaKind::Connections;
        let entity = Entity::address(address);
        let is_exposed = has_login && !address.to_canonical().is_loopback();
        let of_address = self
            .policy
            .load()
            .quota(&entity, KIND)
            .or(is_exposed.then_some((entity, CONNECTIONS_PER_SECOND)));
        let of_node =
            self.config.connections_per_second.map(|rate| (Entity::default(), f64::from(rate)));

        for (entity, rate) in of_address.into_iter().chain(of_node) {
            let now = self.env.clock.monotonic();
            let pause =
                self.meters.lock().charge((entity, KIND), 1.0, rate, now, CONNECTION_DELAY_MAX);
            if pause > CONNECTION_DELAY_MAX {
                tracing::debug!(%address, "connection refused: too many in a second");
                return false;
            }
            if !pause.is_zero() {
                env::clock::sleep(pause).await;
            }
        }
        true
    }
}
