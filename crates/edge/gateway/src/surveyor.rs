//! Decides when the cluster is surveyed, and keeps the last survey and the history.
//!
//! One task makes all surveys, so their cost does not depend on the number of callers. The larger the cluster, the
//! longer a survey is used. A large cluster is not surveyed at all while nobody looks.

use std::ops::Range;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use broker::{Broker, NodeId, TopicId};
use dead_letters::{Consumed, LEDGER, Tally};
use env::clock::timeout;
use futures_util::future::{BoxFuture, join_all};
use monitor::{GetReport, History, Report, Survey};
use parking_lot::Mutex;
use records::Offset;
use tokio::sync::{Notify, watch};

use crate::peers::Peers;
use crate::remote::Remote;

/// Up to this many replicas and committed offsets, a survey takes about a millisecond.
const SMALL: usize = 2000;

/// How long a survey is used, for each replica and committed offset. About 200 times what they cost.
const AGE_PER_ITEM: Duration = Duration::from_micros(100);
const AGE_MIN: Duration = Duration::from_secs(1);

/// The time between two surveys for the history.
const PERIOD: Duration = Duration::from_secs(10);

/// How long the history of a large cluster goes on after the last request.
const INTEREST: Duration = Duration::from_secs(3600);

/// How often the leaders are compared.
const TICK: Duration = Duration::from_secs(1);

/// The time for another node's report.
const REPORT_WAIT: Duration = Duration::from_secs(5);

/// How long a request waits for a new survey if the old one will do.
const SHORT_WAIT: Duration = Duration::from_millis(100);

/// Lists the topics of the queues that get dead letters, each with the offsets that its consumers have settled, if those are known.
pub(crate) type SettledLetterLookup = Box<
    dyn for<'a> Fn(&'a Survey) -> BoxFuture<'a, Vec<(TopicId, Option<Consumed>)>> + Send + Sync,
>;

/// Caches the statistics of the whole cluster. They name all topics and groups, so a front end has to filter them.
pub struct Surveyor {
    broker: Arc<Broker>,
    peers: Arc<Peers>,
    remote: Arc<Remote>,
    has_started: Once,
    pub(crate) letter_queues: OnceLock<SettledLetterLookup>,
    last: watch::Sender<Arc<Survey>>,
    wanted: Notify,
    times: Mutex<Times>,
    /// The figures of the last hour.
    pub history: Mutex<History>,
}

/// Times on the monotonic clock.
#[derive(Clone, Copy, Default)]
struct Times {
    asked: Option<Duration>,
    /// Surveys from before this time lack a change that callers must see.
    changed: Duration,
}

impl Surveyor {
    pub(crate) fn new(broker: Arc<Broker>, peers: Arc<Peers>, remote: Arc<Remote>) -> Surveyor {
        let has_started = Once::new();
        Surveyor {
            broker,
            peers,
            remote,
            has_started,
            letter_queues: Default::default(),
            last: Default::default(),
            wanted: Default::default(),
            times: Default::default(),
            history: Default::default(),
        }
    }

    /// Begins the history. The first request for a survey does so too.
    pub fn start(self: &Arc<Surveyor>) {
        self.has_started.call_once(|| _ = self.remote.spawn(run(self.clone())));
    }

    /// Makes the next request wait for a survey that includes a change just made. A large cluster does so only if it `is_urgent`.
    pub fn note_change(&self, is_urgent: bool) {
        if is_urgent || self.last.borrow().size <= SMALL {
            self.times.lock().changed = self.broker.env().clock.monotonic();
        }
    }

    /// Returns recent statistics of the cluster. Asks for a new survey, and waits a while for it, if the last one is too old.
    pub async fn survey(self: &Arc<Surveyor>) -> Arc<Survey> {
        self.start();
        let now = self.broker.env().clock.monotonic();
        let changed = {
            let mut times = self.times.lock();
            times.asked = Some(now);
            times.changed
        };

        let last = self.last.borrow().clone();
        let age = now.saturating_sub(last.taken);
        let age_max = age_max(&last);
        let is_usable = last.taken > changed && age < 3 * age_max.max(PERIOD);
        if is_usable && age < age_max {
            return last;
        }

        self.wanted.notify_one();
        let wait = if is_usable { SHORT_WAIT } else { 4 * REPORT_WAIT };
        let mut newer = self.last.subscribe();
        timeout(wait, newer.wait_for(|it| it.taken > last.taken.max(changed))).await;
        self.last.borrow().clone()
    }
}

/// How long a survey counts as fresh. That grows with the size of the cluster.
fn age_max(survey: &Survey) -> Duration {
    AGE_MIN.max(AGE_PER_ITEM * u32::try_from(survey.size).unwrap_or(u32::MAX))
}

