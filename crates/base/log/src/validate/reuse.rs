//! Marks the records that could otherwise get the derived id of an earlier record.
//!
//! In a log whose offsets were used before, only its timestamp tells a record from an earlier one
//! with the same content at the same offset. The current time is new. A producer that sets the
//! timestamps itself can repeat them, so its records get the header [`OFFSET_REUSE_HEADER`]. The
//! header is stored because Kafka's consumers compute the id themselves, and see no topic id.

use std::ops::RangeInclusive;

use records::id::{OFFSET_REUSE_HEADER, is_id_header};
use records::stamps::write_record;
use records::{Batch, Record, RecordsSummary, Timestamp};

use crate::config::LogConfig;
use crate::error::AppendError;

/// A timestamp this close to the broker's time is taken for the producer's current time.
const CLOCK_TOLERANCE_MS: i64 = 60_000;

/// Returns the batch's records with the header [`OFFSET_REUSE_HEADER`] added where needed, or
/// `None` if no record needs it. Consumers derive a record's id from its offset, timestamp and
/// content. If the log's offsets were used before, as in a recreated topic, a record whose
/// timestamp an earlier one could also have had needs the header to get a different id.
pub(super) fn add_reuse_headers(
    batch: &Batch<'_>,
    section: &[u8],
    summary: &RecordsSummary,
    config: &LogConfig,
    now: RangeInclusive<Timestamp>,
) -> Result<Option<Vec<u8>>, AppendError> {
    let Some(reused_at) = config.offsets_reused_at else {
        return Ok(None);
    };
    let future_ms_max = i64::try_from(config.timestamp_after_max_ms).unwrap_or(i64::MAX);
    let earlier_timestamp_max = reused_at.plus_ms(future_ms_max);
    let current_times =
        now.start().plus_ms(-CLOCK_TOLERANCE_MS)..now.end().plus_ms(CLOCK_TOLERANCE_MS);
    let is_current = |time: Timestamp| time > reused_at && current_times.contains(&time);
    if summary.min_timestamp > earlier_timestamp_max
        || (is_current(summary.min_timestamp) && is_current(summary.max_timestamp))
    {
        return Ok(None);
    }

    let needs_header = |record: &Record<'_>| {
        let time = record.timestamp(&batch.header);
        time <= earlier_timestamp_max && !is_current(time) && !{ record.headers }.any(is_id_header)
    };
    if !batch
        .records(section)
        .flatten()
        .any(|record| needs_header(&record))
    {
        return Ok(None);
    }

    let header_value = reused_at.0.to_string();
    let mut new_section = Vec::with_capacity(section.len());
    for record in batch.records(section).flatten() {
        // The new header comes first, because the last header of a delayed record has a meaning,
        // and some readers look only at the first 1,024.
        let reuse_header = needs_header(&record).then_some((
            OFFSET_REUSE_HEADER.as_bytes(),
            Some(header_value.as_bytes()),
        ));
        write_record(
            &mut new_section,
            &record,
            reuse_header.into_iter().chain(record.headers),
        );

        // Readers decompress no more than this.
        if new_section.len() > config.decompressed_bytes_max {
            return Err(AppendError::invalid(format!(
                "the batch is too large with the header {OFFSET_REUSE_HEADER}; send smaller batches"
            )));
        }
    }
    Ok(Some(new_section))
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec};

    use super::*;
    use crate::validate::{AppendOptions, AppendOrigin, ClockBounds, prepare_batches};

    const REUSED_AT: i64 = 1_800_000_000_000;

    /// Stores a full batch this long after the reuse. Each record has a timestamp relative to the
    /// reuse, and one header. Returns the names of the headers that each record is stored with.
    fn stored_headers(codec: Codec, elapsed_ms: i64, records: &[(i64, &str)]) -> Vec<String> {
        let mut builder = BatchBuilder::new(codec);
        for (time, header) in records {
            builder.push(
                Timestamp(REUSED_AT + time),
                None,
                Some(b"v"),
                &[(*header, Some(b"x"))],
            );
        }
        let sent = builder.build().unwrap();
        let config = LogConfig {
            offsets_reused_at: Some(Timestamp(REUSED_AT)),
            max_message_bytes: sent.len().try_into().unwrap(),
            ..LogConfig::default()
        };
        let now = Timestamp(REUSED_AT + elapsed_ms);
        let now = ClockBounds {
            earliest: now,
            latest: now,
        };

        let prepared = prepare_batches(
            &sent,
            AppendOrigin::Client,
            AppendOptions::default(),
            &config,
            now,
        )
        .unwrap();
        let bytes = prepared[0].buffers().map(|part| part.to_vec()).concat();
        let batch = Batch::parse(&bytes).unwrap();
        batch.check_crc().unwrap();
        assert_eq!(batch.header.codec(), codec);
        let section = batch.uncompressed_records(1 << 20).unwrap();
        let names = |record: Record<'_>| {
            assert_eq!(record.value, Some(&b"v"[..]));
            let names = record
                .headers
                .map(|(name, _)| String::from_utf8_lossy(name));
            Vec::from_iter(names).join(" ")
        };
        batch
            .records(&section)
            .map(Result::unwrap)
            .map(names)
            .collect()
    }

    #[test]
    fn only_a_timestamp_that_an_earlier_record_can_have_is_marked() {
        for codec in [Codec::None, Codec::Lz4] {
            let records = [(5, "a"), (0, "b"), (-9_000, "walser-id"), (600_000, "c")];
            assert_eq!(
                stored_headers(codec, 10, &records),
                ["a", "walser-reused b", "walser-id", "walser-reused c"]
            );
            let records = [(600_000, "a"), (7_200_000, "b")];
            assert_eq!(
                stored_headers(codec, 86_400_000, &records),
                ["walser-reused a", "b"]
            );
            assert_eq!(stored_headers(codec, 10, &[(5, "a")]), ["a"]);
        }
    }
}
