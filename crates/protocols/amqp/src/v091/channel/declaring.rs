//! The methods about exchanges, queues and bindings.

use std::borrow::Cow;

use broker::access::Action;
use broker::topology::Target;

use super::Channel;
use crate::driver::rpc::Depth;
use crate::naming::DIRECT_REPLY_QUEUE;
use crate::session::connection::{BindingChange, DeleteConditions, NewExchange, NewQueue};
use crate::v091::codec::{Field, Method, MethodId};
use crate::v091::exception::Exception;

/// Removes line breaks from a name, as RabbitMQ does in these methods. An earlier release of Walser
/// has kept them, so the name stays as it is if something with that name `exists`.
fn without_line_breaks(name: &str, exists: impl FnOnce() -> bool) -> Cow<'_, str> {
    if name.contains(['\r', '\n']) && !exists() {
        name.replace(['\r', '\n'], "").into()
    } else {
        name.into()
    }
}

fn binding_change(is_bind: bool) -> BindingChange {
    if is_bind {
        BindingChange::Bind
    } else {
        BindingChange::Unbind
    }
}

impl Channel {
    fn normalize_queue_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        without_line_breaks(name, || self.setup.connection.has_queue(name))
    }

    /// Removes line breaks from the name of an exchange, unless an exchange with exactly that name
    /// exists.
    fn normalize_exchange_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let connection = &self.setup.connection;
        without_line_breaks(name, || {
            connection
                .agent()
                .gateway()
                .image()
                .topology()
                .exchange(connection.vhost(), name)
                .is_some()
        })
    }

    /// Performs a method that declares, binds, purges or deletes a queue or an exchange.
    /// `response_id` is `None` with `no-wait`.
    pub(super) async fn handle_topology_method(
        &mut self,
        method: Method<'_>,
        response_id: Option<MethodId>,
    ) -> Result<(), Exception> {
        let connection = &self.setup.connection;
        let message_count = match method {
            Method::DeclareExchange {
                exchange,
                is_passive: true,
            } => {
                let name = self.normalize_exchange_name(exchange.name);
                connection
                    .authorized_exchange(&name, Action::Describe)
                    .map(|_| None)?
            }
            Method::DeclareExchange { exchange, .. } => {
                let name = self.normalize_exchange_name(exchange.name);
                connection
                    .declare_exchange(NewExchange {
                        name: &name,
                        ..exchange
                    })
                    .await
                    .map(|_| None)?
            }
            Method::DeleteExchange { name, if_unused } => connection
                .delete_exchange(
                    &self.normalize_exchange_name(name),
                    DeleteConditions {
                        if_unused,
                        ..DeleteConditions::NONE
                    },
                )
                .await
                .map(|()| None)?,
            Method::BindExchange {
                target,
                source,
                key,
                arguments,
                is_bind,
            } => {
                let source = self.normalize_exchange_name(source);
                let target = Target::Exchange(self.normalize_exchange_name(target).into());
                connection
                    .set_binding(&source, key, target, arguments, binding_change(is_bind))
                    .await
                    .map(|_| None)?
            }
            Method::BindQueue {
                queue,
                source,
                key,
                arguments,
                is_bind,
            } => {
                let name = self.resolve_queue_name(&self.normalize_queue_name(queue))?;
                let source = self.normalize_exchange_name(source);
                // If both are empty, the standard uses the last declared queue, with its name as
                // the key.
                let key = if queue.is_empty() && key.is_empty() {
                    &name
                } else {
                    key
                };
                connection
                    .set_binding(
                        &source,
                        key,
                        Target::Queue(name.clone()),
                        arguments,
                        binding_change(is_bind),
                    )
                    .await
                    .map(|_| None)?
            }
            Method::DeclareQueue { queue, is_passive } => {
                let name = self.normalize_queue_name(queue.name);
                return self
                    .declare_queue(
                        NewQueue {
                            name: &name,
                            ..queue
                        },
                        is_passive,
                        response_id,
                    )
                    .await;
            }
            Method::Purge { queue } => {
                let name = self.resolve_queue_name(queue)?;
                self.reject_for_stream_queue(&name, "queue.purge")?;
                Some(connection.purge_queue(&name).await?)
            }
            Method::DeleteQueue {
                queue,
                if_unused,
                if_empty,
            } => {
                let name = self.resolve_queue_name(&self.normalize_queue_name(queue))?;
                Some(connection.delete_queue(&name, if_unused, if_empty).await?)
            }
            _ => None,
        };
        self.respond(response_id, message_count.map(Field::count).as_slice());
        Ok(())
    }

    /// Handles `queue.declare`, and responds with the queue's name and its numbers of ready
    /// messages and consumers. With `is_passive`, it only looks the queue up.
    async fn declare_queue(
        &mut self,
        new_queue: NewQueue<'_>,
        is_passive: bool,
        response_id: Option<MethodId>,
    ) -> Result<(), Exception> {
        // Spring asks like this whether the broker has direct replies.
        if new_queue
            .name
            .strip_prefix(DIRECT_REPLY_QUEUE)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        {
            self.respond(
                response_id,
                &[
                    Field::ShortString(new_queue.name),
                    Field::count(0),
                    Field::count(1),
                ],
            );
            return Ok(());
        }

        let connection = &self.setup.connection;
        let (queue, is_new) = if is_passive {
            (
                connection.authorized_queue(
                    &self.resolve_queue_name(new_queue.name)?,
                    Action::Describe,
                )?,
                false,
            )
        } else {
            connection.declare_queue(new_queue).await?
        };
        // A new queue on an existing topic may have messages already.
        let depth = if is_new && queue.owns_topic {
            Depth::default()
        } else {
            connection.count_messages(&queue).await?
        };
        let name = &queue.declaration.name.local;
        self.respond(
            response_id,
            &[
                Field::ShortString(name),
                Field::count(depth.ready),
                Field::count(depth.consumers.len()),
            ],
        );
        self.last_queue = Some(name.clone());
        Ok(())
    }
}
