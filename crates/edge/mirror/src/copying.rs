//! Copies the records of the partitions that this node leads.
//!
//! A [`Lane`] is either idle here, or in one task: a [`steps`] task prepares or ends it, and a [`fetch`] task asks one node of the source
//! for all its ready lanes. So a lane needs no lock, and a slow node of the source holds up only its own partitions.

mod compare;
mod deletions;
mod fetch;
mod lane;
mod link;
mod steps;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, TopicRef};
use env::JoinSet;
use env::clock::sleep;
use metadata::mirrors::{Mirror, Stage};

use self::lane::{Key, Lane, Need};
use self::link::Link;
use crate::limits::{ASKED_AT_ONCE, RETRY_PAUSE, STEPS_AT_ONCE};
use crate::mirrors::Mirrors;
use crate::source::Source;

/// How often to poll lanes that wait for their followers (`SOON`), and all other lanes (`LATER`).
const SOON: Duration = Duration::from_millis(2);
const LATER: Duration = Duration::from_millis(100);
/// How often to reconnect to a source with failures, which reads its file again.
const RECONNECT: Duration = Duration::from_secs(30);

/// What a finished task returns.
enum TaskResult {
    Connected(Box<Result<Source, String>>),
    Prepared(Box<Lane>),
    Stepped(Vec<Lane>),
    /// The node of the source, its lanes, and the number of bytes that it has sent.
    Fetched(i32, Vec<Lane>, u64),
}

/// The state of the task that copies one mirror on this node.
struct Copier {
    mirrors: Arc<Mirrors>,
    name: String,
    link: Option<Arc<Link>>,
    /// The monotonic time from which a new link may be made.
    connects_at: Duration,
    idle: HashMap<Key, Lane>,
    busy: HashSet<Key>,
    /// The nodes of the source that are being asked.
    asked: HashSet<i32>,
    preparing: usize,
    is_stepping: bool,
    tasks: JoinSet<TaskResult>,
    /// The monotonic time until which the fetches so far have used up the rate.
    throttled_until: Duration,
}

/// Copies the partitions of one mirror that this node leads, until the mirror is deleted.
pub(crate) async fn run(mirrors: Arc<Mirrors>, name: String) {
    let mut applied = mirrors.node().applied.subscribe();
    let tasks = JoinSet::supervised(&mirrors.node().env.supervisor);
    let mut copier = Copier {
        mirrors,
        name,
        link: None,
        connects_at: Default::default(),
        idle: Default::default(),
        busy: Default::default(),
        asked: Default::default(),
        preparing: 0,
        is_stepping: false,
        tasks,
        throttled_until: Default::default(),
    };

    let mut has_changed = true;
    loop {
        let image = copier.mirrors.node().image();
        let Some(mirror) = image.mirror(&copier.name) else { return };
        if std::mem::take(&mut has_changed) {
            copier.follow_leadership(&image);
        }

        let pause = copier.dispatch(&image, mirror);
        tokio::select! {
            Some(done) = copier.tasks.join_next() => {
                for done in std::iter::once(done).chain(Vec::from_iter(std::iter::from_fn(|| copier.tasks.try_join_next()))) {
                    // Only a panic loses a lane, and the process then stops.
                    has_changed |= done.is_ok_and(|done| copier.take_back(done, mirror));
                }
            }
            Ok(()) = applied.changed() => has_changed = true,
            () = sleep(pause), if !copier.idle.is_empty() => {}
        }
    }
}

impl Copier {
    fn now(&self) -> Duration {
        self.mirrors.node().env.clock.monotonic()
    }

    /// Creates a lane (the copy state of one partition) for each read-only partition that this node leads, and drops the other lanes.
    fn follow_leadership(&mut self, image: &Image) {
        let mut known = std::mem::take(&mut self.idle);
        for topic in image.topics_of_mirror(&self.name) {
            let Ok(here) = self.mirrors.remote.replicas.topic(TopicRef::Id(topic.id)) else {
                continue;
            };
            for (led, _) in topic.mirrored().filter(|it| it.1.is_read_only()) {
                let key = (led.topic, led.partition);
                let Ok(partition) = here.partition(led.partition) else { continue };
                if self.busy.contains(&key) {
                    continue;
                }

                let lane = match known.remove(&key) {
                    Some(lane) if lane.is_current() => lane,
                    earlier => Lane::new(self.mirrors.clone(), partition, earlier),
                };
                self.idle.insert(key, lane);
            }
        }
        self.mirrors.progress.lock().retain(|key, _| !known.contains_key(key));
    }

