//! Drives the stream `S` as its leader does, with a log, a checkpoint store and a clock in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;

use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use crate::{
    ApiError, Audience, Caller, Change, Checkpoint, Creator, Endpoint, GetRequest, Now, Output,
    Publication, Readiness, Refusal, Replay, RequestContext, Resources, Sequence, Stream,
    StreamConfig,
};

/// A second in the API's nanoseconds.
pub const SECOND: i64 = 1_000_000_000;
pub const START_WALL_MS: i64 = 1_700_000_000_000;
pub const NO_SEQUENCES: [Sequence; 0] = [];
pub const NO_OUTPUTS: [&str; 0] = [];
/// A push consumer with a backoff of zero never runs out of work.
const ROUNDS_MAX: usize = 100;

pub fn seeded(cases: u32) -> Config {
    Config {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    }
}

/// Adds the name and the subjects to the settings of `S`.
pub fn parse_config(mut settings: Value) -> Result<StreamConfig, ApiError> {
    set_default(&mut settings, "name", json!("S"));
    set_default(&mut settings, "subjects", json!(["a", "b", "c", "k.>"]));
    StreamConfig::parse("S", settings.to_string().as_bytes())
}

fn set_default(settings: &mut Value, name: &str, value: Value) {
    if settings[name].is_null() {
        settings[name] = value;
    }
}

/// Each subject has a ready subscriber, and the user may do everything, unless a set says otherwise.
#[derive(Default)]
pub struct Clients {
    pub absent: BTreeSet<&'static str>,
    pub lagging: BTreeSet<&'static str>,
    /// Subjects, and names of consumers.
    pub denied: BTreeSet<&'static str>,
    pub principal: &'static str,
    /// The principals that may write no deliver subject any more.
    pub revoked: BTreeSet<&'static str>,
}

/// The leader's node. Nothing is missing unless a field says so.
#[derive(Default)]
pub struct Node {
    /// The messages that only a broken bucket has.
    pub tiered: BTreeSet<Sequence>,
    pub lacks_memory: bool,
    pub is_disk_full: bool,
}

impl Resources for Node {
    fn prefetch(&mut self, _consumer: &Arc<str>, sequence: Sequence) -> bool {
        !self.tiered.contains(&sequence)
    }

    fn lacks_memory(&self) -> bool {
        self.lacks_memory
    }
}

impl Audience for Clients {
    fn of_inbox(&self, inbox: &str) -> Readiness {
        if self.absent.contains(inbox) {
            Readiness::Absent
        } else if self.lagging.contains(inbox) {
            Readiness::Lagging
        } else {
            Readiness::Ready
        }
    }

    fn of_deliver_subject(&self, subject: &str, _group: &str) -> Readiness {
        self.of_inbox(subject)
    }

    fn may_receive(&self, _target: &str, _stream: &str, subject: &str) -> bool {
        !self.denied.contains(subject)
    }

    fn may_send(&self, creator: &Creator, _target: &str) -> bool {
        !self.revoked.contains(&*creator.principal)
    }
}

impl Caller for Clients {
    fn as_creator(&self) -> Creator {
        Creator {
            principal: self.principal.into(),
            ..Creator::default()
        }
    }

    fn may_read(&self, filter: &str) -> bool {
        !self
            .denied
            .iter()
            .any(|subject| subjects::overlap(subject, filter))
    }

    fn may_join(&self, name: &str) -> bool {
        !self.denied.contains(name)
    }

    fn may_deliver_to(&self, subject: &str) -> bool {
        !self.denied.contains(subject)
    }
}

pub struct LogRecord {
    time_ms: i64,
    subject: String,
    pub headers: Vec<u8>,
    payload_len: usize,
}

/// The answer to a publish. A rejection has its `err_code`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Published {
    Stored(Sequence),
    Duplicate(Sequence),
    Rejected(u16),
}

