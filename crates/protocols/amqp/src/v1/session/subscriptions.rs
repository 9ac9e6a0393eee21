//! The subscriptions of JMS to a topic. Each is a queue that is bound to an exchange, with its
//! selector in the binding.

use std::sync::Arc;

use broker::access::Action;
use broker::topology::{ARGUMENTS_BYTES_MAX, Target};
use fields::TableBuilder;

use super::attaching::source_filter;
use super::{Link, Session};
use crate::driver::rpc::SubscriptionOptions;
use crate::message::{SELECTOR_ARGUMENT, validate_selector};
use crate::session::connection::{BindingChange, DeleteConditions, NewQueue};
use crate::v1::address::encode_for_queue_name;
use crate::v1::failure::{AmqpError, INVALID_FIELD, RESOURCE_LOCKED, require};
use crate::v1::field_index::{attach, terminus};
use crate::v1::message::ORIGIN_HEADER;
use crate::v1::types::{NO_LOCAL, Value};

impl Session {
    /// Returns the queue name for a `durable` or `shared` JMS subscription, which `kind` says. Qpid
    /// JMS appends a suffix to the link's name after a `|`, which is dropped. A global subscription
    /// belongs to no client id.
    fn subscription_queue_name(&self, frame: &Value<'_>, kind: &str, is_global: bool) -> String {
        let name = frame
            .field(attach::NAME)
            .text()
            .unwrap_or_default()
            .split('|')
            .next()
            .unwrap_or_default();
        format!(
            "jms.{kind}.{}.{name}",
            encode_for_queue_name(if is_global {
                ""
            } else {
                self.setup.connection.agent().client_id()
            })
        )
    }

    /// Finds the queue of a durable JMS subscription by the link's name alone, and records it in
    /// `link`, so that closing the link deletes it. Returns the subscription's topic.
    pub(super) fn find_durable_subscription(
        &self,
        frame: &Value<'_>,
        link: &mut Link,
    ) -> Result<String, AmqpError> {
        let connection = &self.setup.connection;
        let queue = connection.authorized_queue(
            &self.subscription_queue_name(
                frame,
                "durable",
                frame
                    .field(attach::DESIRED_CAPABILITIES)
                    .contains_symbol("global"),
            ),
            Action::Read,
        )?;
        link.durable_queue = Some(queue.declaration.name.local.clone());
        Ok(connection
            .bindings_to(&queue)
            .first()
            .map(|binding| binding.key.to_string())
            .unwrap_or_default())
    }

    /// Declares and binds the queue for a JMS subscription to a topic, and returns its name. The
    /// selector and `noLocal` move from `options` into the binding, so that the queue gets only
    /// matching messages.
    pub(super) async fn declare_subscription_queue(
        &self,
        frame: &Value<'_>,
        exchange: &str,
        key: &str,
        options: &mut SubscriptionOptions,
        link: &mut Link,
    ) -> Result<Arc<str>, AmqpError> {
        let connection = &self.setup.connection;
        let source = frame.field(attach::SOURCE);
        let mut arguments = TableBuilder::default();
        connection.authorized_exchange(exchange, Action::Read)?;

        let client_selector = options
            .selector
            .take()
            .filter(|selector| !selector.trim().is_empty());
        client_selector
            .as_deref()
            .map_or(Ok(()), validate_selector)?;
        let no_local_selector = source_filter(source, NO_LOCAL).map(|_| {
            format!(
                "\"{ORIGIN_HEADER}\" IS NULL OR \"{ORIGIN_HEADER}\" <> '{}'",
                connection.agent().client_id().replace('\'', "''")
            )
        });

        if let Some(selector) = client_selector
            .into_iter()
            .chain(no_local_selector)
            .reduce(|one, other| format!("({one}\n) AND ({other})"))
        {
            arguments.put(SELECTOR_ARGUMENT, fields::Value::text(&selector));
        }

        let fits =
            arguments.table().encoded().len() <= ARGUMENTS_BYTES_MAX && key.len() <= u8::MAX.into();
        require(
            fits,
            INVALID_FIELD,
            "a topic has at most 255 bytes, and its selector about 950",
        )?;
        let capabilities = source.field(terminus::SOURCE_CAPABILITIES);
        let is_durable = source.field(terminus::DURABLE).number() > Some(0_u32);
        let is_named = is_durable || capabilities.contains_symbol("shared");
        let name = is_named.then(|| {
            self.subscription_queue_name(
                frame,
                if is_durable { "durable" } else { "shared" },
                capabilities.contains_symbol("global"),
            )
        });

        let new_queue = NewQueue {
            name: name.as_deref().unwrap_or_default(),
            is_durable,
            is_exclusive: !is_named,
            is_auto_delete: !is_durable,
            ..NewQueue::default()
        };

        let (mut queue, _) = connection.declare_queue(new_queue).await?;
        // As JMS demands, a subscription begins anew with another topic or selector. An operator
        // may have added bindings.
        let requested_binding = (exchange, key, arguments.table().encoded());
        let bindings = connection.bindings_to(&queue);
        if !bindings.is_empty()
            && bindings.iter().all(|binding| {
                (&*binding.source.local, &*binding.key, &*binding.arguments) != requested_binding
            })
        {
            connection.require_on_queue(Action::Write, new_queue.name)?;
            require(
                connection
                    .count_messages(&queue)
                    .await?
                    .consumers
                    .is_empty(),
                RESOURCE_LOCKED,
                "the subscription has consumers with another topic or selector",
            )?;
            connection
                .delete_queue_with(new_queue.name, DeleteConditions::IF_UNUSED)
                .await?;
            queue = connection.declare_queue(new_queue).await?.0;
        }

        let name = queue.declaration.name.local.clone();
        link.durable_queue = is_durable.then(|| name.clone());
        link.temporary_queue = (!is_named).then_some(queue);
        connection
            .set_binding(
                exchange,
                key,
                Target::Queue(name.clone()),
                arguments.table(),
                BindingChange::Bind,
            )
            .await
            // The queue of a durable subscription must survive the `detach` of a rejected link.
            .inspect_err(|_| link.durable_queue = None)?;
        options.is_exclusive = is_durable && !capabilities.contains_symbol("shared");
        Ok(name)
    }
}
