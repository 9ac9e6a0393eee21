//! Attaches and detaches links, and finds or declares what their addresses mean.

use std::sync::Arc;

use broker::access::Action;
use broker::security::random_text;

use super::transfers::Service;
use super::{Link, Role, Session, required};
use crate::driver::rpc::{StreamStart, SubscriptionOptions};
use crate::limits::{LINK_CREDIT, LINKS_MAX};
use crate::session::connection::NewQueue;
use crate::session::receiver::Allowance;
use crate::v1::address::Address;
use crate::v1::failure::{Failure, INVALID_FIELD, NOT_FOUND, failure, require};
use crate::v1::frames::{ATTACH, COORDINATOR, DETACH, SOURCE, TARGET};
use crate::v1::management;
use crate::v1::types::{NO_LOCAL, SELECTOR, Value};

/// The indexes of fields in a source or a target.
pub(super) const DURABLE: usize = 1;
const DYNAMIC: usize = 4;
const TARGET_CAPABILITIES: usize = 6;
const DISTRIBUTION: usize = 6;
const FILTERS: usize = 7;
pub(super) const SOURCE_CAPABILITIES: usize = 10;

fn is_topic(capabilities: &Value<'_>) -> bool {
    capabilities.has("topic") || capabilities.has("temporary-topic")
}

/// The value of a filter of a source.
pub(super) fn filter<'a, 'b>(source: &'b Value<'a>, code: u64) -> Option<&'b Value<'a>> {
    source.at(FILTERS).entries().find(|it| it[1].code() == Some(code)).map(|it| it[1].inner())
}

/// Reads RabbitMQ's filter for the start in a stream queue.
fn stream_start(source: &Value<'_>) -> Result<Option<StreamStart>, Failure> {
    let start = match source.at(FILTERS).get("rabbitmq:stream-offset-spec").inner() {
        Value::Null => return Ok(None),
        Value::Time(ms) => Some(StreamStart::Time(*ms)),
        other => {
            other.number().map(StreamStart::Offset).or_else(|| StreamStart::named(other.text()?))
        }
    };
    start.map(Some).ok_or_else(|| {
        failure(
            INVALID_FIELD,
            "a stream offset is first, last, next, a number, a timestamp, or an age such as 1h",
        )
    })
}

/// The node's copy of a terminus. It has only the filters that are applied.
fn echo<'a>(code: u64, terminus: &Value<'a>, address: Option<&'a str>) -> Value<'a> {
    let mut fields: Vec<_> =
        (0..=if code == SOURCE { SOURCE_CAPABILITIES } else { TARGET_CAPABILITIES })
            .map(|it| terminus.at(it).clone())
            .collect();
    fields[0] = address.map_or(Value::Null, Value::Text);
    fields[DYNAMIC + 1] = Value::Null;

    if code == SOURCE {
        let applied = terminus
            .at(FILTERS)
            .entries()
            .filter(|it| matches!(it[1].code(), Some(NO_LOCAL | SELECTOR)));
        fields[FILTERS] = Some(Vec::from_iter(applied.flatten().cloned()))
            .filter(|it| !it.is_empty())
            .map_or(Value::Null, Value::Map);
    }
    Value::composite(code, fields)
}

