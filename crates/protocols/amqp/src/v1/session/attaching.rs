//! Attaches and detaches links, and finds or declares what their addresses mean.

use std::sync::Arc;

use broker::access::Action;
use broker::security::random_text;

use super::transfers::BrokerEndpoint;
use super::{FlowKind, Link, LinkRole, Session, required_field};
use crate::driver::rpc::{StreamStart, SubscriptionOptions};
use crate::limits::{LINK_CREDIT, LINKS_MAX};
use crate::session::connection::{DeleteConditions, NewQueue};
use crate::session::receiver::FlowControl;
use crate::v1::address::Address;
use crate::v1::failure::{AmqpError, INVALID_FIELD, NOT_FOUND, amqp_error, require};
use crate::v1::field_index::{attach, detach, terminus};
use crate::v1::frames::{ATTACH, COORDINATOR, DETACH, SOURCE, TARGET};
use crate::v1::management;
use crate::v1::types::{NO_LOCAL, SELECTOR, Value};

/// The settle mode in which the sender settles each message when it sends it.
const SENDER_SETTLED: u8 = 1;

fn has_topic_capability(capabilities: &Value<'_>) -> bool {
    capabilities.contains_symbol("topic") || capabilities.contains_symbol("temporary-topic")
}

/// The key of RabbitMQ's filter that says where a consumer of a stream queue begins.
const STREAM_OFFSET_FILTER: &str = "rabbitmq:stream-offset-spec";

/// Returns the value of the filter with the descriptor `code` in a link's source.
pub(super) fn source_filter<'a, 'b>(source: &'b Value<'a>, code: u64) -> Option<&'b Value<'a>> {
    source
        .field(terminus::SOURCE_FILTERS)
        .entries()
        .find(|[_, value]| value.descriptor_code() == Some(code))
        .map(|[_, value]| value.without_descriptor())
}

/// Parses RabbitMQ's filter that says where a consumer of a stream queue begins. `None` if the
/// source has none.
fn parse_stream_offset(source: &Value<'_>) -> Result<Option<StreamStart>, AmqpError> {
    let start = match source
        .field(terminus::SOURCE_FILTERS)
        .get(STREAM_OFFSET_FILTER)
        .without_descriptor()
    {
        Value::Null => return Ok(None),
        Value::Time(ms) => Some(StreamStart::Time(*ms)),
        other => other
            .number()
            .map(StreamStart::Offset)
            .or_else(|| StreamStart::parse(other.text()?)),
    };
    start.map(Some).ok_or_else(|| {
        amqp_error(
            INVALID_FIELD,
            "a stream offset is first, last, next, a number, a timestamp, or an age such as 1h",
        )
    })
}

/// Builds the node's copy of a client's terminus (a link's source or target, as `code` says), for
/// the response to `attach`. It has this `address`, and only the filters that the node applies.
fn echo_terminus<'a>(code: u64, terminus: &Value<'a>, address: Option<&'a str>) -> Value<'a> {
    let mut fields: Vec<_> = (0..=if code == SOURCE {
        terminus::SOURCE_CAPABILITIES
    } else {
        terminus::TARGET_CAPABILITIES
    })
        .map(|index| terminus.field(index).clone())
        .collect();
    fields[terminus::ADDRESS] = address.map_or(Value::Null, Value::Text);
    fields[terminus::DYNAMIC_NODE_PROPERTIES] = Value::Null;

    if code == SOURCE {
        let applied = terminus
            .field(terminus::SOURCE_FILTERS)
            .entries()
            .filter(|[key, value]| {
                key.text() == Some(STREAM_OFFSET_FILTER)
                    || matches!(value.descriptor_code(), Some(NO_LOCAL | SELECTOR))
            });
        fields[terminus::SOURCE_FILTERS] = Some(Vec::from_iter(applied.flatten().cloned()))
            .filter(|entries| !entries.is_empty())
            .map_or(Value::Null, Value::Map);
    }
    Value::composite(code, fields)
}

