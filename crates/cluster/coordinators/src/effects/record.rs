//! A record that the driver appends to a coordinator's partition.

/// A record for the shard's partition, in Kafka's schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoordinatorRecord {
    /// The key.
    pub key: Vec<u8>,
    /// The value; `None` is a tombstone.
    pub value: Option<Vec<u8>>,
}

/// The size of keys and values, without the framing of a batch.
pub(crate) fn records_size(records: &[CoordinatorRecord]) -> usize {
    records
        .iter()
        .map(|record| record.key.len() + record.value.as_ref().map_or(0, Vec::len))
        .sum()
}
