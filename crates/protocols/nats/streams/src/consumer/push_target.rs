//! What a push consumer knows of the subject that it sends to.

use std::sync::Arc;

use crate::config::consumer::ConsumerConfig;
use crate::time::Now;

#[derive(Debug)]
pub(super) struct Push {
    /// Empty for a pull consumer.
    pub target: Arc<str>,
    /// Whether its last turn has found a subscriber.
    pub is_bound: bool,
    pub last_sent_ms: i64,
    /// What flow control has sent, and the subscriber has not confirmed.
    pub unconfirmed_bytes: usize,
    /// The number of the open request of flow control, and the bytes that its answer confirms.
    pub flow_request: Option<(u64, usize)>,
}

impl Push {
    pub fn new(config: &ConsumerConfig, now: Now) -> Push {
        Push {
            target: config.deliver_subject.as_str().into(),
            is_bound: false,
            last_sent_ms: now.ms,
            unconfirmed_bytes: 0,
            flow_request: None,
        }
    }
}