impl Session {
    /// Handles `attach`: sets the link up, and answers. A refused link is attached without a terminus and then detached, as the standard
    /// demands.
    pub(super) async fn attach(&mut self, frame: &Value<'_>) -> Result<(), Failure> {
        let handle = required(frame, 1)?;
        let receives = frame.at(2).is_true();
        let source = frame.at(5);
        let target = frame.at(6);
        require(
            handle < LINKS_MAX && !self.links.contains_key(&handle),
            "amqp:session:handle-in-use",
            format_args!("handle {handle} is in use, or above the limit"),
        )?;
        self.store_unless_held().await?;
        self.receiver.flush().await?;

        let mut link = Link::default();
        let outcome = if receives {
            self.attach_source(frame, &mut link).await
        } else {
            self.attach_target(frame, &mut link).await
        };
        let (address, refusal) = match outcome {
            Ok(address) => (address, None),
            Err(failure) => (None, Some(failure.unless_forced()?)),
        };
        let durable_source =
            Value::composite(SOURCE, [Value::Null, Value::uint(2), Value::Symbol("never")]);
        let broker_terminus = match (receives, &refusal) {
            (_, Some(_)) => Value::Null,
            (true, None) => echo(
                SOURCE,
                if *source == Value::Null { &durable_source } else { source },
                address.as_deref(),
            ),
            (false, None) if target.code() == Some(COORDINATOR) => {
                Value::composite(COORDINATOR, [Value::symbols(&["amqp:local-transactions"])])
            }
            (false, None) => echo(TARGET, target, address.as_deref()),
        };

        let is_kind = |code, terminus: &'_ Value<'_>| terminus.code() == Some(code);
        let (source, target) = if receives {
            (
                broker_terminus,
                if is_kind(TARGET, target) {
                    echo(TARGET, target, target.at(0).text())
                } else {
                    Value::Null
                },
            )
        } else {
            (
                if is_kind(SOURCE, source) {
                    echo(SOURCE, source, source.at(0).text())
                } else {
                    Value::Null
                },
                broker_terminus,
            )
        };

        let bytes_max =
            self.setup.connection.agent().gateway().config().amqp.message_bytes_max as u64;
        let (count, bytes_max) = if receives {
            (Value::uint(0), Value::Null)
        } else {
            (Value::Null, Value::Unsigned(bytes_max, 8))
        };
        let name = frame.at(0).clone();
        let sender_settle_mode = frame.at(3).clone();
        let settle_first = Value::Unsigned(0, 1);
        let offered = if receives {
            Value::symbols(&["SHARED-SUBS"])
        } else {
            Value::symbols(&["DELAYED_DELIVERY"])
        };
        let receiver_settle_mode = if receives { frame.at(4).clone() } else { settle_first };
        self.send(
            ATTACH,
            [
                name,
                Value::uint(handle),
                Value::Bool(!receives),
                sender_settle_mode,
                receiver_settle_mode,
                source,
                target,
                Value::Null,
                Value::Null,
                count,
                bytes_max,
                offered,
            ],
        );

        match (&link.role, &refusal) {
            (_, Some(why)) => {
                self.send(DETACH, [Value::uint(handle), Value::Bool(true), why.value()]);
            }
            (Role::Outgoing { subscription, .. }, None) => {
                self.handles.extend(subscription.zip(Some(handle)));
            }
            (Role::Answers, None) => {}
            _ => {
                link.count = frame.at(9).number().unwrap_or(0);
                link.credit = LINK_CREDIT;
            }
        }

        self.links.insert(handle, link);
        if refusal.is_none() && !receives {
            self.send_flow(Some(handle), false);
        }
        Ok(())
    }

    /// The address of a terminus. A dynamic one gets a new queue, or a topic that nobody else knows.
    async fn address_of(
        &self,
        terminus: &Value<'_>,
        is_topic: bool,
        link: &mut Link,
    ) -> Result<Option<String>, Failure> {
        let connection = &self.setup.connection;
        if !terminus.at(DYNAMIC).is_true() {
            return Ok(terminus.at(0).text().map(str::to_owned));
        }
        if is_topic {
            let env = connection.agent().gateway().env();
            return Ok(Some(format!("temporary-{}", random_text(env))));
        }

        let (queue, _) = connection
            .declare_queue(NewQueue { is_exclusive: true, ..NewQueue::default() })
            .await?;
        Ok(Some(link.temporary.insert(queue).declared.name.local.to_string()))
    }

    /// Declares the queue of a bare name, unless it exists. A temporary queue that is gone stays gone.
    pub(super) async fn declare_on_demand(&self, name: &str) -> Result<(), Failure> {
        let connection = &self.setup.connection;
        if !connection.has_queue(name) && !name.starts_with("amq.") {
            connection
                .declare_queue(NewQueue { name, is_durable: true, ..NewQueue::default() })
                .await?;
        }
        Ok(())
    }

    /// Sets up a link on which the client sends, and checks its permission. Returns the link's address, if it has one.
    async fn attach_target(
        &mut self,
        frame: &Value<'_>,
        link: &mut Link,
    ) -> Result<Option<String>, Failure> {
        let target = frame.at(6);
        let connection = &self.setup.connection;
        let is_coordinator = target.code() == Some(COORDINATOR);
        if target.at(0).text() == Some(management::ADDRESS) {
            link.role =
                Role::Incoming { address: None, service: Some(Service::Management), arrival: None };
            return Ok(Some(management::ADDRESS.to_owned()));
        }

        let is_topic = is_topic(target.at(TARGET_CAPABILITIES));
        let text =
            if is_coordinator { None } else { self.address_of(target, is_topic, link).await? };
        let address = text.as_deref().map(|it| Address::parse(it, is_topic)).transpose()?;
        if let Some(Address::Bare(name)) = &address {
            self.declare_on_demand(name).await?;
        }

        match address.as_ref().map(Address::route) {
            Some(("", queue)) if !queue.starts_with(crate::naming::REPLY_QUEUE) => {
                connection.require_sending_to(queue)?;
                require(
                    connection.has_queue(queue),
                    NOT_FOUND,
                    format_args!("no queue '{queue}' in vhost '{}'", connection.host()),
                )?;
            }
            None | Some(("", _)) => {}
            Some((exchange, _)) => drop(connection.exchange(exchange, Action::Write)?),
        }

        let service = is_coordinator.then_some(Service::Coordinator);
        link.role = Role::Incoming { address: address.map(Arc::new), service, arrival: None };
        Ok(text)
    }

