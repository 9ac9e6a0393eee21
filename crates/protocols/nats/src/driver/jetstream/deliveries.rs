//! Runs the rounds of a stream's consumers: reads their messages from the log, and routes them.

use std::sync::Arc;
use std::time::Duration;

use broker::entries::{Entry, RecordWindow};
use broker::read::wait_for_records;
use env::clock::{sleep, timeout};
use futures_util::future::OptionFuture;
use gateway::Result;
use gateway::limits::RETRY_BACKOFF;
use records::Offset;
use streams::{Output, Sequence};
use subjects::Message;
use subjects::headers::HeaderBlockBuilder;

use super::hosted::HostedStream;
use super::offsets::offset_of;
use super::prefetch::Prefetcher;
use crate::driver::router::SubjectRouter;
use crate::driver::routing::Audience;
use crate::driver::signal::Address;
use crate::driver::sink::DeliveryBatch;
use crate::limits::CROWDED_PAUSE;
use crate::record::StreamRecord;

/// What a read takes of the log if the following deliveries lie this close.
const READ_BYTES: usize = 256 << 10;
const NEARBY_SEQUENCES: u64 = 64;
/// An idle stream keeps its last read this long, for the next small pull.
const WINDOW_IDLE_MAX: Duration = Duration::from_secs(1);

/// What a round has decided.
struct Round {
    outputs: Vec<Output>,
    /// The time until the next round, unless something happens earlier.
    pause: Option<Duration>,
    /// The offset whose commit the next round waits for.
    uncommitted: Option<Offset>,
}

impl SubjectRouter {
    /// Runs until the stream has ended.
    pub(super) async fn run_deliveries(self: &Arc<Self>, hosted: &Arc<HostedStream>) -> Result<()> {
        let mut window = RecordWindow::default();
        let mut prefetcher = Prefetcher::new(hosted.clone());
        loop {
            // Another node may serve the same consumers by now.
            while self.node().is_cut_off_from_quorum() {
                sleep(RETRY_BACKOFF).await;
            }
            let round = self.next_round(hosted, &mut prefetcher)?;
            prefetcher.start_reads(self.internal_client());
            if !round.outputs.is_empty() {
                Box::pin(self.send_outputs(hosted, round.outputs, &mut window, &prefetcher))
                    .await?;
            }

            if round.pause == Some(Duration::ZERO) {
                tokio::task::yield_now().await;
                continue;
            }
            let has_windows = !window.entries.is_empty()
                || prefetcher.has_windows()
                || !hosted.get_cache.lock().is_empty();
            let window_pause = has_windows.then_some(WINDOW_IDLE_MAX);
            let pause = round.pause.into_iter().chain(window_pause).min();
            let has_work = wait_for_work(hosted, round.uncommitted, pause).await;
            if !has_work && pause == window_pause {
                window = RecordWindow::default();
                prefetcher.drop_windows();
                hosted.get_cache.lock().clear_if_unused();
            }
        }
    }

    fn next_round(&self, hosted: &HostedStream, prefetcher: &mut Prefetcher) -> Result<Round> {
        let rebound = std::mem::take(&mut *hosted.rebound_consumers.lock());
        let prefetched = prefetcher.collect();
        hosted.update(|state, now| {
            for name in rebound.into_iter().chain(prefetched) {
                state.stream.wake(&name);
            }
            hosted.append_delete_markers(state, now);
            let outputs = state.stream.serve(self, prefetcher, now);

            let due_ms = state.stream.next_work_ms(now);
            state.wake_ms = due_ms.unwrap_or(i64::MAX);
            let left_ms = due_ms.map(|due_ms| due_ms.saturating_sub(now.ms).max(0));
            Round {
                outputs,
                pause: left_ms.map(|left_ms| Duration::from_millis(left_ms.unsigned_abs())),
                uncommitted: (state.committed_end < state.watched_end)
                    .then_some(state.committed_end),
            }
        })
    }

    async fn send_outputs(
        self: &Arc<Self>,
        hosted: &Arc<HostedStream>,
        outputs: Vec<Output>,
        window: &mut RecordWindow,
        prefetcher: &Prefetcher,
    ) -> Result<()> {
        let mut batch = DeliveryBatch::default();
        for (index, output) in outputs.iter().enumerate() {
            let Output::Message { sequence, .. } = *output else {
                self.send_output(hosted, output, &mut batch);
                continue;
            };

            let offset = offset_of(sequence);
            let prefetched = prefetcher.window_with(offset);
            if prefetched.is_none() && !window.offsets.contains(&offset) {
                let bytes_max = if is_followed_closely(sequence, &outputs[index + 1..]) {
                    READ_BYTES
                } else {
                    1
                };
                *window = self.read_for_delivery(hosted, offset, bytes_max).await;
            }
            match prefetched
                .unwrap_or(window)
                .first_at_or_after(offset)
                .filter(|entry| entry.offset == offset)
            {
                Some(entry) => self.deliver_entry(hosted, output, entry, &mut batch),
                // A trim or damage has taken it.
                None => hosted.update(|state, _| state.stream.remove(sequence))?,
            }
        }

        let is_congested = batch.is_congested;
        drop(batch);
        if is_congested {
            sleep(CROWDED_PAUSE).await;
        }
        Ok(())
    }

