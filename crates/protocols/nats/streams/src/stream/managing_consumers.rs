//! Creates, changes, lists and deletes the consumers of a stream.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::consuming::CONSUMER_DELETED;
use super::management::RequestContext;
use super::state::Stream;
use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::config::limit;
use crate::config::stream::Retention;
use crate::consumer::Consumer;
use crate::consumer_table::Turn;
use crate::creator::Creator;
use crate::errors::{self, ApiError, DENIED};
use crate::json;
use crate::limits::{CONSUMERS_MAX, INFOS_PER_PAGE, NAMES_PER_PAGE};
use crate::output::{Output, status};
use crate::sequence::Sequence;
use crate::time::{NANOS_PER_MS, NO_TIME, parse_time};

#[derive(Deserialize)]
struct PutRequest {
    #[serde(default)]
    stream_name: String,
    config: Option<Map<String, Value>>,
    action: Option<Action>,
    pedantic: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[serde(rename = "")]
    CreateOrUpdate,
    Create,
    Update,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListRequest {
    offset: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PauseRequest {
    pause_until: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ResetRequest {
    seq: Option<Sequence>,
}

impl Stream {
    /// A consumer that the caller may use.
    fn usable_consumer(
        &self,
        name: &str,
        context: RequestContext<'_>,
    ) -> Result<&Consumer, ApiError> {
        let consumer = self
            .consumers
            .get(name)
            .ok_or_else(|| errors::CONSUMER_NOT_FOUND.error())?;
        self.require_use(consumer.config(), &consumer.creator, context)?;
        Ok(consumer)
    }

    fn require_use(
        &self,
        config: &ConsumerConfig,
        creator: &Creator,
        context: RequestContext<'_>,
    ) -> Result<(), ApiError> {
        DENIED.ensure_because(
            self.may_use(context.caller, config, creator),
            "a consumer needs the permission 'read' on its subjects or its stream's topic, \
             and also on the group of its name if it is durable, removes messages or is another user's",
        )
    }

    pub(super) fn consumer_info(
        &self,
        name: &str,
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        Ok(self
            .usable_consumer(name, context)?
            .info(context.audience, context.now))
    }

    pub(super) fn list_consumer_names(
        &self,
        body: &[u8],
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        self.consumer_page(body, NAMES_PER_PAGE, context, |consumer| {
            (*consumer.name).into()
        })
    }

    pub(super) fn list_consumers(
        &self,
        body: &[u8],
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        self.consumer_page(body, INFOS_PER_PAGE, context, |consumer| {
            consumer.info(context.audience, context.now)
        })
    }

    fn consumer_page(
        &self,
        body: &[u8],
        len_max: usize,
        context: RequestContext<'_>,
        describe: impl Fn(&Consumer) -> Value,
    ) -> Result<Value, ApiError> {
        let ListRequest { offset } = json::parse(body)?;
        let consumers = self.consumers.iter();
        let usable =
            Vec::from_iter(consumers.filter(|consumer| {
                self.may_use(context.caller, consumer.config(), &consumer.creator)
            }));
        let items = usable
            .iter()
            .skip(offset)
            .take(len_max)
            .map(|consumer| describe(consumer));
        Ok(json::page(
            "consumers",
            items.collect(),
            offset,
            usable.len(),
            len_max,
        ))
    }

    /// Creates or updates a consumer. `name` and `filter` are what the request's subject says.
    pub(super) fn put_consumer(
        &mut self,
        name: Option<&str>,
        filter: Option<&str>,
        body: &[u8],
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        let request: PutRequest = serde_json::from_slice(body)
            .map_err(|error| errors::INVALID_JSON.with_detail(error))?;
        errors::STREAM_MISMATCH.ensure(request.stream_name == self.config.name)?;
        errors::CONSUMER_CONFIG.ensure_because(
            request.pedantic != Some(true),
            "Walser does not support the setting pedantic",
        )?;
        let mut fields = request
            .config
            .ok_or_else(|| errors::CONFIG_REQUIRED.error())?;
        // The name in the subject counts.
        if name.is_some() {
            fields.remove("name");
        }
        let mut config =
            ConsumerConfig::parse(fields, name.unwrap_or(context.random_name), &self.config)?;
        errors::CONSUMER_MISMATCH.ensure(name.is_none_or(|name| name == config.name))?;
        errors::FILTER_MISMATCH
            .ensure(filter.is_none_or(|filter| filter == config.filter_subject))?;

        let caller = context.caller.as_creator();
        self.require_use(&config, &caller, context)?;
        DENIED.ensure_because(
            !config.is_push() || context.caller.may_deliver_to(&config.deliver_subject),
            "the deliver subject needs the permission 'write', and must belong to no stream or service",
        )?;

        let name = config.name.clone();
        match self.consumers.get(&name) {
            None => {
                errors::CONSUMER_MISSING.ensure(request.action != Some(Action::Update))?;
                self.create_consumer(config, caller, context)?;
            }
            Some(existing) => {
                self.require_use(existing.config(), &existing.creator, context)?;
                // Only a request to pause changes the pause.
                config
                    .pause_until
                    .clone_from(&existing.config().pause_until);
                let is_moved = config.deliver_subject != existing.config().deliver_subject;
                let is_orphaned = config.is_push()
                    && !context
                        .audience
                        .may_send(&existing.creator, &config.deliver_subject);
                let new_creator = (is_moved || is_orphaned).then_some(caller);
                if config != *existing.config() {
                    errors::CONSUMER_EXISTS.ensure(request.action != Some(Action::Create))?;
                    config.check_update(existing.config())?;
                    if config.to_json().len() > existing.config().to_json().len() {
                        require_memory(context)?;
                    }
                    errors::CONSUMER_IN_USE
                        .ensure(!is_moved || !existing.is_bound(context.audience))?;
                    self.check_work_queue(&config)?;
                }
                if config != *existing.config() || is_orphaned {
                    self.reconfigure_consumer(config, new_creator, context);
                }
            }
        }
        self.consumer_info(&name, context)
    }

    fn create_consumer(
        &mut self,
        config: ConsumerConfig,
        creator: Creator,
        context: RequestContext<'_>,
    ) -> Result<(), ApiError> {
        let count_max = limit(self.config.max_consumers)
            .unwrap_or(u64::MAX)
            .min(CONSUMERS_MAX as u64);
        errors::CONSUMERS_EXHAUSTED.ensure((self.consumers.len() as u64) < count_max)?;
        require_memory(context)?;
        self.check_work_queue(&config)?;

        let consumer = Consumer::new(config, creator, &self.config, &self.index, context.now);
        if consumer.is_stored() {
            self.require_checkpoint();
        }
        self.consumers.insert(Box::new(consumer), &mut self.outputs);
        Ok(())
    }

    /// Each message of a work queue has one consumer, which acknowledges it.
    fn check_work_queue(&self, config: &ConsumerConfig) -> Result<(), ApiError> {
        if self.config.retention != Retention::WorkQueue {
            return Ok(());
        }
        errors::QUEUE_WITHOUT_ACKS.ensure(config.ack_policy == AckPolicy::Explicit)?;
        errors::QUEUE_NOT_FROM_START.ensure(config.deliver_policy == DeliverPolicy::All)?;

        let filters = config.filters();
        let mut others = self
            .consumers
            .iter()
            .filter(|other| *other.name != *config.name);
        let is_alone = !others.any(|other| other.filters().overlaps(&filters));
        let has_filter = !config.filter_subject.is_empty() || !config.filter_subjects.is_empty();
        let kind = if has_filter {
            errors::QUEUE_OVERLAP
        } else {
            errors::QUEUE_UNFILTERED
        };
        kind.ensure(is_alone)
    }

    fn reconfigure_consumer(
        &mut self,
        config: ConsumerConfig,
        new_creator: Option<Creator>,
        context: RequestContext<'_>,
    ) {
        let Some(mut consumer) = self.consumers.take(&config.name, &mut self.outputs) else {
            return;
        };
        if let Some(creator) = new_creator {
            consumer.creator = creator;
        }

        let old_filters = consumer.filters().clone();
        consumer.reconfigure(config, &self.config, &self.index, context.now);
        let are_filters_changed = *consumer.filters() != old_filters;
        if consumer.is_stored() {
            self.require_checkpoint();
        }

        self.consumers.insert(consumer, &mut self.outputs);
        if are_filters_changed {
            self.remove_without_interest(&old_filters);
        }
    }

    pub(super) fn delete_consumer_for(
        &mut self,
        name: &str,
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        if self.usable_consumer(name, context)?.is_stored() {
            self.require_checkpoint();
        }
        self.delete_consumer(name);
        Ok(json!({"success": true}))
    }

    pub(super) fn delete_consumer(&mut self, name: &str) {
        let Some(mut consumer) = self.consumers.delete(name, &mut self.outputs) else {
            return;
        };
        consumer.dismiss_readers(CONSUMER_DELETED, &mut self.outputs);
        if let Some(target) = consumer.target().filter(|_| consumer.has_reader()) {
            self.outputs
                .push(Output::status(target, status(CONSUMER_DELETED, &[])));
        }
        self.remove_without_interest(consumer.filters());
    }

    pub(super) fn pause_consumer(
        &mut self,
        name: &str,
        body: &[u8],
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        let PauseRequest { pause_until } = json::parse(body)?;
        let end = pause_until.as_deref().map(parse_time).transpose()?;
        let pause_until = end.map(|end| end.to_string()).filter(|end| end != NO_TIME);
        let mut config = self.usable_consumer(name, context)?.config().clone();
        config.pause_until.clone_from(&pause_until);
        self.reconfigure_consumer(config, None, context);

        let left_ms = self
            .usable_consumer(name, context)?
            .pause_left_ms(context.now);
        Ok(json!({
            "paused": left_ms.is_some(),
            "pause_until": pause_until.as_deref().unwrap_or(NO_TIME),
            "pause_remaining": left_ms.unwrap_or(0).saturating_mul(NANOS_PER_MS),
        }))
    }

    /// Moves a consumer to a sequence, or else back to its first unsettled message.
    pub(super) fn reset_consumer(
        &mut self,
        name: &str,
        body: &[u8],
        context: RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        let ResetRequest { seq } = json::parse(body)?;
        let consumer = self.usable_consumer(name, context)?;
        let config = consumer.config();
        let earliest = match config.deliver_policy {
            DeliverPolicy::All => Some(1),
            DeliverPolicy::ByStartSequence => Some(config.opt_start_seq),
            DeliverPolicy::ByStartTime => config
                .start_time_ms()
                .map(|time_ms| self.index.sequence_at(time_ms)),
            DeliverPolicy::Last | DeliverPolicy::New | DeliverPolicy::LastPerSubject => None,
        };
        errors::INVALID_RESET.ensure_because(
            seq.is_none_or(|start| earliest.is_some_and(|earliest| start >= earliest)),
            "invalid reset: the deliver policy does not allow this sequence",
        )?;

        let start = seq.unwrap_or_else(|| consumer.first_unsettled());
        let filters = consumer.filters().clone();
        self.consumers.update(name, |consumer| {
            (consumer.reset(start, &self.index), Turn::Needed)
        });
        self.remove_without_interest(&filters);
        self.require_checkpoint();

        let mut info = self.consumer_info(name, context)?;
        info["reset_seq"] = start.into();
        Ok(info)
    }
}

fn require_memory(context: RequestContext<'_>) -> Result<(), ApiError> {
    errors::CONSUMERS_EXHAUSTED.ensure_because(
        !context.lacks_memory,
        "the node's consumers have used up their part of nats.stream.index.bytes",
    )
}
