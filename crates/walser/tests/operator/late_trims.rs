//! An administrator's request that a frozen node has held back deletes nothing.

use crate::operator::devices::Line;
use crate::operator::fleet::{Fleet, HTTP_PORT, until};

#[test]
fn a_node_that_wakes_trims_no_newer_records() {
    let fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create orders --partitions 1");
    fleet.until_whole(1, 3);
    let leader: i32 =
        serde_json::from_value(fleet.partition(1, "orders")["leader"].take()).unwrap();
    let frozen = leader % 3 + 1;
    let trim = |line: &mut Line| {
        let body = r#"{"before":"end"}"#;
        line.send(format!(
            "POST /api/v1/topics/orders/trim HTTP/1.1\r\nhost: localhost\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        ));
    };

    let mut line = Line::open(&fleet, frozen, HTTP_PORT);
    fleet.write(leader, "orders", 0..3);
    trim(&mut line);
    line.expect("\"new_start\":3");

    fleet.freeze(frozen, |fleet| {
        trim(&mut line);
        until("the frozen node is out of sync", || {
            fleet.status(leader)["under_replicated_partitions"][0].is_object()
        });
        fleet.write(leader, "orders", 3..6);
    });
    line.expect("HTTP/1.1 503");
    fleet.until_holds(leader, "orders", 3..6);
}
