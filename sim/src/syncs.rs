//! Counts the syncs in a row that each kind of acknowledgement waits for.
//!
//! In this run, nothing fails, and each sync of a journal takes much longer than everything else. All workloads run at once,
//! so a request also meets the commits of others. Afterwards, the links between the nodes are slow instead.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use env::File;
use env::clock::Deadline;
use parking_lot::Mutex;

use crate::history;
use crate::network::Link;
use crate::world::World;

const SYNC_TIME: Duration = Duration::from_millis(200);
const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The journals first have to notice that their disks are slow.
const WARM_UP: Duration = Duration::from_secs(3);
const MEASURED: Duration = Duration::from_secs(20);
/// A commit waits for its turn, and messages take time too.
const SLACK: f64 = 1.4;

/// What each acknowledgement needs. `docs/design/acknowledgements.md` has the reasons.
const NEEDED: &[(&str, u8)] = &[
    ("Kafka produce", 1),
    ("offset commit", 1),
    ("transaction: AddPartitionsToTxn", 1),
    ("transaction: produce", 1),
    ("transaction: first produce", 2),
    ("transaction: EndTxn", 1),
    ("AMQP confirm", 1),
    ("AMQP commit", 4),
    ("MQTT PUBACK", 1),
    ("MQTT PUBREC", 2),
    ("MQTT PUBCOMP", 1),
    ("RocketMQ send", 1),
    ("actor call", 1),
];

static IS_SLOW: AtomicBool = AtomicBool::new(false);
/// The times of each acknowledgement, while they are measured.
static TIMES: Mutex<Option<BTreeMap<&str, Vec<Duration>>>> = Mutex::new(None);

/// Notes how long a request takes that succeeds.
pub(crate) async fn timed<T, E>(
    name: &'static str,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let sent = Deadline::after(Duration::ZERO);
    let answer = request.await?;
    if let Some(times) = &mut *TIMES.lock() {
        times.entry(name).or_default().push(sent.elapsed());
    }
    Ok(answer)
}

/// Slows a running cluster, and judges the median of each acknowledgement.
pub(crate) fn count(world: &mut World) -> Result<()> {
    IS_SLOW.store(true, Ordering::Relaxed);
    judge(world, "syncs", SYNC_TIME, NEEDED)?;
    IS_SLOW.store(false, Ordering::Relaxed);

    let nodes = 1..=world.plan.size;
    for link in nodes.clone().flat_map(|from| nodes.clone().map(move |to| Link { from, to })) {
        world.network.change(link, |quality| quality.latency = Some(ROUND_TRIP / 2));
    }
    judge(world, "round trips", ROUND_TRIP, &[("Kafka produce", 1), ("offset commit", 1)])
}

fn judge(world: &mut World, unit: &str, each: Duration, needs: &[(&str, u8)]) -> Result<()> {
    for time in [WARM_UP, MEASURED] {
        *TIMES.lock() = Some(BTreeMap::new());
        world.run_for(time)?;
    }
    let mut all = TIMES.lock().take().unwrap_or_default();

    let mut wrong = Vec::new();
    for &(name, needed) in needs {
        let times =
            all.get_mut(name).with_context(|| format!("no client has waited for {name}"))?;
        times.sort();
        let count = times[times.len() / 2].div_duration_f64(each);

        let line = format!("{name} takes {count:.2} {unit}, and needs {needed}");
        history::print(&line);
        // Too few would mean that it does not wait for its replicas.
        if !(1.0..=SLACK).contains(&(count / f64::from(needed))) {
            wrong.push(line);
        }
    }
    ensure!(wrong.is_empty(), wrong.join("; "));
    Ok(())
}

/// A file of a journal. Other threads run during its sync, which would block the simulator if they needed a lock of
/// the syncing thread. A truncation holds such a lock, so runs with faults have no slow syncs.
#[derive(Debug)]
pub(crate) struct JournalFile(pub Arc<dyn File>);

impl File for JournalFile {
    fn sync_data(&self) -> io::Result<()> {
        if IS_SLOW.load(Ordering::Relaxed) {
            env::thread::rest(SYNC_TIME);
        }
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.0.read_at(bytes, position)
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.0.write_all_at(parts, position)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.0.allocate(position, len)
    }

    fn modified_ms(&self) -> io::Result<i64> {
        self.0.modified_ms()
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.0.set_modified_ms(ms)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