pub struct Leader {
    pub stream: Stream,
    pub clients: Clients,
    pub node: Node,
    pub now: Now,
    /// The payload size of the next messages.
    pub payload_len: usize,
    pub outputs: Vec<Output>,
    pub log: BTreeMap<Sequence, LogRecord>,
    log_start: Sequence,
    log_end: Sequence,
    /// The first sequence that is not committed.
    pub committed_end: Sequence,
    /// Up to this sequence, the log is the one that the stored checkpoints have seen.
    last_unchanged: Sequence,
    pub checkpoints: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Leader {
    pub fn new(settings: Value) -> Leader {
        let now = Now {
            ms: 1_000_000,
            wall_ms: START_WALL_MS,
        };
        let replay = Replay::new(parse_config(settings).unwrap(), Vec::new(), now).unwrap();
        let mut leader = Leader {
            stream: replay.finish(1),
            clients: Clients::default(),
            node: Node::default(),
            now,
            payload_len: 10,
            outputs: Vec::new(),
            log: BTreeMap::new(),
            log_start: 1,
            log_end: 1,
            committed_end: 1,
            last_unchanged: Sequence::MAX,
            checkpoints: BTreeMap::new(),
        };
        leader.checkpoint();
        leader
    }

    /// A stream without limits, with the consumer `C`.
    pub fn with_consumer(settings: Value) -> Leader {
        let mut leader = Leader::new(json!({}));
        leader.put_consumer("C", settings).unwrap();
        leader
    }

    /// Runs rounds only while the stream asks for them, so that a missing wake-up fails a test.
    pub fn serve(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.stream
                .advance(self.log_start..self.committed_end, self.now);
            if self
                .stream
                .next_work_ms(self.now)
                .is_none_or(|due_ms| due_ms > self.now.ms)
            {
                return;
            }
            self.append_delete_markers();
            let outputs = self.stream.serve(&self.clients, &mut self.node, self.now);
            self.outputs.extend(outputs);
        }
    }

    fn append_delete_markers(&mut self) {
        let mut markers = Vec::new();
        self.stream
            .append_delete_markers(self.now, |_, subjects, headers| {
                if !self.node.is_disk_full {
                    markers.extend(
                        subjects
                            .iter()
                            .map(|subject| (subject.clone(), headers.to_vec())),
                    );
                }
                !markers.is_empty()
            });

        for (subject, headers) in markers {
            let sequence = self.write_log(&subject, &headers);
            let publication = Publication {
                subject: &subject,
                headers: &headers,
                payload_len: self.payload_len,
            };
            self.stream.stage(sequence, self.now.wall_ms, &publication);
            self.committed_end = self.log_end;
        }
    }

    pub fn wait(&mut self, ms: i64) {
        self.now.ms += ms;
        self.now.wall_ms += ms;
        self.serve();
    }

    pub fn update(&mut self, settings: Value) -> Result<(), u16> {
        let config = parse_config(settings).map_err(|error| error.err_code)?;
        config
            .check_update(self.stream.config())
            .map_err(|error| error.err_code)?;
        self.stream.reconfigure(config);
        self.serve();
        Ok(())
    }

    /// Publishes a message without committing it. `headers` has one header on each line.
    pub fn stage(&mut self, subject: &str, headers: &str) -> Published {
        let block = match headers {
            "" => String::new(),
            lines => format!("NATS/1.0\r\n{}\r\n\r\n", lines.replace('\n', "\r\n")),
        };
        self.append(subject, block.as_bytes())
    }

    fn append(&mut self, subject: &str, headers: &[u8]) -> Published {
        let publication = Publication {
            subject,
            headers,
            payload_len: self.payload_len,
        };
        match self.stream.check(&publication) {
            Ok(()) => {
                let sequence = self.write_log(subject, headers);
                self.stream.stage(sequence, self.now.wall_ms, &publication);
                Published::Stored(sequence)
            }
            Err(Refusal::Duplicate(sequence)) => Published::Duplicate(sequence),
            Err(Refusal::Rejected(error)) => Published::Rejected(error.err_code),
        }
    }

