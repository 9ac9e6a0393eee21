//! A member of a classic group.

use std::sync::Arc;
use std::time::Duration;

use super::protocol::Protocol;
use crate::effects::RequestToken;
use crate::timers::Timer;

#[derive(Debug)]
pub(crate) struct ClassicMember {
    pub(crate) id: Arc<str>,
    pub(crate) instance_id: Option<Arc<str>>,
    pub(super) client_id: Arc<str>,
    pub(super) client_host: Arc<str>,
    pub(super) session_timeout_ms: i32,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Arc<[u8]>,
    /// The member has not got its first generation yet. It sends no heartbeats, so its join has a
    /// timeout.
    pub(super) is_new: bool,
    pub(super) waiting_join: Option<RequestToken>,
    pub(super) waiting_sync: Option<RequestToken>,
    pub(super) session_timer: Timer,
}

impl ClassicMember {
    pub(super) fn metadata(&self, protocol: Option<&str>) -> Arc<[u8]> {
        protocol
            .and_then(|name| self.protocols.iter().find(|offered| &*offered.name == name))
            .map_or_else(|| Arc::from([]), |offered| Arc::clone(&offered.metadata))
    }

    pub(super) fn session_timeout(&self) -> Duration {
        duration_ms(self.session_timeout_ms)
    }
}

/// Milliseconds from the wire. Negative numbers count as zero.
pub(crate) fn duration_ms(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

/// The size of protocols, for the limit of the group.
pub(super) fn protocols_size(protocols: &[Protocol]) -> usize {
    protocols
        .iter()
        .map(|protocol| protocol.name.len() + protocol.metadata.len())
        .sum()
}

/// Removes each protocol whose name repeats that of an earlier one.
pub(crate) fn keep_first_of_each_name(protocols: &mut Vec<Protocol>) {
    let mut names = std::collections::BTreeSet::new();
    protocols.retain(|protocol| names.insert(Arc::clone(&protocol.name)));
}

/// Generates a member id of the form `{prefix}-{uuid}`. The UUID consists of the `random` bits,
/// with the version (4) and the variant of a random UUID.
pub(crate) fn new_member_id(prefix: &str, random: u128) -> String {
    const VERSION_MASK: u128 = 0xf << 76;
    const VARIANT_MASK: u128 = 0b11 << 62;
    let bits = (random & !VERSION_MASK & !VARIANT_MASK) | (0x4 << 76) | (0b10 << 62);
    let hex = format!("{bits:032x}");
    let mut id = String::with_capacity(prefix.len() + 37);
    id.push_str(prefix);

    for (index, digit) in hex.chars().enumerate() {
        // A dash follows the prefix, and separates the groups of the UUID (8-4-4-4-12 digits).
        if matches!(index, 0 | 8 | 12 | 16 | 20) {
            id.push('-');
        }
        id.push(digit);
    }
    id
}
