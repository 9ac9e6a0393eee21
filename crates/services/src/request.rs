//! Requests: plain ones, those with callbacks, and those that are repeated under one id.

use std::pin::pin;

use env::clock::sleep;
use serde::Serialize;
use serde::de::DeserializeOwned;
use subjects::Message;
use subjects::headers::{self, Block};
use subjects::service::Mode;

use crate::bus::Bus;
use crate::chain;
use crate::client::feed::Feed;
use crate::client::random_name;
use crate::client::sink::Event;
use crate::error::{Error, Failure};
use crate::json;
use crate::limits::{PAUSE_MAX, PAUSE_MIN, REPEATS};
use crate::service::reply::{answer, read_call};
use crate::subscription::Place;
use crate::wire::DECLARE;

impl Bus {
    /// Calls a service, and waits for its reply. The call is sent once, and a reply after the timeout is dropped.
    pub async fn request<R: DeserializeOwned>(
        &self,
        subject: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<R, Error> {
        self.exchange(subject, Block::default(), &json::encode(value)?).await
    }

    /// Sends a request and returns its reply. Meanwhile, `callback` answers what the worker asks with
    /// [`Caller::call_back`](crate::Caller::call_back).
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
        let mut questions = Feed::open(self, &inbox, None).await?;
        let block = Block::default().with(headers::CALLBACK, &inbox);
        let mut replied = pin!(self.exchange(subject, block, &payload));
        let answering = async {
            while let Some(event) = questions.next().await {
                let Event::Message(question) = event else { continue };
                let handler = async {
                    let result = callback(read_call(&question.payload)?).await?;
                    Ok((Block::default(), json::encode(&result)?))
                };
                let outcome = chain::within(&question.headers, None, handler).await;
                answer(self, &question.reply, outcome, Block::default()).await;
            }
        };

        tokio::select! {
            reply = &mut replied => reply,
            () = answering => replied.await,
        }
    }

    /// Publishes an event on a subject that is declared with [`Mode::Bound`], and waits until it is stored.
    ///
    /// It is repeated under one id until the timeout, and stored once.
    pub async fn store(
        &self,
        subject: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Place, Error> {
        self.repeat(subject, &random_name(self.env()), &json::encode(value)?).await
    }

    /// Gives the subjects of a pattern a meaning: actors, timed pushes, or stored events.
    ///
    /// A broker asks for the permission `alter` on the cluster, unless it has this very declaration already.
    pub async fn declare(&self, pattern: &str, mode: Mode) -> Result<(), Error> {
        self.request(DECLARE, &(pattern, mode)).await
    }

    /// Repeats a request under one id, until it has an answer or the time is over.
    pub(crate) async fn repeat<R: DeserializeOwned>(
        &self,
        subject: &str,
        id: &str,
        payload: &[u8],
    ) -> Result<R, Error> {
        let clock = &self.env().clock;
        let limit = self.timeout.min(REPEATS);
        let until = clock.monotonic() + limit;
        let left = || until.saturating_sub(clock.monotonic());
        let mut pause = PAUSE_MIN;
        let mut unknown = None;
        loop {
            // A node that dies sends no error, so one attempt must not take all the time.
            let attempt = self.with_timeout(left().min(limit / 3));
            let block = Block::default().with(headers::MESSAGE_ID, id);
            let error = match attempt.exchange(subject, block, payload).await {
                Ok(reply) => return Ok(reply),
                Err(error @ (Error::Service(_) | Error::Json(_))) => return Err(error),
                Err(error) => error,
            };

            // After one attempt that may have run, the caller must not hear that the call did not.
            if error.is_outcome_unknown() {
                unknown = Some(error.clone());
            }
            if !error.is_retriable() || left() <= 2 * pause {
                return Err(unknown.unwrap_or(error));
            }

            sleep(pause).await;
            pause = env::doubled(pause, PAUSE_MAX, 1);
        }
    }

    /// Sends a request with the headers in `block` and the task's call chain, and decodes the reply's JSON or its error.
    async fn exchange<R: DeserializeOwned>(
        &self,
        subject: &str,
        block: Block,
        payload: &[u8],
    ) -> Result<R, Error> {
        let block = block.with_some(headers::CHAIN, chain::towards(subject)?);
        let headers = &block.with(headers::ERRORS, "typed").finish();
        let message = Message { subject, reply: "", headers, payload };
        let reply = self.client().request(message, self.timeout).await?;
        Error::check(&reply.headers)?;
        json::decode(&reply.payload)
    }
}
