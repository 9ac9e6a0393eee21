//! Writes the summaries of a stream's pages, and reads them back.

use std::ops::Range;

use super::state::Stream;
use crate::checkpoint::{Change, Key, SummaryRow, compress_summary, decode};
use crate::index::{Facts, PAGE_LEN};
use crate::limits::{SUMMARIES_MAX, SUMMARY_BYTES_MAX};
use crate::sequence::Sequence;

impl Stream {
    /// Adds some of the summaries that are due to a checkpoint.
    pub(super) fn write_summaries(&mut self, changes: &mut Vec<Change>) {
        let mut count = 0;
        let mut bytes = 0;
        while count < SUMMARIES_MAX
            && bytes < SUMMARY_BYTES_MAX
            && let Some(page) = self.take_due_page()
        {
            let change = self.summarize(page);
            // A purge deletes all its summaries at once.
            if let Change::Put(_, value) = &change {
                count += 1;
                bytes += value.len();
            }
            changes.push(change);
        }
    }

    fn take_due_page(&mut self) -> Option<u64> {
        let summaries = &mut self.summaries;
        if let Some(page) = summaries.outdated.pop_first() {
            return Some(page);
        }

        let next = self.index.iter_from(summaries.end).next();
        let Some(next) = next.filter(|next| next.sequence < summaries.due_end) else {
            summaries.end = summaries.end.max(summaries.due_end);
            return None;
        };
        let page = next.sequence / PAGE_LEN;
        summaries.end = summaries.due_end.min((page + 1) * PAGE_LEN);
        Some(page)
    }

    fn summarize(&mut self, page: u64) -> Change {
        let end = self.summaries.end.min((page + 1) * PAGE_LEN);
        let messages = self.index.iter_from(page * PAGE_LEN);
        let mut rows = Vec::new();
        let mut last_sequence = 0;
        let mut last_time_ms = 0;
        for message in messages.take_while(|message| message.sequence < end) {
            let facts = message.facts;
            rows.push(SummaryRow {
                sequence_delta: message.sequence - last_sequence,
                time_delta_ms: facts.time_ms - last_time_ms,
                size: facts.size,
                has_headers: facts.has_headers,
                is_delete_marker: facts.is_delete_marker,
                lifetime: self.expiry.lifetime_of(message.sequence, facts.time_ms),
                subject: message.subject,
            });
            last_sequence = message.sequence;
            last_time_ms = facts.time_ms;
        }

        if rows.is_empty() {
            self.summaries.row_counts.remove(&page);
            return Key::Summary(page).delete();
        }
        self.summaries.row_counts.insert(page, rows.len());
        Key::Summary(page).put(&compress_summary(&rows))
    }

    /// Adds the messages of some `runs` of a page from its stored `summary`. Returns the first one
    /// that the summary lacks, which only damage can cause.
    pub(super) fn restore_summary(
        &mut self,
        page: u64,
        runs: impl Iterator<Item = Range<Sequence>>,
        summary: &[u8],
    ) -> Option<Sequence> {
        let compressed: Vec<u8> = decode(summary).unwrap_or_default();
        let encoded = lz4_flex::block::decompress_size_prepended(&compressed).unwrap_or_default();
        let rows: Vec<SummaryRow<'_>> = postcard::from_bytes(&encoded).unwrap_or_default();
        self.summaries.row_counts.insert(page, rows.len());

        let mut wanted = runs.flatten().peekable();
        let mut message_count = 0;
        let mut sequence = 0;
        let mut time_ms = 0;
        for row in rows {
            sequence += row.sequence_delta;
            time_ms += row.time_delta_ms;
            if wanted.next_if_eq(&sequence).is_some() {
                let facts = Facts {
                    time_ms,
                    size: row.size,
                    has_headers: row.has_headers,
                    is_delete_marker: row.is_delete_marker,
                };
                self.index.insert(sequence, &row.subject.into(), facts);
                self.expiry.add(sequence, time_ms, row.lifetime);
                message_count += 1;
            }
        }

        self.summaries.on_page_changed(page, message_count);
        wanted.next()
    }
}
