//! The wills of MQTT connections that end with their node.

use crate::operator::devices::{Device, PROTOCOLS};
use crate::operator::fleet::{Fleet, until};

#[test]
fn an_old_will_does_not_mark_a_connected_device_as_offline() {
    let mut fleet = Fleet::of(3, &[PROTOCOLS]);
    let mut earlier = Device::online(&fleet, 1, "clean-earlier", "status/shared");
    let _sharing = Device::online(&fleet, 3, "clean-sharing", "status/shared");
    earlier.retain("status/shared", "online");
    let _old = Device::online(&fleet, 3, "clean-old", "status/back");
    let _lost = Device::online(&fleet, 3, "clean-lost", "status/gone");
    fleet.until_whole(1, 3);
    let _new = Device::online(&fleet, 1, "clean-new", "status/back");
    fleet.kill(&[3]);

    // A client id is free again once the will of its last connection is dealt with.
    until("node 3 is fenced", || {
        fleet.problem(1, "node_down").is_some()
    });
    let _again =
        ["clean-old", "clean-lost", "clean-sharing"].map(|id| Device::connect(&fleet, 2, id));

    let status = |name: &str| {
        let mut watcher = Device::connect(&fleet, 1, &format!("clean-{name}")).subscribe(name);
        Device::connect(&fleet, 1, "clean-sender").publish(1, name, "end");
        watcher.take("end")
    };
    assert_eq!(status("status/gone"), "offline end");
    assert_eq!(status("status/back"), "online end");
    assert_eq!(
        status("status/shared"),
        "offline end",
        "an earlier connection is another device"
    );
}