    /// Sets up a link on which the client receives, and subscribes to its queue. Returns the link's address.
    async fn attach_source(
        &mut self,
        frame: &Value<'_>,
        link: &mut Link,
    ) -> Result<Option<String>, Failure> {
        let source = frame.at(5);
        let is_settled = frame.at(3).number() == Some(1_u8);
        if *source == Value::Null {
            let topic = self.find_durable(frame, link)?;
            link.role = Role::Outgoing { subscription: None, is_settled };
            return Ok(Some(topic));
        }

        if source.at(0).text() == Some(management::ADDRESS) {
            link.role = Role::Answers;
            return Ok(Some(management::ADDRESS.to_owned()));
        }

        let is_topic = is_topic(source.at(SOURCE_CAPABILITIES));
        let text = self
            .address_of(source, is_topic, link)
            .await?
            .ok_or_else(|| failure(INVALID_FIELD, "the source has no address"))?;
        let is_browser = source.at(DISTRIBUTION).has("copy");
        let mut options = SubscriptionOptions {
            tag: frame.at(0).text().unwrap_or_default().chars().take(255).collect(),
            priority: frame
                .at(13)
                .get("rabbitmq:priority")
                .number()
                .or(frame.at(13).get("priority").number())
                .unwrap_or(0),
            selector: filter(source, SELECTOR).and_then(Value::text).map(str::to_owned),
            is_settled,
            ..SubscriptionOptions::default()
        };

        let (queue, is_new_subscription): (Arc<str>, _) = match Address::parse(&text, is_topic)? {
            Address::Queue(name) => (name.into(), false),
            Address::Bare(name) => {
                self.declare_on_demand(&name).await.map(|()| (name.into(), false))?
            }
            address => {
                let (exchange, key) = address.route();
                (self.bind(frame, exchange, key, &mut options, link).await?, true)
            }
        };

        options.is_browser = is_browser && !is_new_subscription;
        options.is_transient = options.is_browser;
        options.start = stream_start(source)?;
        let subscription = self
            .receiver
            .subscribe(&queue, options, Allowance::Credit(0))
            .await
            .inspect_err(|_| link.durable = None)?;
        link.role = Role::Outgoing { subscription: Some(subscription), is_settled };
        Ok(Some(text))
    }

    /// Handles `detach`: puts back the link's unsettled messages, and deletes its temporary queue, or its durable one if the link is
    /// closed.
    pub(super) async fn detach(&mut self, frame: &Value<'_>) -> Result<(), Failure> {
        let handle = required(frame, 0)?;
        let is_closed = frame.at(1).is_true();
        self.store_unless_held().await?;
        let link = std::mem::take(self.link(handle)?);
        self.links.remove(&handle);
        if let Role::Incoming { arrival: Some(partial), .. } = &link.role {
            self.doom(partial.arrival.transaction, "a message of the transaction is incomplete");
        }
        if self.sending.take_if(|it| it.handle == handle).is_some() {
            self.receiver.drop_unfinished();
        }

        if let Some((subscription, _)) = self.handles.extract_if(.., |_, it| *it == handle).next() {
            // What an open transaction has settled waits for its end.
            let is_retired = |tag| self.transactions.values().any(|it| it.has_settled(tag));
            let tags: Vec<_> = self
                .receiver
                .tags_of(subscription)
                .into_iter()
                .filter(|it| !is_retired(*it))
                .collect();
            for tag in tags {
                self.receiver.settle(tag..=tag, self.outcome_at_close(), None);
            }
            self.receiver.cancel(subscription).await?;
        }

        if matches!(link.role, Role::Incoming { service: Some(Service::Coordinator), .. }) {
            for transaction in std::mem::take(&mut self.transactions).into_values() {
                self.roll_back(transaction);
            }
        }

        let closed_durable = if is_closed { link.durable } else { None };
        let deleted = match (&link.temporary, closed_durable) {
            (Some(queue), _) => self.setup.connection.discard(queue).await,
            (None, Some(queue)) => {
                let if_unused = true;
                let if_empty = false;
                self.setup.connection.delete_queue(&queue, if_unused, if_empty).await.map(drop)
            }
            (None, None) => Ok(()),
        };

        let refusal = deleted.err().map(|it| Failure::from(it).unless_forced()).transpose()?;
        if !matches!(link.role, Role::Detached) {
            self.send(
                DETACH,
                [
                    Value::uint(handle),
                    Value::Bool(is_closed),
                    refusal.as_ref().map(Failure::value).unwrap_or_default(),
                ],
            );
        }
        Ok(())
    }
}