impl Session {
    /// Handles AMQP 1.0's `attach`: sets the link up, and responds. A rejected link is attached
    /// without a terminus and then detached, as the standard demands.
    pub(super) async fn handle_attach(&mut self, frame: &Value<'_>) -> Result<(), AmqpError> {
        let handle = required_field(frame, attach::HANDLE)?;
        let client_receives = frame.field(attach::IS_RECEIVER).is_true();
        let source = frame.field(attach::SOURCE);
        let target = frame.field(attach::TARGET);
        require(
            handle < LINKS_MAX && !self.links.contains_key(&handle),
            "amqp:session:handle-in-use",
            format_args!("handle {handle} is in use, or above the limit"),
        )?;
        // The session's earlier messages and settlements take effect first.
        self.flush_unless_disk_full().await?;
        self.receiver.flush().await?;

        let mut link = Link::default();
        let outcome = if client_receives {
            self.attach_source(frame, &mut link).await
        } else {
            self.attach_target(frame, &mut link).await
        };
        let (address, rejection) = match outcome {
            Ok(address) => (address, None),
            Err(cause) => (None, Some(cause.propagate_if_fatal()?)),
        };
        // A client that looks a durable subscription up sends no source, and gets this one: fully
        // durable, and never expiring.
        let durable_source = Value::composite(
            SOURCE,
            [Value::Null, Value::uint(2), Value::Symbol("never")],
        );
        let broker_terminus = match (client_receives, &rejection) {
            (_, Some(_)) => Value::Null,
            (true, None) => echo_terminus(
                SOURCE,
                if *source == Value::Null {
                    &durable_source
                } else {
                    source
                },
                address.as_deref(),
            ),
            (false, None) if target.descriptor_code() == Some(COORDINATOR) => {
                Value::composite(COORDINATOR, [Value::symbols(&["amqp:local-transactions"])])
            }
            (false, None) => echo_terminus(TARGET, target, address.as_deref()),
        };

        let is_kind = |code, terminus: &'_ Value<'_>| terminus.descriptor_code() == Some(code);
        let (source, target) = if client_receives {
            (
                broker_terminus,
                if is_kind(TARGET, target) {
                    echo_terminus(TARGET, target, target.field(terminus::ADDRESS).text())
                } else {
                    Value::Null
                },
            )
        } else {
            (
                if is_kind(SOURCE, source) {
                    echo_terminus(SOURCE, source, source.field(terminus::ADDRESS).text())
                } else {
                    Value::Null
                },
                broker_terminus,
            )
        };

        let bytes_max = self
            .setup
            .connection
            .agent()
            .gateway()
            .config()
            .amqp
            .message_bytes_max as u64;
        let (initial_delivery_count, bytes_max) = if client_receives {
            (Value::uint(0), Value::Null)
        } else {
            (Value::Null, Value::Unsigned(bytes_max, 8))
        };
        let name = frame.field(attach::NAME).clone();
        let sender_settle_mode = frame.field(attach::SENDER_SETTLE_MODE).clone();
        let settle_first = Value::Unsigned(0, 1);
        let offered_capabilities = if client_receives {
            Value::symbols(&["SHARED-SUBS"])
        } else {
            Value::symbols(&["DELAYED_DELIVERY"])
        };
        let receiver_settle_mode = if client_receives {
            frame.field(attach::RECEIVER_SETTLE_MODE).clone()
        } else {
            settle_first
        };
        self.send_performative(
            ATTACH,
            [
                name,
                Value::uint(handle),
                Value::Bool(!client_receives),
                sender_settle_mode,
                receiver_settle_mode,
                source,
                target,
                Value::Null,
                Value::Null,
                initial_delivery_count,
                bytes_max,
                offered_capabilities,
            ],
        );

        match (&link.role, &rejection) {
            (_, Some(error)) => {
                self.send_performative(
                    DETACH,
                    [Value::uint(handle), Value::Bool(true), error.to_value()],
                );
            }
            (LinkRole::Outgoing { subscription, .. }, None) => {
                self.handles_by_subscription
                    .extend(subscription.zip(Some(handle)));
            }
            (LinkRole::ManagementResponses, None) => {}
            _ => {
                link.delivery_count = frame
                    .field(attach::INITIAL_DELIVERY_COUNT)
                    .number()
                    .unwrap_or(0);
                link.credit = LINK_CREDIT;
            }
        }

        self.links.insert(handle, link);
        if rejection.is_none() && !client_receives {
            self.send_flow(Some(handle), FlowKind::State);
        }
        Ok(())
    }