    /// Appends a record that the stream does not learn of.
    pub fn write_log(&mut self, subject: &str, headers: &[u8]) -> Sequence {
        let sequence = self.log_end;
        let record = LogRecord {
            time_ms: self.now.wall_ms,
            subject: subject.to_owned(),
            headers: headers.to_vec(),
            payload_len: self.payload_len,
        };
        self.log.insert(sequence, record);
        self.log_end += 1;
        sequence
    }

    /// Drops the records after `last` from the log.
    pub fn truncate_log(&mut self, last: Sequence) {
        self.log.retain(|sequence, _| *sequence <= last);
        self.log_end = last + 1;
        self.last_unchanged = last;
    }

    pub fn commit(&mut self) {
        self.committed_end = self.log_end;
        self.serve();
    }

    /// Commits one message on each of `subjects`, which spaces separate.
    #[track_caller]
    pub fn publish(&mut self, subjects: &str) {
        for subject in subjects.split_whitespace() {
            assert!(matches!(self.stage(subject, ""), Published::Stored(_)));
        }
        self.commit();
    }

    /// The sequences of the messages that readers can get.
    pub fn messages(&self) -> Vec<Sequence> {
        let exists =
            |sequence: &Sequence| self.stream.find(&GetRequest::Exact(*sequence)).is_some();
        (1..self.log_end).filter(exists).collect()
    }

    /// Handles a client's message. Returns the answer in JSON or its `err_code`, if there is one.
    pub fn send(
        &mut self,
        subject: &str,
        reply: &str,
        payload: &[u8],
    ) -> Option<Result<Value, u16>> {
        let answer =
            match Endpoint::parse(subject)? {
                Endpoint::Stream(_, operation) => {
                    let context = RequestContext {
                        caller: &self.clients,
                        audience: &self.clients,
                        random_name: "RANDOM",
                        lacks_memory: self.node.lacks_memory,
                        now: self.now,
                    };
                    Some(self.stream.execute(&operation, payload, context))
                }
                Endpoint::Get(_) => Some(GetRequest::parse(payload).map(|request| {
                    json!(self.stream.find(&request).map(|message| message.sequence))
                })),
                Endpoint::Consumer(_, name, operation) => {
                    let message = subjects::Message {
                        subject,
                        reply,
                        headers: &[],
                        payload,
                    };
                    self.stream
                        .consume(name, operation, message, &self.clients, self.now);
                    None
                }
                _ => None,
            };
        self.serve();
        answer.map(|answer| answer.map_err(|error| error.err_code))
    }

    pub fn request(&mut self, path: &str, body: impl Display) -> Result<Value, u16> {
        self.send(&format!("$JS.API.{path}"), "", body.to_string().as_bytes())
            .unwrap()
    }

    pub fn delete(&mut self, sequence: Sequence) -> Result<Value, u16> {
        self.request(
            "STREAM.MSG.DELETE.S",
            json!({"seq": sequence, "no_erase": true}),
        )
    }

    /// The consumer is durable and has explicit acknowledgements, unless `settings` say otherwise.
    pub fn put_consumer(&mut self, name: &str, mut settings: Value) -> Result<Value, u16> {
        set_default(&mut settings, "durable_name", json!(name));
        set_default(&mut settings, "ack_policy", json!("explicit"));
        let body = json!({"stream_name": "S", "config": settings});
        self.request(&format!("CONSUMER.CREATE.S.{name}"), body)
    }

    #[track_caller]
    pub fn consumer_info(&mut self, name: &str) -> Value {
        self.request(&format!("CONSUMER.INFO.S.{name}"), "")
            .unwrap()
    }

