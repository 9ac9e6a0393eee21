//! The description of a load: [`Workload`]. It contains only plain data, so that a report can store
//! it next to its [`Outcome`] and it can be run again.
//!
//! It does not contain the address, which is passed to [`crate::run`], and does not create topics.
//! The partitions `0..partitions` of the topic must exist. Connections are spread evenly over the
//! nodes that lead them, and each one uses only the partitions of its node.
//!
//! [`Outcome`]: crate::Outcome

use serde::{Deserialize, Serialize};

use crate::BenchError;

/// The description of a load.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Workload {
    /// The kind of load. The other fields give its size.
    pub mode: Mode,
    /// The topic, which the caller has created. For [`Mode::Fetch`] it must already contain
    /// records.
    pub topic: String,
    /// The number of partitions to use, starting with partition 0.
    pub partitions: u32,
    /// The number of connections; see each mode for what they do.
    pub connections: u32,
    /// The batch to send.
    pub batch: BatchShape,
    /// 1 or -1. With 0 there would be no responses to count.
    pub acks: i16,
    /// Seconds before the measurement starts.
    pub warm_up_seconds: f64,
    /// Seconds to measure.
    pub seconds: f64,
    /// The seed for payloads.
    pub seed: u64,
    /// Whether to verify the run after the measured time: compare the high watermarks with the
    /// acknowledged records, and read back a sample of batches to check their checksums. The topic
    /// must have no other writer during the run.
    pub verify: bool,
    /// Whether to read a little at a time and yield the core after each read. For a background load
    /// next to the one that is measured: on separate machines, the two would not compete for a
    /// core.
    #[serde(default)]
    pub gives_way: bool,
    /// Whether the outcome lists every batch that was acknowledged.
    pub lists_answers: bool,
}

/// The batch that is sent repeatedly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchShape {
    /// The number of records.
    pub records: u32,
    /// The size of each record's value in bytes. There are no keys and no headers.
    pub value_bytes: u32,
}

/// The kind of load.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Mode {
    /// Produces over `connections`. On a single node, connection `c` writes to the partitions `c`,
    /// `c + connections`, … in turn, or to `c % partitions` if there are fewer partitions than
    /// connections. In a cluster, the connections to a node share its partitions in the same way.
    Produce {
        /// When requests are sent.
        arrivals: Arrivals,
        /// The number of batches per request, each for a different partition.
        partitions_per_request: u32,
    },
    /// Produces like [`Mode::Produce`] with one partition per request, while `consumers` follow the
    /// tail of all partitions, each with a connection to every leader. The outcome's
    /// `end_to_end_workload` is the time from the intended send to the arrival of the batch at each
    /// consumer. Every partition has only one writer, so there must be at least as many partitions
    /// as connections. Fan-out is measured with several `consumers`.
    EndToEnd {
        /// When requests are sent, over all connections.
        arrivals: Arrivals,
        /// The number of consumers that each read everything.
        consumers: u32,
    },
    /// Reads the topic over `connections`, each with `window` readers. Reader `r` reads partition
    /// `r % partitions` of those that its node leads, from its start to its high watermark, one
    /// request at a time, and then starts again. Every partition that is read must contain records.
    /// Whether the reads are hot or cold depends on how the caller filled the topic.
    Fetch {
        /// Requests in flight per connection.
        window: u32,
        /// The maximum size of the records in a response, in bytes.
        response_bytes: u32,
        /// The maximum number of requests per second over all connections. `None` sends as fast as
        /// responses arrive.
        #[serde(default)]
        rate_max: Option<f64>,
    },
    /// Opens `connections`, sends one ApiVersions request on each, and leaves them idle.
    Idle,
    /// `groups` of `members` each, with one connection per member. All members join and sync. Then
    /// each one commits one offset of one partition and sends one heartbeat every `interval_ms`,
    /// evenly spread. `connections` is ignored. Requests and latency are those of the commits;
    /// heartbeats count as `other_requests`.
    Groups {
        /// The number of groups.
        groups: u32,
        /// The number of members per group.
        members: u32,
        /// The time between two commits of a member.
        interval_ms: u32,
    },
}

/// When requests are sent.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Arrivals {
    /// Each connection keeps `window` requests in flight. Use this for throughput and cost. Its
    /// latencies only reflect the length of the queue.
    Closed {
        /// Requests in flight per connection.
        window: u32,
    },
    /// `rate` requests per second over all connections, evenly spread and independent of the
    /// responses.
    Constant {
        /// Requests per second.
        rate: f64,
    },
}

