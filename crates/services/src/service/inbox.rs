//! The subscriptions of one worker. It answers `$SRV`, and drains when its
//! [`Service`](super::Service) is dropped.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::info::ServiceInfo;
use crate::bus::Bus;
use crate::client::feed::Feed;
use crate::client::sink::Event;
use crate::error::Error;

pub(crate) struct WorkerInbox {
    feed: Feed,
    pub service_info: Arc<ServiceInfo>,
    /// `None` once the service stops.
    stop: Option<oneshot::Receiver<()>>,
    is_drained: bool,
}

impl WorkerInbox {
    /// Subscribes a service's worker to the calls on `filter`, in the bus's queue group. If
    /// permitted, also subscribes to the NATS service discovery subjects, and to `notice_subject`,
    /// on which the broker reports the deactivation of actors.
    ///
    /// Dropping the returned sender stops the worker.
    pub(crate) async fn open(
        bus: &Bus,
        filter: &str,
        notice_subject: Option<&str>,
    ) -> Result<(WorkerInbox, oneshot::Sender<()>), Error> {
        let mut feed = Feed::open(bus, filter, Some(bus.group())).await?;
        let service_info = Arc::new(ServiceInfo::new(bus, filter));
        for filter in notice_subject
            .map(str::to_owned)
            .into_iter()
            .chain(service_info.discovery_filters())
        {
            feed.add_if_allowed(&filter).await?;
        }
        let (sender, stop) = oneshot::channel();
        Ok((
            WorkerInbox {
                feed,
                service_info,
                stop: Some(stop),
                is_drained: false,
            },
            sender,
        ))
    }

    /// Returns the worker's next call, notice or loss of the connection, and replies to NATS
    /// service discovery (`$SRV`) meanwhile. Once the service stops, it unsubscribes, and returns
    /// `None` after the calls that were on their way.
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
                Event::Message(request) if request.subject.starts_with("$SRV.") => {
                    self.service_info.reply_to_discovery(&request).await;
                }
                Event::Failed(error) => {
                    tracing::warn!(service = self.service_info.filter, %error, "misses calls");
                }
                event => return Some(event),
            }
        }
    }
}
