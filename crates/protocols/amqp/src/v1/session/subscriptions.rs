//! The subscriptions of JMS to a topic. Each is a queue that is bound to an exchange, with its selector in the binding.

use std::sync::Arc;

use broker::access::Action;
use broker::topology::{ARGUMENTS_BYTES_MAX, Target};
use fields::TableBuilder;

use super::attaching::{DURABLE, SOURCE_CAPABILITIES, filter};
use super::{Link, Session};
use crate::driver::rpc::SubscriptionOptions;
use crate::message::{SELECTOR, check_selector};
use crate::session::connection::NewQueue;
use crate::v1::address::encoded;
use crate::v1::failure::{Failure, INVALID_FIELD, LOCKED, require};
use crate::v1::message::ORIGIN;
use crate::v1::types::{NO_LOCAL, Value};

/// The index of the field with the capabilities that an `attach` desires.
const DESIRED: usize = 12;

impl Session {
    /// The name of the queue for a `durable` or `shared` JMS subscription. Qpid JMS appends a suffix to the link's name after a `|`, which
    /// is dropped. A global subscription belongs to no client id.
    fn subscription_queue(&self, frame: &Value<'_>, kind: &str, is_global: bool) -> String {
        let name = frame.at(0).text().unwrap_or_default().split('|').next().unwrap_or_default();
        format!(
            "jms.{kind}.{}.{name}",
            encoded(if is_global { "" } else { self.setup.connection.agent().client() })
        )
    }

    /// Finds a durable subscription by its name alone. Returns its topic.
    pub(super) fn find_durable(
        &self,
        frame: &Value<'_>,
        link: &mut Link,
    ) -> Result<String, Failure> {
        let connection = &self.setup.connection;
        let queue = connection.queue(
            &self.subscription_queue(frame, "durable", frame.at(DESIRED).has("global")),
            Action::Read,
        )?;
        link.durable = Some(queue.declared.name.local.clone());
        Ok(connection.bindings_of(&queue).first().map(|it| it.key.to_string()).unwrap_or_default())
    }

    /// Declares and binds the queue of a subscription, and returns its name. The selector moves from `options` into the binding.
    pub(super) async fn bind(
        &self,
        frame: &Value<'_>,
        exchange: &str,
        key: &str,
        options: &mut SubscriptionOptions,
        link: &mut Link,
    ) -> Result<Arc<str>, Failure> {
        let connection = &self.setup.connection;
        let source = frame.at(5);
        let mut arguments = TableBuilder::default();
        connection.exchange(exchange, Action::Read)?;

        let client_selector = options.selector.take().filter(|it| !it.trim().is_empty());
        client_selector.as_deref().map_or(Ok(()), check_selector)?;
        let no_local_selector = filter(source, NO_LOCAL).map(|_| {
            format!(
                "\"{ORIGIN}\" IS NULL OR \"{ORIGIN}\" <> '{}'",
                connection.agent().client().replace('\'', "''")
            )
        });

        if let Some(selector) = client_selector
            .into_iter()
            .chain(no_local_selector)
            .reduce(|one, other| format!("({one}\n) AND ({other})"))
        {
            arguments.put(SELECTOR, fields::Value::text(&selector));
        }

        let fits =
            arguments.table().encoded().len() <= ARGUMENTS_BYTES_MAX && key.len() <= u8::MAX.into();
        require(fits, INVALID_FIELD, "a topic has at most 255 bytes, and its selector about 950")?;
        let capabilities = source.at(SOURCE_CAPABILITIES);
        let is_durable = source.at(DURABLE).number() > Some(0_u32);
        let is_named = is_durable || capabilities.has("shared");
        let name = is_named.then(|| {
            self.subscription_queue(
                frame,
                if is_durable { "durable" } else { "shared" },
                capabilities.has("global"),
            )
        });

        let new = NewQueue {
            name: name.as_deref().unwrap_or_default(),
            is_durable,
            is_exclusive: !is_named,
            is_auto_delete: !is_durable,
            ..NewQueue::default()
        };

        let (mut queue, _) = connection.declare_queue(new).await?;
        // As JMS demands, a subscription begins anew with another topic or selector. An operator may have added bindings.
        let wanted = (exchange, key, arguments.table().encoded());
        let bindings = connection.bindings_of(&queue);
        if !bindings.is_empty()
            && bindings.iter().all(|it| (&*it.source.local, &*it.key, &*it.arguments) != wanted)
        {
            connection.require_on_queue(Action::Write, new.name)?;
            require(
                connection.count(&queue).await?.consumers.is_empty(),
                LOCKED,
                "the subscription has consumers with another topic or selector",
            )?;
            let if_unused = true;
            let if_empty = false;
            connection.delete_queue(new.name, if_unused, if_empty).await?;
            queue = connection.declare_queue(new).await?.0;
        }

        let name = queue.declared.name.local.clone();
        link.durable = is_durable.then(|| name.clone());
        link.temporary = (!is_named).then_some(queue);
        let is_wanted = true;
        connection
            .set_binding(exchange, key, Target::Queue(name.clone()), arguments.table(), is_wanted)
            .await
            .inspect_err(|_| link.durable = None)?;
        options.is_exclusive = is_durable && !capabilities.has("shared");
        Ok(name)
    }
}
