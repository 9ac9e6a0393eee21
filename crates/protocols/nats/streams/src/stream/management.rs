//! The requests that a stream answers with JSON, and who may make them.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::state::Stream;
use crate::config::consumer::ConsumerConfig;
use crate::config::stream::Retention;
use crate::creator::Creator;
use crate::endpoint::StreamOperation;
use crate::errors::{self, ApiError, DENIED};
use crate::filters::Filters;
use crate::json;
use crate::limits::DETAILS_MAX;
use crate::output::Audience;
use crate::sequence::Sequence;
use crate::time::{NO_TIME, Now, format_time};

/// The permissions of a user, as far as they depend on a stream's consumers and subjects.
pub trait Caller {
    /// Its principal and its address.
    fn as_creator(&self) -> Creator;

    /// Whether it may read the stream's messages that a filter selects.
    fn may_read(&self, filter: &str) -> bool;
    /// Whether it may share the progress of the consumer with this name.
    fn may_join(&self, name: &str) -> bool;
    /// Whether it may have messages sent to a subject.
    fn may_deliver_to(&self, subject: &str) -> bool;
}

/// The user and the time of a request.
#[derive(Clone, Copy)]
pub struct RequestContext<'a> {
    /// Its user.
    pub caller: &'a dyn Caller,
    /// The subscribers of the cluster.
    pub audience: &'a dyn Audience,
    /// The name for a new consumer that has none.
    pub random_name: &'a str,
    /// Whether the consumers of the node have used up their memory.
    pub lacks_memory: bool,
    /// The time.
    pub now: Now,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct InfoRequest {
    offset: usize,
    deleted_details: bool,
    subjects_filter: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PurgeRequest {
    filter: String,
    /// The first message that stays.
    seq: Option<Sequence>,
    keep: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DeleteRequest {
    seq: Sequence,
    no_erase: bool,
}

impl Stream {
    /// Carries out a request. Its answer has to wait for [`Stream::required_revision`].
    pub fn execute(
        &mut self,
        operation: &StreamOperation,
        body: &[u8],
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        match operation {
            StreamOperation::Info => self.info(&json::parse(body)?, context),
            StreamOperation::Purge => self.purge(&json::parse(body)?),
            StreamOperation::DeleteMessage => self.delete_message(&json::parse(body)?),
            StreamOperation::ConsumerNames => self.list_consumer_names(body, context),
            StreamOperation::ConsumerList => self.list_consumers(body, context),
            StreamOperation::PutConsumer(name, filter) => {
                self.put_consumer(name.as_deref(), filter.as_deref(), body, context)
            }
            StreamOperation::ConsumerInfo(name) => self.consumer_info(name, context),
            StreamOperation::DeleteConsumer(name) => self.delete_consumer_for(name, context),
            StreamOperation::PauseConsumer(name) => self.pause_consumer(name, body, context),
            StreamOperation::ResetConsumer(name) => self.reset_consumer(name, body, context),
        }
    }

    /// Whether a user may read the part of the stream that a filter selects.
    fn may_read(&self, caller: &dyn Caller, filter: &str) -> bool {
        let subjects = self.config.subjects.iter();
        let mut overlapping = subjects
            .filter(|subject| subjects::overlap(subject, filter))
            .peekable();
        caller.may_read(filter)
            || (overlapping.peek().is_some() && overlapping.all(|subject| caller.may_read(subject)))
    }

    /// Whether a user may create, read and change a consumer. One whose progress matters to others
    /// is a group, and so is that of another user.
    pub(super) fn may_use(
        &self,
        caller: &dyn Caller,
        config: &ConsumerConfig,
        creator: &Creator,
    ) -> bool {
        let is_private = config.durable_name.is_empty()
            && self.config.retention == Retention::Limits
            && creator.principal == caller.as_creator().principal;
        config
            .filter_texts()
            .all(|filter| self.may_read(caller, filter))
            && (is_private || caller.may_join(&config.name))
    }

    fn info(&self, request: &InfoRequest, context: RequestContext<'_>) -> Result<Value, ApiError> {
        let index = &self.index;
        let has_begun = index.last_sequence() > 0;
        let time_or_none =
            |time_ms: Option<i64>| time_ms.map_or_else(|| NO_TIME.to_owned(), format_time);
        let mut info = json!({
            "total": 0,
            "offset": 0,
            "limit": 0,
            "config": self.config,
            "state": {
                "messages": index.len(),
                "bytes": index.bytes(),
                "first_seq": if has_begun { index.first_sequence() } else { 0 },
                "first_ts": time_or_none(index.first().map(|first| first.facts.time_ms)),
                "last_seq": index.last_sequence(),
                "last_ts": time_or_none(has_begun.then(|| index.last_time_ms())),
                "num_subjects": index.subject_count(),
                "num_deleted": index.gap_count(),
                "consumer_count": self.consumers.len(),
            },
            "ts": format_time(context.now.wall_ms),
        });

        if request.deleted_details && index.gap_count() > 0 {
            let gaps = self.gaps_in(index.first_sequence()..index.last_sequence() + 1);
            info["state"]["deleted"] = gaps.into_iter().flatten().take(DETAILS_MAX).collect();
        }
        if let Some(filter) = &request.subjects_filter {
            DENIED.ensure(self.may_read(context.caller, filter))?;
            let filters = Filters::new([filter.as_str()]);
            let subjects = index.subjects_matching(&filters);
            let readable =
                Vec::from_iter(subjects.filter(|subject| context.caller.may_read(&subject.name)));
            let page = readable.iter().skip(request.offset).take(DETAILS_MAX);
            let counts = Map::from_iter(
                page.map(|subject| (subject.name.to_string(), subject.sequences.len().into())),
            );

            info["total"] = readable.len().into();
            info["offset"] = request.offset.min(readable.len()).into();
            info["limit"] = DETAILS_MAX.into();
            if !counts.is_empty() {
                info["state"]["subjects"] = counts.into();
            }
        }
        Ok(info)
    }

    fn purge(&mut self, request: &PurgeRequest) -> Result<Value, ApiError> {
        errors::SEALED.ensure(!self.config.sealed)?;
        errors::PURGE_FAILED.ensure(!self.config.deny_purge)?;
        errors::BAD_REQUEST.ensure(request.seq.is_none() || request.keep.is_none())?;
        errors::BAD_REQUEST
            .ensure(request.filter.is_empty() || subjects::is_valid_filter(&request.filter))?;

        let len_before = self.index.len();
        let filters = Filters::new([request.filter.as_str()]);
        let end = request.seq.unwrap_or(Sequence::MAX);
        let keep = request.keep.unwrap_or(0);
        if !filters.selects_all() {
            let mut sequences = self.sequences_matching(&filters);
            sequences.truncate(sequences.len().saturating_sub(keep));
            for sequence in sequences.into_iter().take_while(|sequence| *sequence < end) {
                self.remove(sequence);
            }
        } else if keep == 0 && end > self.index.last_sequence() {
            self.remove_all();
        } else {
            while self.index.len() > keep as u64 && self.index.first_sequence() < end {
                self.remove(self.index.first_sequence());
            }
        }

        self.require_checkpoint();
        Ok(json!({"success": true, "purged": len_before - self.index.len()}))
    }

    fn delete_message(&mut self, request: &DeleteRequest) -> Result<Value, ApiError> {
        errors::SEALED.ensure(!self.config.sealed)?;
        errors::DELETE_FAILED.ensure(!self.config.deny_delete)?;
        errors::DELETE_FAILED.ensure_because(
            request.no_erase,
            "Walser does not overwrite a deleted message, so the request needs no_erase",
        )?;
        let kept = self.index.first_sequence()..=self.index.last_sequence();
        errors::DELETE_FAILED.ensure_because(kept.contains(&request.seq), "no message found")?;
        errors::SEQUENCE_NOT_FOUND.ensure_because(
            self.index.get(request.seq).is_some(),
            format_args!("sequence {} not found", request.seq),
        )?;

        self.remove(request.seq);
        self.require_checkpoint();
        Ok(json!({"success": true}))
    }
}
