//! An administrator's request that a frozen node has held back deletes nothing.

use crate::operator::devices::Line;
use crate::operator::fleet::{Fleet, HTTP_PORT, until};

/// Sends a trim to the node that `choose_frozen` picks by the leader's id, while that node is frozen.
fn check_late_trim(choose_frozen: fn(i32) -> i32) {
    let fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create orders --partitions 1");
    fleet.until_whole(1, 3);
    let leader = serde_json::from_value(fleet.partition(1, "orders")["leader"].take()).unwrap();
    let frozen = choose_frozen(leader);
    let healthy = frozen % 3 + 1;
    let trim = |line: &mut Line| {
        let body = r#"{"before":"end"}"#;
        line.send(format!(
            "POST /api/v1/topics/orders/trim HTTP/1.1\r\nhost: localhost\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        ));
    };

    let mut line = Line::open(&fleet, frozen, HTTP_PORT);
    fleet.write(healthy, "orders", 0..3);
    trim(&mut line);
    line.expect("\"new_start\":3");
    fleet.write(healthy, "orders", 3..6);

    fleet.freeze(frozen, |fleet| {
        trim(&mut line);
        until("the frozen node is out of sync", || {
            fleet.status(healthy)["under_replicated_partitions"][0].is_object()
        });
        fleet.write(healthy, "orders", 6..9);
    });
    line.expect("HTTP/1.1 503");
    fleet.until_holds(healthy, "orders", 3..9);
}

#[test]
fn a_follower_that_wakes_trims_no_newer_records() {
    check_late_trim(|leader| leader % 3 + 1);
}

#[test]
fn a_deposed_leader_that_wakes_confirms_no_trim() {
    check_late_trim(|leader| leader);
}
