//! The methods about exchanges, queues and bindings.

use std::borrow::Cow;

use broker::access::Action;
use broker::topology::Target;

use super::Channel;
use crate::driver::rpc::Depth;
use crate::naming::REPLY_QUEUE;
use crate::session::connection::{NewExchange, NewQueue};
use crate::v091::codec::{Field, Id, Method};
use crate::v091::exception::Exception;

/// Removes line breaks from a name, as RabbitMQ does in these methods. An earlier release of Walser has kept them, so the name stays as it
/// is if something with that name `exists`.
fn without_line_breaks(name: &str, exists: impl FnOnce() -> bool) -> Cow<'_, str> {
    if name.contains(['\r', '\n']) && !exists() {
        name.replace(['\r', '\n'], "").into()
    } else {
        name.into()
    }
}

impl Channel {
    fn queue_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        without_line_breaks(name, || self.setup.connection.has_queue(name))
    }

    fn exchange_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let connection = &self.setup.connection;
        without_line_breaks(name, || {
            connection
                .agent()
                .gateway()
                .image()
                .topology()
                .exchange(connection.host(), name)
                .is_some()
        })
    }

    /// Performs a method that declares, binds, purges or deletes a queue or an exchange. `answer` is `None` with `no-wait`.
    pub(super) async fn declare(
        &mut self,
        method: Method<'_>,
        answer: Option<Id>,
    ) -> Result<(), Exception> {
        let connection = &self.setup.connection;
        let count = match method {
            Method::DeclareExchange { exchange, is_passive: true } => {
                let name = self.exchange_name(exchange.name);
                connection.exchange(&name, Action::Describe).map(|_| None)?
            }
            Method::DeclareExchange { exchange, .. } => {
                let name = self.exchange_name(exchange.name);
                connection
                    .declare_exchange(NewExchange { name: &name, ..exchange })
                    .await
                    .map(|_| None)?
            }
            Method::DeleteExchange { name, if_unused } => connection
                .delete_exchange(&self.exchange_name(name), if_unused)
                .await
                .map(|()| None)?,
            Method::BindExchange { target, source, key, arguments, is_wanted } => {
                let source = self.exchange_name(source);
                let target = Target::Exchange(self.exchange_name(target).into());
                connection
                    .set_binding(&source, key, target, arguments, is_wanted)
                    .await
                    .map(|_| None)?
            }
            Method::BindQueue { queue, source, key, arguments, is_wanted } => {
                let name = self.queue_named(&self.queue_name(queue))?;
                let source = self.exchange_name(source);
                let key = if queue.is_empty() && key.is_empty() { &name } else { key };
                connection
                    .set_binding(&source, key, Target::Queue(name.clone()), arguments, is_wanted)
                    .await
                    .map(|_| None)?
            }
            Method::DeclareQueue { queue, is_passive } => {
                let name = self.queue_name(queue.name);
                return self
                    .declare_queue(NewQueue { name: &name, ..queue }, is_passive, answer)
                    .await;
            }
            Method::Purge { queue } => {
                let name = self.queue_named(queue)?;
                self.refuse_stream(&name, "queue.purge")?;
                Some(connection.purge(&name).await?)
            }
            Method::DeleteQueue { queue, if_unused, if_empty } => {
                let name = self.queue_named(&self.queue_name(queue))?;
                Some(connection.delete_queue(&name, if_unused, if_empty).await?)
            }
            _ => None,
        };
        self.answer(answer, count.map(Field::count).as_slice());
        Ok(())
    }

    /// Handles `queue.declare`, and answers with the queue's name and its numbers of ready messages and consumers. With `is_passive`, it
    /// only looks the queue up.
    async fn declare_queue(
        &mut self,
        new: NewQueue<'_>,
        is_passive: bool,
        answer: Option<Id>,
    ) -> Result<(), Exception> {
        // Spring asks like this whether there are direct replies.
        if new.name.strip_prefix(REPLY_QUEUE).is_some_and(|it| it.is_empty() || it.starts_with('.'))
        {
            self.answer(answer, &[Field::Text(new.name), Field::count(0), Field::count(1)]);
            return Ok(());
        }

        let connection = &self.setup.connection;
        let (queue, is_new) = if is_passive {
            (connection.queue(&self.queue_named(new.name)?, Action::Describe)?, false)
        } else {
            connection.declare_queue(new).await?
        };
        let depth = if is_new && queue.owns_topic {
            Depth::default()
        } else {
            connection.count(&queue).await?
        };
        let name = &queue.declared.name.local;
        self.answer(
            answer,
            &[Field::Text(name), Field::count(depth.ready), Field::count(depth.consumers.len())],
        );
        self.last_queue = Some(name.clone());
        Ok(())
    }
}
