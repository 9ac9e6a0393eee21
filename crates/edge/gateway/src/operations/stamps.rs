//! Checks the headers that assert a sender's identity, before a caller's batch is sent to its
//! leader.
//!
//! The leader cannot do that, because a batch on the link may have the records of several callers.

use broker::append::BatchSender;
use broker::groups::delay::{DELIVER_AFTER, DELIVER_AT};
use bytes::Bytes;
use client::{NewRecord, RecordHeader};
use records::stamps::{
    AUTHOR_HEADER, HeaderAction, ProducerIdentity, remove_forged_stamps, write_record,
};
use records::{Batch, Codec, Record, recompress_section};

use crate::agent::Agent;
use crate::error::{Kind, Result};

impl Agent {
    /// Removes forged identity headers from an uncompressed batch. Those are headers that name a
    /// sender other than the caller.
    ///
    /// `owner` is the caller's `rocketmq.owner`, if the protocol has added that header.
    pub fn without_forged_headers(&self, bytes: Bytes, owner: Option<&str>) -> Result<Bytes> {
        let Some(identity) = self.as_sender().claimant else {
            return Ok(bytes);
        };
        let batch = parse_uncompressed(&bytes)?;
        let records = batch.records(batch.record_section());
        match remove_forged_stamps(
            records,
            ProducerIdentity {
                owner_hash: owner,
                ..identity
            },
        ) {
            Some(record_section) => rebuild_batch(&batch, &record_section),
            None => Ok(bytes),
        }
    }

    /// Adds a header that names the caller as the author to each delayed record in an uncompressed
    /// batch. It does nothing without authentication, or for another node.
    ///
    /// The batch must go to a topic with `delivery.delay`, whose leader hides that header.
    pub fn with_author_headers(&self, bytes: Bytes) -> Result<Bytes> {
        let Some(author) = self.as_sender().author else {
            return Ok(bytes);
        };
        let batch = parse_uncompressed(&bytes)?;
        let records = batch.records(batch.record_section()).flatten();
        if !records.clone().any(|record| has_delay_header(&record)) {
            return Ok(bytes);
        }

        let author = author.encode();
        let mut record_section = Vec::with_capacity(bytes.len());
        for record in records {
            let author_header = has_delay_header(&record)
                .then_some((AUTHOR_HEADER.as_bytes(), Some(author.as_bytes())));
            write_record(
                &mut record_section,
                &record,
                record.headers.chain(author_header),
            );
        }
        rebuild_batch(&batch, &record_section)
    }

    /// Removes or corrects those headers of a record that name a sender other than the caller. It
    /// does nothing without authentication, or for a caller that is trusted to set such headers.
    pub(super) fn remove_forged_headers(&self, headers: &mut Vec<RecordHeader>) {
        let Some(identity) = self.as_sender().claimant else {
            return;
        };
        headers.retain_mut(|header| {
            match identity.check_header((header.name.as_bytes(), header.value.as_deref())) {
                HeaderAction::Keep => {}
                HeaderAction::Remove => return false,
                HeaderAction::Replace(value) => header.value = Some(value.into()),
            }
            true
        });
    }

    /// Adds a header that names the caller as the author, if the record is delayed and its topic
    /// has `delivery.delay`.
    pub(super) fn add_author_header(&self, record: &mut NewRecord) {
        let Some(author) = self.as_sender().author else {
            return;
        };
        let topic_has_delivery_delay = || {
            let topic = self.gateway.topic(&record.topic).ok();
            topic
                .and_then(|topic| self.gateway.topic_config(topic.id))
                .is_some_and(|config| config.delivery_delay)
        };
        if record
            .headers
            .iter()
            .any(|header| is_delay_header(header.name.as_bytes()))
            && topic_has_delivery_delay()
        {
            let value = Some(author.encode().into());
            record.headers.push(RecordHeader {
                name: AUTHOR_HEADER.to_owned(),
                value,
            });
        }
    }

    fn as_sender(&self) -> BatchSender<'_> {
        BatchSender::from_caller(self.gateway.guard(), self.caller())
    }
}

fn is_delay_header(name: &[u8]) -> bool {
    name == DELIVER_AT.as_bytes() || name == DELIVER_AFTER.as_bytes()
}

fn has_delay_header(record: &Record<'_>) -> bool {
    { record.headers }.any(|(name, _)| is_delay_header(name))
}

fn parse_uncompressed(bytes: &[u8]) -> Result<Batch<'_>> {
    let batch = Batch::parse(bytes).map_err(|error| Kind::Invalid.error(error))?;
    let is_uncompressed = batch.header.codec() == Codec::None;
    Kind::Failed.ensure(is_uncompressed, "a protocol has built a compressed batch")?;
    Ok(batch)
}

fn rebuild_batch(batch: &Batch<'_>, record_section: &[u8]) -> Result<Bytes> {
    let rebuilt = recompress_section(batch, Codec::None, None, record_section);
    Ok(rebuilt.map_err(|error| Kind::TooLarge.error(error))?.into())
}
