//! Counts the requests, errors and connections of this process.
//!
//! Threads count Kafka requests in separate shards, so that they rarely share a cache line. All labels are static
//! text, so clients cannot grow the tables.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use env::timings::{Stopwatch, Timings, Totals};
use parking_lot::Mutex;
use wire::{ApiKey, ErrorCode};

const SHARDS: usize = 8;

/// More than the largest API key.
const APIS: usize = 128;

static TIMINGS: [[Timings; APIS]; SHARDS] = [const { [const { Timings::new() }; APIS] }; SHARDS];
static THREADS: AtomicUsize = AtomicUsize::new(0);
pub(crate) static ERRORS: Mutex<BTreeMap<(ApiKey, &str), u64>> = Mutex::new(BTreeMap::new());
pub(crate) static HTTP: Mutex<BTreeMap<u16, u64>> = Mutex::new(BTreeMap::new());

/// The number of open Kafka connections.
pub static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: &'static [Timings; APIS] = &TIMINGS[THREADS.fetch_add(1, Relaxed) % SHARDS];
}

/// Counts a Kafka request. If it is timed, the caller keeps the stopwatch until the answer is ready.
#[inline]
#[must_use]
pub fn begin(api: ApiKey) -> Option<Stopwatch<'static>> {
    SHARD.with(|shard| *shard).get(index(api))?.begin()
}

/// Counts an answer that has an error.
#[cold]
pub fn count_error(api: ApiKey, code: i16) {
    *ERRORS.lock().entry((api, ErrorCode::from_wire(code).name())).or_default() += 1;
}

/// Counts an HTTP response.
pub fn count_http(status: u16) {
    *HTTP.lock().entry(status).or_default() += 1;
}

/// The figures of each API that was used.
pub(crate) fn totals() -> impl Iterator<Item = (ApiKey, Totals)> {
    let of =
        |&api: &ApiKey| (api, Totals::of(TIMINGS.iter().filter_map(|shard| shard.get(index(api)))));
    ApiKey::ALL.iter().map(of).filter(|(_, totals)| totals.count > 0)
}

#[inline]
fn index(api: ApiKey) -> usize {
    api.number().cast_unsigned().into()
}
