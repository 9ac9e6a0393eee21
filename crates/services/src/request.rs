//! Requests: plain ones, those with callbacks, and those that are repeated under one id.

use std::pin::pin;

use env::clock::sleep;
use serde::Serialize;
use serde::de::DeserializeOwned;
use subjects::Message;
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::Mode;

use crate::bus::Bus;
use crate::chain;
use crate::client::feed::Feed;
use crate::client::random_name;
use crate::client::sink::Event;
use crate::error::{Error, Failure};
use crate::json;
use crate::limits::{PAUSE_MAX, PAUSE_MIN, REPEATS};
use crate::service::reply::{decode_call, send_reply};
use crate::subscription::Place;
use crate::wire::DECLARE_SUBJECT;

impl Bus {
    /// Calls a service, and waits for its reply. The call is sent once, and a reply after the
    /// timeout is dropped.
    pub async fn request<R: DeserializeOwned>(
        &self,
        subject: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<R, Error> {
        self.request_once(
            subject,
            HeaderBlockBuilder::default(),
            &json::encode(value)?,
        )
        .await
    }

    /// Sends a request and returns its reply. Meanwhile, `callback` handles the requests that the
    /// worker sends back with [`Caller::call_back`](crate::Caller::call_back).
    pub async fn request_with_callback<R, Q, A, F>(
        &self,
        subject: &str,
        value: &(impl Serialize + ?Sized),
        mut callback: impl FnMut(Q) -> F,
    ) -> Result<R, Error>
    where
        R: DeserializeOwned,
        Q: DeserializeOwned,
        A: Serialize,
        F: Future<Output = Result<A, Failure>>,
    {
        let inbox = self.client().new_inbox();
        let payload = json::encode(value)?;
        let mut callback_requests = Feed::open(self, &inbox, None).await?;
        let header_block = HeaderBlockBuilder::default().with(headers::CALLBACK, &inbox);
        let mut pending_reply = pin!(self.request_once(subject, header_block, &payload));
        let serve_callbacks = async {
            while let Some(event) = callback_requests.next().await {
                let Event::Message(request) = event else {
                    continue;
                };
                let handler = async {
                    let result = callback(decode_call(&request.payload)?).await?;
                    Ok((HeaderBlockBuilder::default(), json::encode(&result)?))
                };
                let outcome = chain::with_call_chain(&request.headers, None, handler).await;
                send_reply(self, &request.reply, outcome, HeaderBlockBuilder::default()).await;
            }
        };

        tokio::select! {
            reply = &mut pending_reply => reply,
            () = serve_callbacks => pending_reply.await,
        }
    }

    /// Publishes an event on a subject that is declared with [`Mode::Bound`], and waits until it is
    /// stored.
    ///
    /// It is repeated under one id until the timeout, and stored once.
    pub async fn store(
        &self,
        subject: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Place, Error> {
        self.request_with_retries(subject, &random_name(self.env()), &json::encode(value)?)
            .await
    }

    /// Gives the subjects of a pattern a meaning: actors, timed pushes, or stored events.
    ///
    /// A broker asks for the permission `alter` on the cluster, unless it has this very declaration
    /// already.
    pub async fn declare(&self, pattern: &str, mode: Mode) -> Result<(), Error> {
        self.request(DECLARE_SUBJECT, &(pattern, mode)).await
    }

    /// Sends a request with the message id `id`, by which the broker drops duplicates. Retries with
    /// backoff until it has a reply, or until the bus's timeout. That is capped at `REPEATS`,
    /// because the broker forgets old ids.
    pub(crate) async fn request_with_retries<R: DeserializeOwned>(
        &self,
        subject: &str,
        id: &str,
        payload: &[u8],
    ) -> Result<R, Error> {
        let clock = &self.env().clock;
        let total_timeout = self.timeout.min(REPEATS);
        let deadline = clock.monotonic() + total_timeout;
        let time_left = || deadline.saturating_sub(clock.monotonic());
        let mut pause = PAUSE_MIN;
        let mut unknown_outcome = None;
        loop {
            // A node that dies sends no error, so one attempt must not take all the time.
            let attempt = self.with_timeout(time_left().min(total_timeout / 3));
            let header_block = HeaderBlockBuilder::default().with(headers::MESSAGE_ID, id);
            let error = match attempt.request_once(subject, header_block, payload).await {
                Ok(reply) => return Ok(reply),
                Err(error @ (Error::Service(_) | Error::Json(_))) => return Err(error),
                Err(error) => error,
            };

            // Once an attempt may have run, the final error must say so, even if later attempts
            // surely did not run.
            if error.is_outcome_unknown() {
                unknown_outcome = Some(error.clone());
            }
            // Give up if less than one more pause would be left for the next attempt.
            if !error.is_retriable() || time_left() <= 2 * pause {
                return Err(unknown_outcome.unwrap_or(error));
            }

            sleep(pause).await;
            pause = env::exponential_backoff(pause, PAUSE_MAX, 1);
        }
    }

    /// Sends a NATS request with `header_block` and the task's call chain, which detects actors
    /// that would wait for themselves. Decodes the reply's JSON or its error.
    async fn request_once<R: DeserializeOwned>(
        &self,
        subject: &str,
        header_block: HeaderBlockBuilder,
        payload: &[u8],
    ) -> Result<R, Error> {
        let header_block =
            header_block.with_optional(headers::CHAIN, chain::chain_for_request(subject)?);
        // This header asks the broker for errors with a code, which `check_headers` decodes.
        let headers = &header_block.with(headers::ERRORS, "typed").finish();
        let message = Message {
            subject,
            reply: "",
            headers,
            payload,
        };
        let reply = self.client().request(message, self.timeout).await?;
        Error::check_headers(&reply.headers)?;
        json::decode(&reply.payload)
    }
}
