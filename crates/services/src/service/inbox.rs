//! The subscriptions of one worker. It answers `$SRV`, and drains when its [`Service`](super::Service) is dropped.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::listing::Listing;
use crate::bus::Bus;
use crate::client::feed::Feed;
use crate::client::sink::Event;
use crate::error::Error;

pub(crate) struct Intake {
    feed: Feed,
    pub listing: Arc<Listing>,
    /// `None` once the service stops.
    stop: Option<oneshot::Receiver<()>>,
    is_drained: bool,
}

impl Intake {
    /// Joins the queue group. Dropping the sender leaves it.
    pub(crate) async fn open(
        bus: &Bus,
        filter: &str,
        notices: Option<&str>,
    ) -> Result<(Intake, oneshot::Sender<()>), Error> {
        let mut feed = Feed::open(bus, filter, Some(bus.group())).await?;
        let listing = Arc::new(Listing::new(bus, filter));
        for filter in notices.map(str::to_owned).into_iter().chain(listing.filters()) {
            feed.add_if_allowed(&filter).await?;
        }
        let (sender, stop) = oneshot::channel();
        Ok((Intake { feed, listing, stop: Some(stop), is_drained: false }, sender))
    }

    /// The next call, notice or loss of the connection. `None` after the last one.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        loop {
            let event = match &mut self.stop {
                Some(stop) => tokio::select! {
                    event = self.feed.next() => event,
                    _ = stop => {
                        self.stop = None;
                        continue;
                    }
                },
                None if self.is_drained => self.feed.next().await,
                None => {
                    self.feed.drain().await;
                    self.is_drained = true;
                    continue;
                }
            };
            match event? {
                Event::Message(it) if it.subject.starts_with("$SRV.") => {
                    self.listing.answer(&it).await;
                }
                Event::Failed(error) => {
                    tracing::warn!(service = self.listing.filter, %error, "misses calls");
                }
                event => return Some(event),
            }
        }
    }
}