    /// Reads a window that covers an offset, however long that takes.
    async fn read_for_delivery(
        &self,
        hosted: &HostedStream,
        offset: Offset,
        bytes_max: usize,
    ) -> RecordWindow {
        let replicas = &self.internal_client.replicas;
        loop {
            match replicas
                .read_stored_entries(&hosted.partition, offset..Offset(i64::MAX), bytes_max)
                .await
            {
                Ok(window) if window.offsets.contains(&offset) => return window,
                Ok(_) => sleep(RETRY_BACKOFF).await,
                Err(error) => error.wait_before_retry().await,
            }
        }
    }

    fn deliver_entry(
        &self,
        hosted: &HostedStream,
        delivery: &Output,
        entry: &Entry,
        batch: &mut DeliveryBatch,
    ) {
        let Output::Message {
            target,
            subject,
            reply,
            is_headers_only,
            ..
        } = delivery
        else {
            return;
        };
        let StreamRecord {
            mut headers,
            mut payload,
            ..
        } = StreamRecord::new(hosted.name(), &entry.record());
        if *is_headers_only {
            let block = HeaderBlockBuilder::default().with_matching(&headers, |_| true);
            headers = block
                .with("Nats-Msg-Size", payload.len().to_string())
                .finish();
            payload = &[];
        }

        let message = Message {
            subject,
            reply,
            headers: &headers,
            payload,
        };
        let address = Address {
            target,
            topic: hosted.name(),
        };
        let table = self.table.read();
        // A client chooses the target, so it must not be that of a service.
        if table.services.find_covering(target).is_none() {
            self.route_to(&table, address, message, Audience::All(None), batch);
        }
    }

    /// Carries out an output that needs no message of the log.
    fn send_output(
        self: &Arc<Self>,
        hosted: &Arc<HostedStream>,
        output: &Output,
        batch: &mut DeliveryBatch,
    ) {
        let watchers = &self.jetstream.watchers;
        match output {
            Output::Message { .. } => {}
            Output::Status {
                target,
                reply,
                headers,
            } => {
                self.send_broker_reply(
                    Message {
                        subject: target,
                        reply,
                        headers,
                        payload: &[],
                    },
                    batch,
                );
            }
            Output::Reply(subject, body) => {
                self.send_broker_reply(
                    Message {
                        subject,
                        payload: body.as_bytes(),
                        ..Message::default()
                    },
                    batch,
                );
            }
            Output::Advisory(subject, body) => {
                self.publish_advisory(
                    Message {
                        subject,
                        payload: body.as_bytes(),
                        ..Message::default()
                    },
                    batch,
                );
            }
            Output::Watch(subject, consumer) => {
                watchers.watch(subject.clone(), hosted, consumer.clone());
            }
            Output::Unwatch(subject, consumer) => watchers.unwatch(subject, hosted, consumer),
        }
    }

    /// Sends the outputs of a stream that ends.
    pub(super) fn send_last_outputs(
        self: &Arc<Self>,
        hosted: &Arc<HostedStream>,
        outputs: Vec<Output>,
    ) {
        let mut batch = DeliveryBatch::default();
        for output in outputs {
            self.send_output(hosted, &output, &mut batch);
        }
    }
}

/// Whether one large read also serves the next deliveries.
fn is_followed_closely(sequence: Sequence, later: &[Output]) -> bool {
    let nearby = sequence + 1..sequence + NEARBY_SEQUENCES;
    let is_nearby = |output: &Output| matches!(output, Output::Message { sequence, .. } if nearby.contains(sequence));
    later.iter().take(4).any(is_nearby)
}

/// Returns false if only the pause has ended.
async fn wait_for_work(
    hosted: &HostedStream,
    uncommitted: Option<Offset>,
    pause: Option<Duration>,
) -> bool {
    let partitions = uncommitted.map(|offset| [(hosted.partition.clone(), offset)]);
    let commit = OptionFuture::from(
        partitions
            .as_ref()
            .map(|partitions| wait_for_records(partitions)),
    );
    let work = async {
        tokio::select! {
            biased;
            () = hosted.has_work.notified() => {}
            Some(()) = commit => {}
        }
    };
    match pause {
        Some(pause) => timeout(pause.min(Duration::from_hours(24)), work)
            .await
            .is_some(),
        None => {
            work.await;
            true
        }
    }
}
