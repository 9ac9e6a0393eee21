//! The records of `__share_group_state`, in Kafka's schemas `ShareSnapshot` and `ShareUpdate`,
//! version 0. The JSON resources of Kafka's `kafka-share-coordinator` jar define them.
//!
//! A state batch with a hold has a tagged field of our own, which Kafka skips: the token and the
//! end, 64 bits each. So has a record with a dead-letter attempt: the topic id, the partition with
//! 32 bits, and the offset with 64.

use records::delivery::{DeadLetterAttempt, QueueId, QueueState, StateRange};
use records::{LeaderEpoch, Offset, Timestamp};
use wire::value::decode_array_len;
use wire::{Reader, Sink};

use crate::effects::record::CoordinatorRecord;
use crate::schema::stored::{FLEXIBLE, MalformedRecord, put_string, read, read_string};

/// The size of a snapshot without its group id and ranges, rounded up.
pub(super) const SNAPSHOT_BYTES: usize = 80;

/// The size of a range. Its hold takes almost as much again.
pub(super) const RANGE_BYTES: usize = 20;

const HOLD_TAG: u8 = 100;
const DEAD_LETTER_ATTEMPT_TAG: u8 = 101;

/// The type of a record, with the number that its key begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StateRecordType {
    /// The whole state of a queue. Its tombstone deletes the queue.
    Snapshot = 0,
    /// Progress since the record before.
    Update = 1,
}

/// The value of a record. An update has no state epoch and no timestamp.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StateRecordValue {
    pub(super) snapshot_epoch: i32,
    pub(super) write_timestamp: Timestamp,
    pub(super) state: QueueState,
}

pub(super) fn encode_key(kind: StateRecordType, group: &str, id: QueueId) -> Vec<u8> {
    let mut out = (kind as i16).to_be_bytes().to_vec();
    put_string(&mut out, group);
    out.extend(id.topic);
    out.extend(id.partition.to_be_bytes());
    out
}

/// Decodes the key of a record in `__share_group_state`: its type, the group id, and the topic id
/// with the partition.
pub(super) fn decode_key(
    bytes: &[u8],
) -> Result<(StateRecordType, &str, QueueId), MalformedRecord> {
    let mut reader = Reader::from_slice(bytes);
    let kind = match read::<i16>(&mut reader)? {
        0 => StateRecordType::Snapshot,
        1 => StateRecordType::Update,
        other => return Err(MalformedRecord::UnknownVersion(other)),
    };
    Ok((
        kind,
        read_string(&mut reader)?,
        QueueId {
            topic: reader.read_array()?,
            partition: read(&mut reader)?,
        },
    ))
}

impl StateRecordValue {
    /// Encodes the state as Kafka's `ShareSnapshot` or `ShareUpdate` record. A range's hold (its
    /// lease or retry delay) is a tagged field.
    pub(super) fn to_record(&self, kind: StateRecordType, group: &str) -> CoordinatorRecord {
        let state = &self.state;
        let mut out = Vec::with_capacity(SNAPSHOT_BYTES + RANGE_BYTES * state.ranges.len());
        // The version of the format.
        out.extend(0_i16.to_be_bytes());
        out.extend(self.snapshot_epoch.to_be_bytes());
        if kind == StateRecordType::Snapshot {
            out.extend(state.state_epoch.to_be_bytes());
        }

        out.extend(state.leader_epoch.0.to_be_bytes());
        out.extend(state.encoded_start_offset().to_be_bytes());
        if kind == StateRecordType::Snapshot {
            // When it was created, and when it was written.
            out.extend(self.write_timestamp.0.to_be_bytes().repeat(2));
        }

        out.put_uvarint(u32::try_from(state.ranges.len() + 1).unwrap_or(u32::MAX));
        for (first, last, delivery_state, deliveries, (token, until)) in
            state.ranges.iter().map(StateRange::to_fields)
        {
            out.extend(first.to_be_bytes());
            out.extend(last.to_be_bytes());
            out.extend(delivery_state.to_be_bytes());
            out.extend(deliveries.to_be_bytes());
            // The number of tagged fields. The hold has two `i64`s.
            out.push((until > 0).into());
            if until > 0 {
                out.extend([HOLD_TAG, 16]);
                out.extend([token, until].map(i64::to_be_bytes).as_flattened());
            }
        }

        // The number of tagged fields. The first has the tag 0 and four bytes.
        out.push(1 + u8::from(state.dead_letter_attempt.is_some()));
        out.extend([0, 4]);
        out.extend(state.done.to_be_bytes());
        if let Some(attempt) = state.dead_letter_attempt {
            out.extend([DEAD_LETTER_ATTEMPT_TAG, 28]);
            out.extend(attempt.topic);
            out.extend(attempt.partition.to_be_bytes());
            out.extend(attempt.from.0.to_be_bytes());
        }
        CoordinatorRecord {
            key: encode_key(kind, group, state.id),
            value: Some(out),
        }
    }

    /// Decodes the value of Kafka's `ShareSnapshot` or `ShareUpdate` record, including this
    /// broker's tagged field for a range's hold (its lease or retry delay).
    pub(super) fn decode(
        kind: StateRecordType,
        id: QueueId,
        bytes: &[u8],
    ) -> Result<StateRecordValue, MalformedRecord> {
        let mut reader = Reader::from_slice(bytes);
        match read::<i16>(&mut reader)? {
            0 => {}
            other => return Err(MalformedRecord::UnknownVersion(other)),
        }

        let snapshot_epoch = read(&mut reader)?;
        let mut write_timestamp = Timestamp::NONE;
        let mut state = QueueState::empty(id);
        if kind == StateRecordType::Snapshot {
            state.state_epoch = read(&mut reader)?;
        }

        state.leader_epoch = LeaderEpoch(read(&mut reader)?);
        state = state.with_encoded_start_offset(read(&mut reader)?);
        if kind == StateRecordType::Snapshot {
            // Skip the creation time.
            read::<i64>(&mut reader)?;
            write_timestamp = Timestamp(read(&mut reader)?);
        }

        for _ in 0..decode_array_len(&mut reader, FLEXIBLE)? {
            // The first and last offset, the delivery state, the delivery count, and the hold's
            // token and deadline.
            let mut fields = (
                read(&mut reader)?,
                read(&mut reader)?,
                read(&mut reader)?,
                read(&mut reader)?,
                (0, 0),
            );
            reader.tagged(|tag, field| {
                if tag == u32::from(HOLD_TAG) {
                    fields.4 = (read(field)?, read(field)?);
                }
                Ok(false)
            })?;
            state
                .ranges
                .push(StateRange::from_fields(fields).ok_or(MalformedRecord::OutOfRange)?);
        }

        // The number of done records follows from the ranges.
        reader.tagged(|tag, field| {
            if tag == u32::from(DEAD_LETTER_ATTEMPT_TAG) {
                state.dead_letter_attempt = Some(DeadLetterAttempt {
                    topic: field.read_array()?,
                    partition: read(field)?,
                    from: Offset(read(field)?),
                });
            }
            Ok(false)
        })?;
        Ok(StateRecordValue {
            snapshot_epoch,
            write_timestamp,
            state,
        })
    }
}