    /// Returns the address of a terminus (a link's source or target). For a dynamic one, the node
    /// chooses it: a new exclusive queue, which is deleted with `link`, or with `is_topic` a random
    /// topic name.
    async fn resolve_terminus_address(
        &self,
        terminus: &Value<'_>,
        is_topic: bool,
        link: &mut Link,
    ) -> Result<Option<String>, AmqpError> {
        let connection = &self.setup.connection;
        if !terminus.field(terminus::DYNAMIC).is_true() {
            return Ok(terminus.field(terminus::ADDRESS).text().map(str::to_owned));
        }
        if is_topic {
            let env = connection.agent().gateway().env();
            return Ok(Some(format!("temporary-{}", random_text(env))));
        }

        let (queue, _) = connection
            .declare_queue(NewQueue {
                is_exclusive: true,
                ..NewQueue::default()
            })
            .await?;
        Ok(Some(
            link.temporary_queue
                .insert(queue)
                .declaration
                .name
                .local
                .to_string(),
        ))
    }

    /// Declares the durable queue for a bare JMS name, unless it exists. A temporary queue
    /// (`amq.…`) that is gone stays gone.
    pub(super) async fn declare_on_demand(&self, name: &str) -> Result<(), AmqpError> {
        let connection = &self.setup.connection;
        if !connection.has_queue(name) && !name.starts_with("amq.") {
            connection
                .declare_queue(NewQueue {
                    name,
                    is_durable: true,
                    ..NewQueue::default()
                })
                .await?;
        }
        Ok(())
    }

    /// Sets up a link on which the client sends, and checks its permission. Returns the link's
    /// address. That is `None` for a transaction coordinator, and if each message has its own
    /// address.
    async fn attach_target(
        &mut self,
        frame: &Value<'_>,
        link: &mut Link,
    ) -> Result<Option<String>, AmqpError> {
        let target = frame.field(attach::TARGET);
        let connection = &self.setup.connection;
        let is_coordinator = target.descriptor_code() == Some(COORDINATOR);
        if target.field(terminus::ADDRESS).text() == Some(management::ADDRESS) {
            link.role = LinkRole::Incoming {
                address: None,
                service: Some(BrokerEndpoint::Management),
                partial_message: None,
            };
            return Ok(Some(management::ADDRESS.to_owned()));
        }

        let is_topic = has_topic_capability(target.field(terminus::TARGET_CAPABILITIES));
        let address_text = if is_coordinator {
            None
        } else {
            self.resolve_terminus_address(target, is_topic, link)
                .await?
        };
        let address = address_text
            .as_deref()
            .map(|address| Address::parse(address, is_topic))
            .transpose()?;
        if let Some(Address::BareQueue(name)) = &address {
            self.declare_on_demand(name).await?;
        }

        match address.as_ref().map(Address::route) {
            Some(("", queue)) if !queue.starts_with(crate::naming::DIRECT_REPLY_QUEUE) => {
                connection.require_publish_to_queue(queue)?;
                require(
                    connection.has_queue(queue),
                    NOT_FOUND,
                    format_args!("no queue '{queue}' in vhost '{}'", connection.vhost()),
                )?;
            }
            None | Some(("", _)) => {}
            Some((exchange, _)) => drop(connection.authorized_exchange(exchange, Action::Write)?),
        }

        let service = is_coordinator.then_some(BrokerEndpoint::Coordinator);
        link.role = LinkRole::Incoming {
            address: address.map(Arc::new),
            service,
            partial_message: None,
        };
        Ok(address_text)
    }