    /// Sends a pull request to `C`.
    pub fn pull(&mut self, inbox: &str, body: impl Display) {
        self.send(
            "$JS.API.CONSUMER.MSG.NEXT.S.C",
            inbox,
            body.to_string().as_bytes(),
        );
    }

    /// Pulls without waiting. Returns all deliveries so far, and drops the other outputs.
    pub fn fetch(&mut self, name: &str, batch: usize) -> Vec<Sequence> {
        let body = json!({"batch": batch, "no_wait": true}).to_string();
        self.send(
            &format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}"),
            "fetch",
            body.as_bytes(),
        );
        let sequences = self.outputs.drain(..).filter_map(|output| match output {
            Output::Message { sequence, .. } => Some(sequence),
            _ => None,
        });
        sequences.collect()
    }

    pub fn acknowledge(&mut self, name: &str, sequence: Sequence, payload: &str) {
        self.send(
            &format!("$JS.ACK.S.{name}.1.{sequence}.1.0.0"),
            "",
            payload.as_bytes(),
        );
    }

    /// Takes the outputs that clients see, each as a line that begins with its subject.
    pub fn take_sent(&mut self) -> Vec<String> {
        let lines = self.outputs.drain(..).filter_map(|output| match output {
            Output::Message {
                target, sequence, ..
            } => Some(format!("{target} #{sequence}")),
            Output::Status {
                target,
                reply,
                headers,
            } => {
                let block = String::from_utf8(headers).unwrap();
                let status = block
                    .trim_start_matches("NATS/1.0 ")
                    .trim_end()
                    .replace("\r\n", ", ");
                Some(format!("{target} {status} {reply}").trim_end().to_owned())
            }
            Output::Advisory(subject, _) | Output::Reply(subject, _) => Some(subject),
            Output::Watch(..) | Output::Unwatch(..) => None,
        });
        lines.collect()
    }

    /// Takes and stores a checkpoint. Returns its confirmations.
    pub fn checkpoint(&mut self) -> Vec<String> {
        let checkpoint = self.stream.checkpoint(0, self.now);
        self.store(checkpoint)
    }

    /// Stores a checkpoint, and frees all of the log that it allows. Returns its confirmations.
    pub fn store(&mut self, checkpoint: Checkpoint) -> Vec<String> {
        for change in checkpoint.changes {
            match change {
                Change::Put(key, value) => _ = self.checkpoints.insert(key, value),
                Change::Delete(prefix) => {
                    self.checkpoints.retain(|key, _| !key.starts_with(&prefix));
                }
            }
        }
        self.stream.on_stored(checkpoint.revision);
        self.last_unchanged = Sequence::MAX;

        self.log_start = self.log_start.max(checkpoint.first_needed);
        self.log = self.log.split_off(&self.log_start);
        if let Some((runs, end)) = checkpoint.needed {
            self.log.retain(|sequence, _| {
                *sequence >= end || runs.iter().any(|run| run.contains(sequence))
            });
        }
        checkpoint.confirmations
    }

    /// Replaces the stream with a replay, at a node with another monotonic clock.
    pub fn fail_over(&mut self) {
        self.now.ms += 777_000;
        let entries = Vec::from_iter(self.checkpoints.clone());
        let mut replay = Replay::new(self.stream.config().clone(), entries, self.now).unwrap();
        replay.truncate(self.last_unchanged);
        let first_read = loop {
            if let ControlFlow::Break(sequence) = replay.add_next_summary() {
                break sequence;
            }
        };
        for (sequence, record) in self.log.range(first_read..) {
            assert!(
                !self.node.tiered.contains(sequence),
                "the replay needs the bucket for {sequence}"
            );
            let publication = Publication {
                subject: &record.subject,
                headers: &record.headers,
                payload_len: record.payload_len,
            };
            replay.add(*sequence, record.time_ms, &publication);
        }

        self.stream = replay.finish(self.log_start);
        self.outputs.clear();
        self.commit();
    }
}
