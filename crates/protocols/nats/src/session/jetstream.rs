//! What a connection sends to the subjects of JetStream: requests, pulls and acknowledgements.

mod declaring;
mod getting;
mod listing;
mod request;

use std::sync::Arc;
use std::task::{Context, Waker};

use futures_util::FutureExt;
use streams::Endpoint;
use subjects::Message;

use self::request::ApiRequest;
use super::{Client, Pause, Responder, audit_denial, may_name, may_write};
use crate::driver::clients::OperationError;
use crate::driver::reserved::is_reserved;
use crate::driver::routing::{Audience, callback_subjects};
use crate::driver::sink::DeliveryBatch;
use crate::limits::API_REQUESTS_MAX;

impl Client {
    /// Handles a message to a subject of JetStream. Such a subject may end with a filter.
    pub(super) fn call_jetstream(
        &mut self,
        endpoint: &Endpoint<'_>,
        message: Message<'_>,
    ) -> Result<Option<Pause>, OperationError> {
        self.check_jetstream_reply(message)?;
        self.show_to_subscribers(message);
        let identity = &self.state.identity;
        // A request has to see the earlier messages whose acknowledgements the client cannot await.
        let has_blind_publishes = std::mem::take(&mut self.has_blind_publishes);
        let awaited_queue = self
            .append_queue
            .as_ref()
            .filter(|queue| has_blind_publishes && queue.bytes() > 0);
        if let (Endpoint::Consumer(stream, ..), None) = (endpoint, awaited_queue) {
            self.agent
                .router
                .send_to_consumer(stream, identity, message, &mut self.batch);
            return Ok(None);
        }

        let request = ApiRequest {
            agent: self.agent.clone(),
            identity: identity.clone(),
            message: message.to_owned_message(),
        };
        let in_flight = self.api_requests.clone();
        if awaited_queue.is_none() && Arc::strong_count(&in_flight) <= API_REQUESTS_MAX {
            start(request, in_flight);
            return Ok(None);
        }

        let awaited_queue = awaited_queue.cloned();
        let pausing = async move {
            match awaited_queue {
                Some(queue) => {
                    queue.wait_until_at_most(0).await;
                    start(request, in_flight);
                }
                None => run(request).await,
            }
        };
        Ok(Some(pausing.boxed()))
    }

    /// Subscribers see a request like any other message, if its sender may publish that.
    fn show_to_subscribers(&mut self, message: Message<'_>) {
        let router = &self.agent.router;
        let table = router.table.read();
        let may_publish = router.auth().is_auth_disabled()
            || (may_write(&self.agent, &self.state, &table, message.subject)
                && callback_subjects(&message).next().is_none());
        if may_publish && table.services.find_covering(message.subject).is_none() {
            let audience = Audience::All(Some(&self.state));
            router.route(&table, message, audience, &mut self.batch);
        }
    }

    /// The broker sends to the reply subject, so the client must be entitled to it.
    fn check_jetstream_reply(&self, message: Message<'_>) -> Result<(), OperationError> {
        let Message { subject, reply, .. } = message;
        if !subjects::is_valid_filter(subject)
            || !(reply.is_empty() || subjects::is_valid_subject(reply))
        {
            return Err(OperationError::Invalid);
        }
        if is_reserved(reply) {
            return Err(OperationError::DeniedReply);
        }

        let router = self.router();
        if !router.auth().is_auth_disabled()
            && !may_name(
                &self.agent,
                &self.state,
                &router.table.read(),
                reply,
                Responder::Broker,
            )
        {
            audit_denial(&self.agent, broker::access::Action::Write, reply);
            return Err(OperationError::DeniedReply);
        }
        Ok(())
    }
}

/// Begins a request in the connection's task. Most end there, and need no task of their own.
fn start(request: ApiRequest, in_flight: Arc<()>) {
    let internal_client = request.agent.router.internal_client().clone();
    let mut running = Box::pin(async move {
        run(request).await;
        drop(in_flight);
    });
    if running
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_pending()
    {
        internal_client.spawn(running);
    }
}

async fn run(request: ApiRequest) {
    let message = request.message.view();
    match Endpoint::parse(message.subject) {
        Some(Endpoint::Consumer(stream, ..)) => {
            let router = &request.agent.router;
            router.send_to_consumer(
                stream,
                &request.identity,
                message,
                &mut DeliveryBatch::default(),
            );
        }
        _ => request.answer().await,
    }
}
