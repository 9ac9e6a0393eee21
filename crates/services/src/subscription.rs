//! Typed subscriptions: to plain messages, to timed pushes, and to stored events.

use std::marker::PhantomData;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use subjects::{OwnedMessage, headers};

use crate::bus::Bus;
use crate::client::feed::Feed;
use crate::client::sink::Event;
use crate::error::Error;
use crate::json;

/// The messages of a filter. Dropping it unsubscribes.
#[derive(Debug)]
pub struct Subscription<T> {
    feed: Feed,
    values: PhantomData<fn() -> T>,
}

/// What a [`Subscription`] receives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message<T> {
    /// Its subject.
    pub subject: String,
    /// Its payload.
    pub value: T,
    /// Where it is stored, if it is a stored event.
    pub place: Option<Place>,
}

/// Where an event is in its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Place {
    /// The partition. A hub has only partition 0.
    pub partition: i32,
    /// The offset in that partition.
    pub offset: i64,
}

impl Bus {
    /// Receives all messages of a filter that are sent after this has returned.
    pub async fn subscribe<T>(&self, filter: &str) -> Result<Subscription<T>, Error> {
        Ok(Subscription {
            feed: Feed::open(self, filter, None).await?,
            values: PhantomData,
        })
    }

    /// Shares the messages of a filter with the other members of a queue group. Each goes to one
    /// member.
    pub async fn subscribe_in_group<T>(
        &self,
        filter: &str,
        group: &str,
    ) -> Result<Subscription<T>, Error> {
        Ok(Subscription {
            feed: Feed::open(self, filter, Some(group)).await?,
            values: PhantomData,
        })
    }
}

impl<T: DeserializeOwned> Subscription<T> {
    /// Waits for the next message. Nothing is lost if the future is dropped.
    ///
    /// The subscription goes on after an error: a payload of another type, a timed push that has
    /// failed, or a gap ([`Error::Lagged`]). Only [`Error::Denied`] and [`Error::Closed`] end it.
    pub async fn next(&mut self) -> Result<Message<T>, Error> {
        loop {
            match self.feed.next().await.ok_or(Error::Closed)? {
                Event::Message(message) => return Message::read(message),
                Event::Failed(error) => return Err(error),
                Event::Disconnected => {}
            }
        }
    }
}

impl<T: DeserializeOwned> Message<T> {
    fn read(
        OwnedMessage {
            subject,
            headers: block,
            payload,
            ..
        }: OwnedMessage,
    ) -> Result<Message<T>, Error> {
        Error::check_headers(&block)?;
        Ok(Message {
            subject,
            value: json::decode(&payload)?,
            place: Place::read(&block),
        })
    }
}

impl Place {
    fn read(block: &[u8]) -> Option<Place> {
        Some(Place {
            partition: headers::get(block, headers::PARTITION)?.parse().ok()?,
            offset: headers::get(block, headers::OFFSET)?.parse().ok()?,
        })
    }
}
