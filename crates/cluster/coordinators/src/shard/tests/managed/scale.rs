//! Large groups and the limits. The tests count records, not time.

use super::Driver;
use super::text::heartbeat;
use crate::managed::Heartbeat;
use crate::managed::kind::GroupType;
use crate::shard::tests::script::Words;
use crate::{GroupError, GroupState, limits};
use std::time::Duration;

fn join(line: &str) -> Heartbeat {
    heartbeat(GroupType::Consumer, "g", &Words::of(line))
}

/// Sends a heartbeat for each member, 5,000 in a second. Returns how many got an assignment.
fn round(driver: &mut Driver, members: &mut [Heartbeat]) -> usize {
    let mut told = 0;
    for member in members {
        driver.now += Duration::from_micros(200);
        let reply = driver.beat(member.clone()).unwrap();
        told += usize::from(reply.assignment.is_some());
        member.epoch = reply.epoch;
        member.topics = None;
        member.owned = reply.assignment;
    }
    told
}

#[test]
fn five_thousand_members_write_a_few_records_each() {
    let mut driver = Driver::new();
    driver.set_topic("t", 10_000);
    let mut members = Vec::from_iter((0..5_000).map(|number| join(&format!("id=m{number}"))));
    (0..3).for_each(|_| _ = round(&mut driver, &mut members));
    let group = driver.describe(GroupType::Consumer).unwrap();
    assert_eq!(group.state, GroupState::Stable);
    assert!(
        group
            .members
            .iter()
            .all(|member| member.assigned.len() == 2)
    );
    assert!(driver.log.len() < 7 * 5_000, "{} records", driver.log.len());

    driver.log.clear();
    driver
        .beat(Heartbeat {
            epoch: -1,
            ..members.pop().unwrap()
        })
        .unwrap();
    assert_eq!(
        round(&mut driver, &mut members),
        2,
        "only the heirs of its partitions notice"
    );
    assert!(driver.log.len() < 5_010, "{} records", driver.log.len());
}

#[test]
fn what_does_not_fit_into_a_record_is_refused() {
    let mut driver = Driver::new();
    let topics = Some(
        (0..4_000)
            .map(|number| format!("{number:0200}").into())
            .collect(),
    );
    let refused = driver
        .beat(Heartbeat {
            topics,
            ..join("id=a")
        })
        .unwrap_err();
    assert!(
        refused.message.contains("subscription takes"),
        "{refused:?}"
    );
    assert_eq!((driver.log.len(), driver.shard.group_count()), (0, 0));

    driver.shard.config.records_bytes_max = 1_000;
    driver.set_topic("t", 100);
    let refused = driver.beat(join("id=a")).unwrap_err();
    assert!(refused.message.contains("assignment takes"), "{refused:?}");
    driver.shard.check();
}

#[test]
fn a_group_has_a_limited_number_of_patterns() {
    let mut driver = Driver::new();
    for number in 0..limits::REGEXES_PER_GROUP_MAX {
        driver
            .beat(join(&format!("id=m{number} regex=t{number}")))
            .unwrap();
    }
    assert_eq!(
        driver.beat(join("id=a regex=x")).unwrap_err().error,
        GroupError::GroupMaxSizeReached
    );
    assert!(driver.beat(join("id=a regex=t0")).is_ok());
}
