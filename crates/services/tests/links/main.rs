//! One suite over every link: in memory, TCP, a Unix socket, and an embedded broker.
//!
//! The scenarios of a link run at the same time, so each has subjects of its own. They wait for
//! events, and none asserts how long something takes. `hub` and `servers` test what only some links
//! have.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod actors;
mod durable;
mod hub;
mod messages;
mod pushes;
mod requests;
mod servers;
mod support;

use std::pin::Pin;

use env::clock::timeout;
use walser_services::Bus;

use crate::support::{PATIENCE, SocketPath};

type Scenario = fn(Bus) -> Pin<Box<dyn Future<Output = ()> + Send>>;

macro_rules! scenarios {
    ($($scenario:path,)*) => { &[$((stringify!($scenario), |bus| Box::pin($scenario(bus))),)*] };
}

const SUITE: &[(&str, Scenario)] = scenarios![
    messages::all_subscribers_get_a_message_in_order,
    messages::one_member_of_a_group_gets_a_message,
    messages::a_subscription_goes_on_after_a_wrong_payload,
    messages::invalid_messages_are_not_sent,
    requests::errors_are_typed,
    requests::a_late_reply_is_dropped,
    requests::a_worker_calls_back_three_times,
    requests::a_service_that_stops_answers_its_calls,
    requests::services_describe_themselves,
    actors::calls_of_one_key_keep_their_order,
    actors::different_keys_run_at_once,
    actors::a_serial_service_never_overlaps,
    actors::a_session_ends_with_its_connection,
    actors::an_idle_actor_is_deactivated,
    actors::a_timer_ends_with_the_activation,
    actors::a_cycle_is_refused,
    actors::an_actor_moves_when_its_worker_is_lost,
    actors::a_panic_ends_the_activation,
    actors::declarations_are_checked,
    durable::the_state_outlives_the_worker,
    durable::a_failure_changes_nothing,
    durable::a_repeated_id_runs_once,
    durable::a_call_that_hangs_is_repeated_in_a_new_epoch,
    durable::a_reminder_comes_until_it_succeeds,
    pushes::subscribers_share_one_computation,
    pushes::errors_are_pushed_and_empty_results_muted,
    pushes::events_reach_all_subscribers_in_order,
];

/// These run after the others, which would have to wait behind their tasks.
const HEAVY: &[(&str, Scenario)] = scenarios![requests::ten_thousand_calls_run_at_once,];

async fn run_suite(bus: Bus) {
    let bus = bus.with_timeout(PATIENCE);
    run_together(&bus, SUITE).await;
    run_together(&bus, HEAVY).await;
}

/// Runs each scenario with a connection of its own to the server of `bus`.
async fn run_together(bus: &Bus, scenarios: &[(&str, Scenario)]) {
    let mut running = Vec::new();
    for (name, scenario) in scenarios {
        let own = bus.connect_again().await.unwrap();
        running.push((name, tokio::spawn(timeout(2 * PATIENCE, scenario(own)))));
    }

    let mut failures = Vec::new();
    for (name, task) in running {
        match task.await {
            Ok(Some(())) => {}
            Ok(None) => failures.push(format!("{name} does not end")),
            Err(panic) => failures.push(format!("{name}: {panic}")),
        }
    }
    assert!(
        failures.is_empty(),
        "these scenarios have failed:\n{}",
        failures.join("\n")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn suite_in_memory() {
    run_suite(Bus::in_process().await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn suite_over_tcp() {
    let hub = Bus::listen("127.0.0.1:0").await.unwrap();
    run_suite(Bus::connect(hub.address().unwrap()).await.unwrap()).await;
}

#[tokio::test]
async fn suite_over_a_unix_socket() {
    let path = SocketPath::new();
    let _hub = Bus::listen(&path.address()).await.unwrap();
    run_suite(Bus::connect(&path.address()).await.unwrap()).await;
}

#[test]
fn suite_through_an_embedded_broker() {
    let broker = walser::Options::temporary()
        .set("nats.listeners", "127.0.0.1:0")
        .start()
        .unwrap();
    let address = broker
        .nats()
        .expect("the broker does not listen for NATS")
        .to_string();
    let suite = async { run_suite(Bus::connect(&address).await.unwrap()).await };
    tokio::runtime::Runtime::new().unwrap().block_on(suite);
    broker.stop().unwrap();
}