impl Default for Workload {
    /// One 1 KB record per request, four connections with five requests in flight each, 16
    /// partitions.
    fn default() -> Self {
        Workload {
            mode: Mode::Produce {
                arrivals: Arrivals::Closed { window: 5 },
                partitions_per_request: 1,
            },
            topic: "bench".to_owned(),
            partitions: 16,
            connections: 4,
            batch: BatchShape {
                records: 1,
                value_bytes: 1000,
            },
            acks: 1,
            warm_up_seconds: 1.0,
            seconds: 5.0,
            seed: 1,
            verify: true,
            gives_way: false,
            lists_answers: false,
        }
    }
}

impl Workload {
    /// Checks that the workload is valid, before anything is sent.
    pub fn check(&self) -> Result<(), BenchError> {
        let invalid = |reason: &str| Err(BenchError::Workload(reason.to_owned()));
        if self.partitions == 0 {
            return invalid("it needs at least one partition");
        }
        if self.connections == 0 {
            return invalid("it needs at least one connection");
        }
        if self.batch.records == 0 {
            return invalid("a batch needs at least one record");
        }

        let batch_bytes = u64::from(self.batch.records) * (u64::from(self.batch.value_bytes) + 16);
        if batch_bytes > 100 << 20 {
            return invalid("a batch must not exceed 100 MiB");
        }
        if self.acks == 0 {
            return invalid("with acks=0 there are no responses to count; use 1 or -1");
        }
        if !(self.seconds.is_finite() && self.seconds > 0.0) {
            return invalid("the measured time must be more than 0 seconds");
        }
        if !(self.warm_up_seconds.is_finite() && self.warm_up_seconds >= 0.0) {
            return invalid("the warm-up cannot be negative");
        }

        match self.mode {
            Mode::Produce {
                arrivals,
                partitions_per_request,
            } => {
                if partitions_per_request == 0 || partitions_per_request > self.partitions {
                    return invalid(
                        "partitions per request must be between 1 and the number of partitions",
                    );
                }
                arrivals.check()
            }
            Mode::EndToEnd {
                arrivals,
                consumers,
            } => {
                if consumers == 0 {
                    return invalid("end-to-end mode needs at least one consumer");
                }
                if self.connections > self.partitions {
                    return invalid(
                        "end-to-end mode needs at least as many partitions as connections",
                    );
                }
                arrivals.check()
            }
            Mode::Fetch { window: 0, .. } => invalid("the window must be at least 1"),
            Mode::Fetch {
                response_bytes: 0, ..
            } => invalid("the response size must be at least 1 byte"),
            Mode::Fetch {
                rate_max: Some(rate),
                ..
            } if !(rate.is_finite() && rate > 0.0) => {
                invalid("the rate must be more than 0 requests per second")
            }
            Mode::Groups {
                groups,
                members,
                interval_ms,
            } if groups == 0 || members == 0 || interval_ms == 0 => {
                invalid("groups, members and interval must be at least 1")
            }
            Mode::Fetch { .. } | Mode::Groups { .. } | Mode::Idle => Ok(()),
        }
    }
}

impl Workload {
    /// The requested rate in requests per second, if there is one.
    #[must_use]
    pub fn target_rate(&self) -> Option<f64> {
        match self.mode {
            Mode::Produce { arrivals, .. } | Mode::EndToEnd { arrivals, .. } => arrivals.rate(),
            Mode::Groups {
                groups,
                members,
                interval_ms,
            } => Some(f64::from(groups) * f64::from(members) * 1000.0 / f64::from(interval_ms)),
            Mode::Fetch { .. } | Mode::Idle => None,
        }
    }

    /// The initial size of a connection's receive buffer in bytes.
    pub(crate) fn receive_buffer_bytes(&self) -> usize {
        match self.mode {
            Mode::Fetch { response_bytes, .. } => {
                (response_bytes as usize).clamp(64 << 10, 4 << 20) + (64 << 10)
            }
            Mode::Produce { .. } | Mode::EndToEnd { .. } => 64 << 10,
            Mode::Idle | Mode::Groups { .. } => 1 << 10,
        }
    }
}

impl Arrivals {
    /// The requested rate in requests per second, if there is one.
    #[must_use]
    pub fn rate(self) -> Option<f64> {
        match self {
            Arrivals::Closed { .. } => None,
            Arrivals::Constant { rate } => Some(rate),
        }
    }

    fn check(self) -> Result<(), BenchError> {
        match self {
            Arrivals::Closed { window: 0 } => Err(BenchError::Workload(
                "the window must be at least 1".to_owned(),
            )),
            Arrivals::Closed { .. } => Ok(()),
            Arrivals::Constant { rate } => {
                if rate.is_finite() && rate > 0.0 {
                    Ok(())
                } else {
                    Err(BenchError::Workload(
                        "the rate must be more than 0".to_owned(),
                    ))
                }
            }
        }
    }
}