/// The surveyor's task. Records changes of the metadata in the history, and makes a new survey when one is requested or due.
async fn run(surveyor: Arc<Surveyor>) {
    let clock = &surveyor.broker.env().clock;
    let mut seen = surveyor.broker.image();
    let mut ledger = None;
    loop {
        let is_wanted = timeout(TICK, surveyor.wanted.notified()).await.is_some();
        let image = surveyor.broker.image();
        let now = clock.monotonic();
        let times = *surveyor.times.lock();
        if image.version() != seen.version() {
            surveyor.history.lock().compare(&seen, &image, clock.wall_ms());
        }

        seen = image;
        let last = surveyor.last.borrow().clone();
        let age = now.saturating_sub(last.taken);
        let is_watched = times.asked.is_some_and(|at| now.saturating_sub(at) < INTEREST);
        let is_small = || {
            last.size.max(seen.topic_count()) <= SMALL
                && seen.topics().map(|it| it.partitions.len()).sum::<usize>() <= SMALL
        };
        let is_due = if is_wanted {
            age >= age_max(&last) || last.taken <= times.changed
        } else {
            age >= age_max(&last).max(PERIOD) && (is_watched || is_small())
        };
        if is_due {
            renew(&surveyor, now, last, &mut ledger).await;
        }
    }
}

/// Makes a survey: joins the reports of all live nodes, counts the open dead letters, and publishes the result.
///
/// `ledger` carries the tally of settled dead letters from one survey to the next, with the id of the topic it was read from.
async fn renew(
    surveyor: &Arc<Surveyor>,
    now: Duration,
    last: Arc<Survey>,
    ledger: &mut Option<(TopicId, Tally)>,
) {
    let image = surveyor.broker.image();
    let live: Vec<_> = image
        .brokers()
        .filter(|it| !it.fenced || it.id == surveyor.broker.node())
        .map(|it| it.id)
        .collect();
    let reports = join_all(live.iter().map(|node| report(surveyor, *node))).await;

    let broker = surveyor.broker.clone();
    let reports = live.into_iter().zip(reports).collect();
    let joining = env::blocking(move || Survey::join(&broker, now, reports, &last));
    let Ok(mut survey) = joining.await else { return };
    Box::pin(survey.count_lags_in_messages(&surveyor.remote.replicas)).await;
    timeout(REPORT_WAIT, Box::pin(read_ledger(surveyor, &survey, ledger))).await;

    let none = Tally::default();
    let tally = ledger.as_ref().map_or(&none, |it| &it.1);
    let queues = match surveyor.letter_queues.get() {
        Some(consumed) => consumed(&survey).await,
        None => Vec::new(),
    };
    let known = queues.into_iter().filter_map(|(id, consumed)| Some((id, consumed?)));
    let consumed = std::collections::HashMap::<_, _>::from_iter(known);
    consumed.keys().for_each(|id| survey.mark_letters(*id));
    survey.count_open_letters(|topic, partition, held| {
        let open = |it: Range<i64>| tally.open(&topic.0.to_string(), partition, it);
        let in_partition = consumed
            .get(&topic)
            .into_iter()
            .flat_map(|queue| &queue.offsets)
            .filter(|it| it.0 == partition);
        let done = in_partition.map(|(_, it)| it.start.max(held.start)..it.end.min(held.end));
        open(held.clone()) - done.filter(|it| !it.is_empty()).map(open).sum::<i64>()
    });

    let surveyor = surveyor.clone();
    let recording = env::blocking(move || {
        surveyor.history.lock().record(&survey);
        surveyor.last.send_replace(Arc::new(survey));
    });
    let _ = recording.await;
}

/// Reads which dead letters were settled since the last survey. After a failure, they count as open for now.
async fn read_ledger(
    surveyor: &Surveyor,
    survey: &Survey,
    ledger: &mut Option<(TopicId, Tally)>,
) -> Option<()> {
    let id = survey.image.topic(LEDGER).map(|it| it.id);
    ledger.take_if(|it| Some(it.0) != id);
    let (id, tally) = ledger.get_or_insert((id?, Tally::default()));
    let held = survey.topic(*id).extent(0).filter(|it| tally.is_behind(Offset(it.end)))?;
    let cluster = surveyor.peers.cluster().await.ok()?;
    tally.catch_up(&cluster, Offset(held.start)..Offset(held.end)).await.ok()
}

/// Gets the statistics of one node. `None` if it does not answer in time.
async fn report(surveyor: &Surveyor, node: NodeId) -> Option<Report> {
    if node == surveyor.broker.node() {
        return Report::of(&surveyor.broker).await;
    }
    let encoded =
        surveyor.broker.member().link().call(node, &GetReport, REPORT_WAIT).await.ok()??;
    env::blocking(move || encoded.decode()).await.ok()?
}
