//! Checks the stamps in the batches of a caller, before they leave for their leader.
//!
//! The leader cannot do that, because a batch on the link may have the records of several callers.

use broker::append::Sender;
use broker::groups::delay::{DELIVER_AFTER, DELIVER_AT};
use bytes::Bytes;
use client::{NewRecord, RecordHeader};
use records::stamps::{AUTHOR, Claimant, Verdict, remove_false_claims, write_record};
use records::{Batch, Codec, Record, recompress_section};

use crate::agent::Agent;
use crate::error::{Kind, Result};

impl Agent {
    /// Removes the stamps that are not true of the caller from an uncompressed batch. `owner` is
    /// the caller's `rocketmq.owner`, if the protocol has added that header.
    pub fn without_false_claims(&self, bytes: Bytes, owner: Option<&str>) -> Result<Bytes> {
        let Some(claimant) = self.as_sender().claimant else { return Ok(bytes) };
        let batch = parse_uncompressed(&bytes)?;
        let records = batch.records(batch.record_section());
        match remove_false_claims(records, Claimant { owner, ..claimant }) {
            Some(section) => rebuild(&batch, &section),
            None => Ok(bytes),
        }
    }

    /// Names the caller as the author of each delayed record in an uncompressed batch. The batch
    /// must go to a topic with `delivery.delay`, whose leader hides that header.
    pub fn with_author(&self, bytes: Bytes) -> Result<Bytes> {
        let Some(author) = self.as_sender().author else { return Ok(bytes) };
        let batch = parse_uncompressed(&bytes)?;
        let records = batch.records(batch.record_section()).flatten();
        if !records.clone().any(|record| has_delay(&record)) {
            return Ok(bytes);
        }

        let author = author.encode();
        let mut section = Vec::with_capacity(bytes.len());
        for record in records {
            let stamp = has_delay(&record).then_some((AUTHOR.as_bytes(), Some(author.as_bytes())));
            write_record(&mut section, &record, record.headers.chain(stamp));
        }
        rebuild(&batch, &section)
    }

    /// Like [`Agent::without_false_claims`], for the headers of one record.
    pub(super) fn remove_false_headers(&self, headers: &mut Vec<RecordHeader>) {
        let Some(claimant) = self.as_sender().claimant else { return };
        headers.retain_mut(|header| {
            match claimant.judge((header.name.as_bytes(), header.value.as_deref())) {
                Verdict::Keep => {}
                Verdict::Remove => return false,
                Verdict::Replace(value) => header.value = Some(value.into()),
            }
            true
        });
    }

    /// Like [`Agent::with_author`], for one record to any topic.
    pub(super) fn stamp_author(&self, record: &mut NewRecord) {
        let Some(author) = self.as_sender().author else { return };
        let delays = || {
            let topic = self.gateway.topic(&record.topic).ok();
            topic
                .and_then(|topic| self.gateway.topic_config(topic.id))
                .is_some_and(|config| config.delivery_delay)
        };
        if record.headers.iter().any(|header| is_delay(header.name.as_bytes())) && delays() {
            let value = Some(author.encode().into());
            record.headers.push(RecordHeader { name: AUTHOR.to_owned(), value });
        }
    }

    fn as_sender(&self) -> Sender<'_> {
        Sender::of(self.gateway.guard(), self.caller())
    }
}

fn is_delay(name: &[u8]) -> bool {
    name == DELIVER_AT.as_bytes() || name == DELIVER_AFTER.as_bytes()
}

fn has_delay(record: &Record<'_>) -> bool {
    { record.headers }.any(|(name, _)| is_delay(name))
}

fn parse_uncompressed(bytes: &[u8]) -> Result<Batch<'_>> {
    let batch = Batch::parse(bytes).map_err(|error| Kind::Invalid.because(error))?;
    let is_uncompressed = batch.header.codec() == Codec::None;
    Kind::Failed.unless(is_uncompressed, "a protocol has built a compressed batch")?;
    Ok(batch)
}

fn rebuild(batch: &Batch<'_>, section: &[u8]) -> Result<Bytes> {
    let rebuilt = recompress_section(batch, Codec::None, None, section);
    Ok(rebuilt.map_err(|error| Kind::TooLarge.because(error))?.into())
}
