//! Counts the requests, errors and connections of this process.
//!
//! Threads count Kafka requests in separate shards, so that they rarely share a cache line. All
//! labels are static text, so clients cannot grow the tables.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use env::timings::{Stopwatch, TimingTotals, Timings};
use parking_lot::Mutex;
use wire::{ApiKey, ErrorCode};

const SHARD_COUNT: usize = 8;

/// More than the largest API key.
const API_SLOTS: usize = 128;

static TIMINGS: [[Timings; API_SLOTS]; SHARD_COUNT] =
    [const { [const { Timings::new() }; API_SLOTS] }; SHARD_COUNT];
static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);
pub(crate) static KAFKA_ERROR_COUNTS: Mutex<BTreeMap<(ApiKey, &str), u64>> =
    Mutex::new(BTreeMap::new());
pub(crate) static HTTP_STATUS_COUNTS: Mutex<BTreeMap<u16, u64>> = Mutex::new(BTreeMap::new());

/// The number of open Kafka connections.
pub static KAFKA_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: &'static [Timings; API_SLOTS] = &TIMINGS[NEXT_SHARD.fetch_add(1, Relaxed) % SHARD_COUNT];
}

/// Counts a Kafka request. If it is timed, the caller keeps the stopwatch until the response is
/// ready.
#[inline]
#[must_use]
pub fn count_request(api: ApiKey) -> Option<Stopwatch<'static>> {
    SHARD.with(|shard| *shard).get(api_slot(api))?.begin()
}

/// Counts a Kafka response that has an error.
#[cold]
pub fn count_error(api: ApiKey, code: i16) {
    *KAFKA_ERROR_COUNTS
        .lock()
        .entry((api, ErrorCode::from_wire(code).name()))
        .or_default() += 1;
}

/// Counts an HTTP response.
pub fn count_http_response(status: u16) {
    *HTTP_STATUS_COUNTS.lock().entry(status).or_default() += 1;
}

/// The request count and durations of each Kafka API that was used.
pub(crate) fn totals_by_api() -> impl Iterator<Item = (ApiKey, TimingTotals)> {
    let totals_of = |&api: &ApiKey| {
        (
            api,
            TimingTotals::sum(TIMINGS.iter().filter_map(|shard| shard.get(api_slot(api)))),
        )
    };
    ApiKey::ALL
        .iter()
        .map(totals_of)
        .filter(|(_, totals)| totals.count > 0)
}

#[inline]
fn api_slot(api: ApiKey) -> usize {
    api.number().cast_unsigned().into()
}
