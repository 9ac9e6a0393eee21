//! Reads the messages that only tiered storage has, before their deliveries are decided.
//!
//! So a slow or broken bucket holds back only the consumers that need it, and costs no message a
//! delivery attempt.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use broker::entries::RecordWindow;
use gateway::InternalClient;
use records::Offset;
use streams::{Resources, Sequence};
use tokio::sync::mpsc;

use super::hosted::HostedStream;
use super::offsets::offset_of;

/// The reads of one stream that run at once. It keeps the windows of as many.
const READS_MAX: usize = 8;
const READ_BYTES: usize = 256 << 10;

/// The consumer that has asked for a read, and the window unless the read has failed.
type Outcome = (Arc<str>, Option<RecordWindow>);

/// The reads of one stream.
pub(super) struct Prefetcher {
    hosted: Arc<HostedStream>,
    /// The first offset on the leader's disk, when the round began.
    local_start: Offset,
    /// The oldest first.
    windows: VecDeque<RecordWindow>,
    /// The consumers whose reads are queued or run.
    waiting: BTreeSet<Arc<str>>,
    queued: VecDeque<(Arc<str>, Offset)>,
    sender: mpsc::UnboundedSender<Outcome>,
    outcomes: mpsc::UnboundedReceiver<Outcome>,
}

impl Prefetcher {
    pub fn new(hosted: Arc<HostedStream>) -> Prefetcher {
        let (sender, outcomes) = mpsc::unbounded_channel();
        Prefetcher {
            hosted,
            local_start: Offset::ZERO,
            windows: VecDeque::new(),
            waiting: BTreeSet::new(),
            queued: VecDeque::new(),
            sender,
            outcomes,
        }
    }

    /// Takes the reads that have ended, before a round. Returns their consumers.
    pub fn collect(&mut self) -> Vec<Arc<str>> {
        self.local_start = self.hosted.partition.local_start();
        let mut consumers = Vec::new();
        while let Ok((consumer, window)) = self.outcomes.try_recv() {
            self.windows.extend(window);
            if self.windows.len() > READS_MAX {
                self.windows.pop_front();
            }
            self.waiting.remove(&consumer);
            consumers.push(consumer);
        }
        consumers
    }

    /// Starts the reads that rounds have asked for.
    pub fn start_reads(&mut self, client: &InternalClient) {
        while self.waiting.len() - self.queued.len() < READS_MAX
            && let Some((consumer, offset)) = self.queued.pop_front()
        {
            let replicas = client.replicas.clone();
            let hosted = self.hosted.clone();
            let sender = self.sender.clone();
            client.spawn(async move {
                let offsets = offset..Offset(i64::MAX);
                let read = replicas.read_stored_entries(&hosted.partition, offsets, READ_BYTES);
                let window = read.await;
                if let Err(error) = &window {
                    error.wait_before_retry().await;
                }
                let _ = sender.send((consumer, window.ok()));
                hosted.has_work.notify_one();
            });
        }
    }

    pub fn window_with(&self, offset: Offset) -> Option<&RecordWindow> {
        let mut windows = self.windows.iter();
        windows.find(|window| window.offsets.contains(&offset))
    }

    pub fn has_windows(&self) -> bool {
        !self.windows.is_empty()
    }

    pub fn drop_windows(&mut self) {
        self.windows = VecDeque::new();
    }
}

impl Resources for Prefetcher {
    fn prefetch(&mut self, consumer: &Arc<str>, sequence: Sequence) -> bool {
        let offset = offset_of(sequence);
        let is_readable = offset >= self.local_start || self.window_with(offset).is_some();
        if !is_readable && self.waiting.insert(consumer.clone()) {
            self.queued.push_back((consumer.clone(), offset));
        }
        is_readable
    }

    fn lacks_memory(&self) -> bool {
        self.hosted.consumers_lack_memory()
    }
}
