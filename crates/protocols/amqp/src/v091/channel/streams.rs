//! What a stream queue demands of its consumers, and the methods that it rejects. The texts are
//! RabbitMQ's.

use broker::access::Action;
use broker::topology::Name;
use fields::{Table, Value};

use super::Channel;
use crate::driver::rpc::{StreamFilter, StreamStart, SubscriptionOptions};
use crate::v091::exception::{Exception, ReplyCode};

const OFFSET_ARGUMENT: &str = "x-stream-offset";
const FILTER_ARGUMENT: &str = "x-stream-filter";

/// Parses `x-stream-offset` from the arguments of a consumer of the queue `name`. `None` if it is
/// absent.
fn parse_stream_offset(
    arguments: Table<'_>,
    name: &Name,
) -> Result<Option<StreamStart>, Exception> {
    let start = match arguments.get(OFFSET_ARGUMENT) {
        None => return Ok(None),
        Some(Value::Integer(offset, _)) => Some(StreamStart::Offset(offset)),
        Some(Value::Time(seconds)) => Some(StreamStart::Time(
            seconds.saturating_mul(1_000).try_into().unwrap_or(i64::MAX),
        )),
        Some(other) => other.as_text().and_then(StreamStart::parse),
    };
    ReplyCode::PRECONDITION_FAILED.ensure(
        start.is_some(),
        format_args!("invalid arg '{OFFSET_ARGUMENT}' for queue {name}: it is first, last, next, an offset, a timestamp, or an age such as 1h"),
    )?;
    Ok(start)
}

/// Reads the stream filter from the arguments of a consumer. `x-stream-filter` is one string, or a
/// list of strings.
fn parse_stream_filter(arguments: Table<'_>) -> Option<StreamFilter> {
    let filter = arguments.get(FILTER_ARGUMENT)?;
    let texts = filter.items().chain([filter]).filter_map(Value::as_text);
    let values = Vec::from_iter(texts.map(str::to_owned));
    let matches_unfiltered = arguments.get("x-stream-match-unfiltered") == Some(Value::Bool(true));
    (!values.is_empty()).then_some(StreamFilter {
        values,
        matches_unfiltered,
    })
}

impl Channel {
    /// Fails if the queue `name` is a stream queue, which does not support `method`.
    pub(super) fn reject_for_stream_queue(
        &self,
        name: &str,
        method: &str,
    ) -> Result<(), Exception> {
        let queue = self.setup.connection.authorized_queue(name, Action::Read)?;
        ReplyCode::NOT_IMPLEMENTED.ensure(
            !queue.arguments.is_stream(),
            format_args!(
                "{method} not supported by stream queues queue {}",
                queue.declaration.name
            ),
        )
    }

    /// Adds the start offset and the filter in `arguments` to a new consumer's options. Fails if
    /// the consumer breaks a restriction of stream queues.
    pub(super) fn with_stream_options(
        &self,
        name: &str,
        options: SubscriptionOptions,
        arguments: Table<'_>,
    ) -> Result<SubscriptionOptions, Exception> {
        let queue = self.setup.connection.authorized_queue(name, Action::Read)?;
        let name = &queue.declaration.name;
        let start = parse_stream_offset(arguments, name)?;
        if !queue.arguments.is_stream() {
            return Ok(SubscriptionOptions {
                stream_start: start,
                ..options
            });
        }

        ReplyCode::PRECONDITION_FAILED.ensure(
            arguments.get("x-priority").is_none(),
            format_args!(
                "invalid arg 'x-priority' for queue {name} of queue type rabbit_stream_queue"
            ),
        )?;
        ReplyCode::PRECONDITION_FAILED.ensure(
            self.prefetch > 0,
            format_args!("consumer prefetch count is not set for stream queue {name}"),
        )?;
        ReplyCode::NOT_IMPLEMENTED.ensure(
            !options.no_ack,
            format_args!("automatic acknowledgement not supported by stream queue {name}"),
        )?;
        ReplyCode::NOT_IMPLEMENTED.ensure(
            self.receiver.shared_prefetch() == 0,
            format_args!("queue {name} does not support global qos"),
        )?;

        Ok(SubscriptionOptions {
            stream_start: start,
            stream_filter: parse_stream_filter(arguments),
            is_exclusive: false,
            ..options
        })
    }
}
