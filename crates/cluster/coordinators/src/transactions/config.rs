//! Settings for all transactional ids. `limits` has the defaults and their reasons.

use super::limits;
use super::request::is_gateway_id;
use std::time::Duration;

/// Settings of the transaction coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`
    pub timeout_max: Duration,
    /// `transactional.id.expiration.ms`
    pub id_expiration: Duration,
    /// Limit for the number of transactional ids in one shard.
    pub ids_max: usize,
    /// Limit for the key and value of one record, and for the records of one tick, in bytes.
    pub records_bytes_max: usize,
}

impl TransactionConfig {
    /// How long an idle transactional id is kept.
    pub(super) fn expiration_of(&self, id: &str) -> Duration {
        if is_gateway_id(id) {
            limits::GATEWAY_ID_EXPIRATION
        } else {
            self.id_expiration
        }
    }
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            timeout_max: limits::TIMEOUT_MAX,
            id_expiration: limits::ID_EXPIRATION,
            ids_max: limits::IDS_PER_SHARD_MAX,
            records_bytes_max: crate::limits::RECORDS_BYTES_MAX,
        }
    }
}