    /// Sets up a link on which the client receives, and subscribes to its queue. For a topic or an
    /// exchange, it first declares and binds that queue. Returns the link's address.
    async fn attach_source(
        &mut self,
        frame: &Value<'_>,
        link: &mut Link,
    ) -> Result<Option<String>, AmqpError> {
        let source = frame.field(attach::SOURCE);
        let is_settled = frame.field(attach::SENDER_SETTLE_MODE).number() == Some(SENDER_SETTLED);
        // Without a source, a JMS client looks up a durable subscription in order to delete it.
        if *source == Value::Null {
            let topic = self.find_durable_subscription(frame, link)?;
            link.role = LinkRole::Outgoing {
                subscription: None,
                is_settled,
            };
            return Ok(Some(topic));
        }

        if source.field(terminus::ADDRESS).text() == Some(management::ADDRESS) {
            link.role = LinkRole::ManagementResponses;
            return Ok(Some(management::ADDRESS.to_owned()));
        }

        let is_topic = has_topic_capability(source.field(terminus::SOURCE_CAPABILITIES));
        let address_text = self
            .resolve_terminus_address(source, is_topic, link)
            .await?
            .ok_or_else(|| amqp_error(INVALID_FIELD, "the source has no address"))?;
        let is_browser = source
            .field(terminus::SOURCE_DISTRIBUTION_MODE)
            .contains_symbol("copy");
        let mut options = SubscriptionOptions {
            tag: frame
                .field(attach::NAME)
                .text()
                .unwrap_or_default()
                .chars()
                .take(255)
                .collect(),
            priority: frame
                .field(attach::PROPERTIES)
                .get("rabbitmq:priority")
                .number()
                .or(frame.field(attach::PROPERTIES).get("priority").number())
                .unwrap_or(0),
            selector: source_filter(source, SELECTOR)
                .and_then(Value::text)
                .map(str::to_owned),
            no_ack: is_settled,
            ..SubscriptionOptions::default()
        };

        let (queue, is_exchange_subscription): (Arc<str>, _) =
            match Address::parse(&address_text, is_topic)? {
                Address::Queue(name) => (name.into(), false),
                Address::BareQueue(name) => self
                    .declare_on_demand(&name)
                    .await
                    .map(|()| (name.into(), false))?,
                address => {
                    let (exchange, key) = address.route();
                    (
                        self.declare_subscription_queue(frame, exchange, key, &mut options, link)
                            .await?,
                        true,
                    )
                }
            };

        options.is_browser = is_browser && !is_exchange_subscription;
        options.is_transient = options.is_browser;
        options.stream_start = parse_stream_offset(source)?;
        let subscription = self
            .receiver
            .subscribe(&queue, options, FlowControl::Credit(0))
            .await
            // The queue of a durable subscription must survive the `detach` of a rejected link.
            .inspect_err(|_| link.durable_queue = None)?;
        link.role = LinkRole::Outgoing {
            subscription: Some(subscription),
            is_settled,
        };
        Ok(Some(address_text))
    }

    /// Handles AMQP 1.0's `detach`: requeues the link's unsettled messages, and deletes its
    /// temporary queue, or its durable one if the link is closed.
    pub(super) async fn handle_detach(&mut self, frame: &Value<'_>) -> Result<(), AmqpError> {
        let handle = required_field(frame, detach::HANDLE)?;
        let is_closed = frame.field(detach::CLOSED).is_true();
        self.flush_unless_disk_full().await?;
        let link = std::mem::take(self.link_mut(handle)?);
        self.links.remove(&handle);
        if let LinkRole::Incoming {
            partial_message: Some(partial),
            ..
        } = &link.role
        {
            self.mark_rollback_only(
                partial.transfer.transaction_id,
                "a message of the transaction is incomplete",
            );
        }
        if self
            .outgoing_transfer
            .take_if(|transfer| transfer.handle == handle)
            .is_some()
        {
            self.receiver.release_unwritten_delivery();
        }

        if let Some((subscription, _)) = self
            .handles_by_subscription
            .extract_if(.., |_, link_handle| *link_handle == handle)
            .next()
        {
            // What an open transaction has settled waits for its end.
            let is_settled_in_transaction = |tag| {
                self.transactions
                    .values()
                    .any(|transaction| transaction.has_settled(tag))
            };
            let tags: Vec<_> = self
                .receiver
                .unsettled_tags(subscription)
                .into_iter()
                .filter(|tag| !is_settled_in_transaction(*tag))
                .collect();
            for tag in tags {
                self.receiver
                    .settle(tag..=tag, self.outcome_at_close(), None);
            }
            self.receiver.cancel(subscription).await?;
        }

        if matches!(
            link.role,
            LinkRole::Incoming {
                service: Some(BrokerEndpoint::Coordinator),
                ..
            }
        ) {
            for transaction in std::mem::take(&mut self.transactions).into_values() {
                self.roll_back(transaction);
            }
        }

        let closed_durable = if is_closed { link.durable_queue } else { None };
        let delete_result = match (&link.temporary_queue, closed_durable) {
            (Some(queue), _) => self.setup.connection.delete_subscription_queue(queue).await,
            (None, Some(queue)) => self
                .setup
                .connection
                .delete_queue_with(&queue, DeleteConditions::IF_UNUSED)
                .await
                .map(drop),
            (None, None) => Ok(()),
        };

        let rejection = delete_result
            .err()
            .map(|error| AmqpError::from(error).propagate_if_fatal())
            .transpose()?;
        if !matches!(link.role, LinkRole::Detached) {
            self.send_performative(
                DETACH,
                [
                    Value::uint(handle),
                    Value::Bool(is_closed),
                    rejection
                        .as_ref()
                        .map(AmqpError::to_value)
                        .unwrap_or_default(),
                ],
            );
        }
        Ok(())
    }
}
