//! The methods about exchanges, queues and bindings.

use broker::access::Action;
use broker::topology::Target;

use super::Channel;
use crate::driver::rpc::Depth;
use crate::naming::REPLY_QUEUE;
use crate::session::connection::NewQueue;
use crate::v091::codec::{Field, Id, Method};
use crate::v091::exception::Exception;

impl Channel {
    pub(super) async fn declare(
        &mut self,
        method: Method<'_>,
        answer: Option<Id>,
    ) -> Result<(), Exception> {
        let connection = &self.terms.connection;
        let count = match method {
            Method::DeclareExchange { exchange, is_passive: true } => {
                connection.exchange(exchange.name, Action::Describe).map(|_| None)?
            }
            Method::DeclareExchange { exchange, .. } => {
                connection.declare_exchange(exchange).await.map(|_| None)?
            }
            Method::DeleteExchange { name, if_unused } => {
                connection.delete_exchange(name, if_unused).await.map(|()| None)?
            }
            Method::BindExchange { target, source, key, arguments, is_wanted } => connection
                .set_binding((source, key, Target::Exchange(target.into())), arguments, is_wanted)
                .await
                .map(|_| None)?,
            Method::BindQueue { queue, source, key, arguments, is_wanted } => {
                let name = self.queue_named(queue)?;
                let key = if queue.is_empty() && key.is_empty() { &name } else { key };
                connection
                    .set_binding((source, key, Target::Queue(name.clone())), arguments, is_wanted)
                    .await
                    .map(|_| None)?
            }
            Method::DeclareQueue { queue, is_passive } => {
                return self.declare_queue(queue, is_passive, answer).await;
            }
            Method::Purge { queue } => Some(connection.purge(&self.queue_named(queue)?).await?),
            Method::DeleteQueue { queue, if_unused, if_empty } => {
                Some(connection.delete_queue(&self.queue_named(queue)?, if_unused, if_empty).await?)
            }
            _ => None,
        };
        self.answer(answer, count.map(Field::count).as_slice());
        Ok(())
    }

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
        let connection = &self.terms.connection;
        let (queue, is_new) = match is_passive {
            true => (connection.queue(&self.queue_named(new.name)?, Action::Describe)?, false),
            false => connection.declare_queue(new).await?,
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