    /// Starts a task for each idle lane that can make progress now: connecting, metadata steps, comparisons and fetches. Returns how long
    /// to wait before the next call.
    fn dispatch(&mut self, image: &Arc<Image>, mirror: &Mirror) -> Duration {
        let now = self.now();
        let mut pause = LATER;
        let mut steps = Vec::new();
        let mut unready = Vec::new();
        let mut fetches = BTreeMap::<i32, Vec<Key>>::new();
        let mut lacks_link = false;
        for (key, lane) in &mut self.idle {
            lane.look_at(image);
            match lane.need(mirror.stage, now) {
                Need::Nothing => {}
                Need::Followers => pause = SOON,
                Need::Fetch(node) if self.asked.contains(&node) => {}
                Need::Fetch(_) if now < self.throttled_until => {
                    pause = pause.min(self.throttled_until - now);
                }
                Need::Fetch(node) => fetches.entry(node).or_default().push(*key),
                Need::Comparison | Need::DeletionCheck if self.link.is_none() => lacks_link = true,
                Need::Step(step) => steps.push((*key, step)),
                need => {
                    lacks_link |= need == Need::Comparison && lane.progress.problem.is_some();
                    unready.push((lane.paused_until, *key, need));
                }
            }
        }

        if matches!(mirror.stage, Stage::Paused | Stage::Opening | Stage::Promoted) {
            self.link = None;
            self.connects_at = self.connects_at.min(now + RETRY_PAUSE);
        } else if lacks_link && now >= self.connects_at {
            let mirrors = self.mirrors.clone();
            let source = mirror.source.clone();
            self.connects_at = now + RECONNECT;
            self.tasks.spawn(async move {
                TaskResult::Connected(Box::new(mirrors.connect(&source).await))
            });
        }

        if !self.is_stepping && !steps.is_empty() {
            let wanted = steps
                .into_iter()
                .take(STEPS_AT_ONCE)
                .filter_map(|(key, step)| Some((self.lend(key)?, step)));
            let wanted = Vec::from_iter(wanted);
            let mirrors = self.mirrors.clone();
            self.is_stepping = true;
            self.tasks
                .spawn(async move { TaskResult::Stepped(steps::take(&mirrors, wanted).await) });
        }

        // Serve the lanes that have waited longest, so that lanes which keep failing slowly do not starve the others.
        unready.sort_unstable_by_key(|it| it.0);
        for (_, key, need) in unready.into_iter().take(ASKED_AT_ONCE.saturating_sub(self.preparing))
        {
            let link = self.link.clone();
            let cluster_id = mirror.cluster_id.clone();
            let rate = mirror.choice.rate;
            let Some(mut lane) = self.lend(key) else { continue };
            self.preparing += 1;
            self.tasks.spawn(async move {
                steps::prepare(&mut lane, need, link.as_deref(), &cluster_id, rate).await;
                TaskResult::Prepared(Box::new(lane))
            });
        }

        for (node, keys) in fetches {
            let lanes = Vec::from_iter(keys.into_iter().filter_map(|it| self.lend(it)));
            let rate = mirror.choice.rate;
            let name = self.name.clone();
            self.asked.insert(node);
            self.tasks.spawn(async move {
                let (lanes, bytes) = fetch::run(&name, node, lanes, rate).await;
                TaskResult::Fetched(node, lanes, bytes)
            });
        }
        pause
    }

    /// Takes an idle lane for a task, and marks it as busy until `take_back`.
    fn lend(&mut self, key: Key) -> Option<Lane> {
        self.busy.insert(key);
        self.idle.remove(&key)
    }

    /// Applies the result of a finished task, and makes its lanes idle again. Returns whether one of them has lost its leader epoch.
    fn take_back(&mut self, done: TaskResult, mirror: &Mirror) -> bool {
        let lanes = match done {
            TaskResult::Connected(connected) => {
                match *connected {
                    Ok(source) => {
                        self.link = Some(Arc::new(Link {
                            fetching: source.cluster.with_own_connections(),
                            source,
                        }));
                    }
                    Err(problem) => {
                        self.connects_at = self.now() + RETRY_PAUSE;
                        self.idle
                            .values_mut()
                            .filter(|it| it.route.is_none())
                            .for_each(|it| it.fail(&problem));
                    }
                }
                Vec::new()
            }
            TaskResult::Stepped(lanes) => {
                self.is_stepping = false;
                lanes
            }
            TaskResult::Prepared(lane) => {
                self.preparing -= 1;
                vec![*lane]
            }
            TaskResult::Fetched(node, lanes, bytes) => {
                self.asked.remove(&node);
                if let Some(rate) = mirror.choice.rate {
                    let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
                    self.throttled_until = self.throttled_until.max(self.now()) + cost;
                }
                lanes
            }
        };

        let has_changed = lanes.iter().any(|it| !it.is_current());
        for lane in lanes {
            lane.publish();
            self.busy.remove(&lane.key());
            self.idle.insert(lane.key(), lane);
        }
        has_changed
    }
}
