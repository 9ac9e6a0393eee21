//! Random members in all protocols, with lost replies, crashes, changing topics, and failovers that
//! cut a write short.
//!
//! After each step no two members work on the same unit, and each replay equals the state. When the
//! faults end, the group becomes stable and every unit has a member. `MANAGED_SEEDS=10000` runs
//! more seeds.

use super::text::{from_assignment, heartbeat, owning, parse_units};
use super::{Driver, topic_id, topic_name};
use crate::managed::kind::GroupType;
use crate::managed::{AssignmentUnit, AssignmentUnits, UnitSource};
use crate::shard::tests::script::{Script, Words};
use crate::{GroupError, GroupReply, GroupRequest, GroupState};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

/// Each subscription, and the topics that it selects.
const SUBSCRIPTIONS: [(&str, &[&str]); 4] = [
    ("topics=t", &["t"]),
    ("topics=t,u", &["t", "u"]),
    ("topics=u,v", &["u", "v"]),
    ("topics= regex=[tv] assignor=range", &["t", "v"]),
];

/// Bugs that the checks have to find.
#[derive(Clone, Copy, PartialEq)]
enum Bug {
    ConfirmsBeforeRevoking,
    LogLosesTombstones,
    NeverRevokes,
}

#[derive(Default)]
struct Client {
    /// Empty while it does not run.
    id: String,
    is_classic: bool,
    subscription: usize,
    epoch: i32,
    /// The last assignment that it received.
    told: AssignmentUnits,
    /// It starts work at once, and takes its time to stop.
    working: AssignmentUnits,
    /// What the coordinator has heard of `working`; `None` after a failed request.
    reported: Option<AssignmentUnits>,
}

struct World {
    kind: GroupType,
    bug: Option<Bug>,
    dice: (u64, u64),
    driver: Driver,
    clients: [Client; 5],
}

impl World {
    fn roll(&mut self, sides: usize) -> usize {
        self.dice.1 += 1;
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self.dice) as usize % sides
    }

    /// The words that name a client. The first two are static.
    fn identity(&self, at: usize) -> String {
        let Client { id, is_classic, .. } = &self.clients[at];
        let is_static = at < 2 && self.kind != GroupType::Share && !is_classic;
        if is_static {
            format!("id={id} instance=i{at}")
        } else {
            format!("id={id}")
        }
    }

    fn beat(&mut self, at: usize, is_lost: bool) {
        if self.clients[at].id.is_empty() {
            return;
        }
        if self.clients[at].is_classic {
            return self.classic_beat(at, is_lost);
        }

        let identity = self.identity(at);
        let client = &mut self.clients[at];
        let profile = match self.kind {
            GroupType::Streams => format!("process=p{}", at % 3),
            _ if client.reported.is_some() => String::new(),
            GroupType::Share => SUBSCRIPTIONS[client.subscription].0.to_owned(),
            GroupType::Consumer => format!("{} regex=", SUBSCRIPTIONS[client.subscription].0),
        };

        let line = format!("{identity} epoch={} {profile}", client.epoch);
        let mut request = heartbeat(self.kind, "g", &Words::of(&line));
        let owned = if self.bug == Some(Bug::ConfirmsBeforeRevoking) {
            &client.told
        } else {
            &client.working
        };

        if client.reported.replace(owned.clone()).as_ref() != Some(owned)
            && self.kind != GroupType::Share
        {
            request.owned = Some(owned.clone());
        }

        match self.driver.beat(request) {
            _ if is_lost => client.reported = None,
            Ok(accepted) => {
                client.epoch = accepted.epoch;
                client.told = accepted.assignment.unwrap_or(client.told.clone());
                client.working.extend(client.told.clone());
            }
            Err(refused) => {
                assert_ne!(
                    refused.error,
                    GroupError::InvalidRequest,
                    "{}",
                    refused.message
                );
                (client.epoch, client.told, client.working, client.reported) = Default::default();
            }
        }
    }

    /// A cooperative classic member: it keeps its partitions while it joins.
    fn classic_beat(&mut self, at: usize, is_lost: bool) {
        let client = &mut self.clients[at];
        let driver = &mut self.driver;
        if driver
            .describe(self.kind)
            .is_none_or(|group| group.members.is_empty())
        {
            // Its join would make the group a classic one.
            return *client = Client::default();
        }

        let request = |command, epoch: i32| {
            let line = format!("id={} generation={epoch} session=45s", client.id);
            Script::default().request(command, "g", &Words::of(&line))
        };
        match driver.ask(request("heartbeat", client.epoch)) {
            GroupReply::Heartbeat(Ok(())) if client.reported.is_some() => return,
            GroupReply::Heartbeat(Ok(()) | Err(GroupError::RebalanceInProgress)) => {}
            _ => (client.told, client.working) = Default::default(),
        }

        // A deleted partition returns under the same topic id here, which it never does in a real
        // cluster.
        let size =
            |unit: &AssignmentUnit| driver.cluster.sizes.get(&topic_name(unit.source.topic()?));
        for units in [&mut client.told, &mut client.working] {
            units.retain(|unit| size(unit) > Some(&unit.partition));
        }

        let GroupRequest::Join(mut join) = request("join", 0) else {
            unreachable!()
        };
        join.protocols[0].metadata = owning(SUBSCRIPTIONS[client.subscription].1, &client.working);
        client.reported = None;
        if let GroupReply::Join(Ok(joined)) = driver.ask(GroupRequest::Join(join))
            && !is_lost
            && let GroupReply::Sync(Ok(synced)) = driver.ask(request("sync", joined.generation))
        {
            client.epoch = joined.generation;
            client.told = from_assignment(&synced.assignment).unwrap();
            client.working.extend(client.told.clone());
            client.reported = Some(AssignmentUnits::new());
        }
    }

    fn revoke(&mut self, at: usize) {
        if self.bug != Some(Bug::NeverRevokes) {
            self.clients[at].working = self.clients[at].told.clone();
        }
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let at = self.roll(5);
        let written = self.driver.log.len();
        let subscription = self.roll(if self.kind == GroupType::Consumer {
            4
        } else {
            3
        });
        match self.roll(30) {
            _ if self.clients[at].id.is_empty() => {
                let is_classic = self.kind == GroupType::Consumer && self.roll(3) == 0;
                let id = format!("m{}", self.dice.1);
                self.clients[at] = Client {
                    id,
                    is_classic,
                    subscription,
                    ..Client::default()
                };
            }
            0 => self.clients[at] = Client::default(),
            1 | 2 => {
                let line = format!("{} epoch=-{}", self.identity(at), 1 + usize::from(at < 2));
                let _ = self
                    .driver
                    .beat(heartbeat(self.kind, "g", &Words::of(&line)));
                self.clients[at] = Client::default();
            }
            3 => {
                self.clients[at].subscription = subscription;
                self.clients[at].reported = None;
            }
            4 => {
                let size = [0, 1, 4, 4, 7][self.roll(5)];
                self.driver.set_topic(["t", "u", "v"][at % 3], size);
            }
            5 => self.replay()?,
            6 => {
                self.beat(at, true);
                let kept = self.roll(self.driver.log.len() - written + 1);
                self.driver.log.truncate(written + kept);
                self.driver.restart();
            }
            7 | 8 => self.beat(at, true),
            9..=12 => self.driver.wait(Duration::from_secs([1, 1, 2, 5, 20][at])),
            13..=16 => self.revoke(at),
            _ => self.beat(at, false),
        }
        self.check_owners()
    }

    fn replay(&mut self) -> Result<(), &'static str> {
        let state = |driver: &Driver| {
            Some((
                driver.describe(self.kind),
                driver.shard.groups.get("g")?.managed.as_ref()?.to_records(),
            ))
        };

        let before = state(&self.driver);
        let log = &mut self.driver.log;
        log.retain(|record| record.value.is_some() || self.bug != Some(Bug::LogLosesTombstones));

        // Compacts the older half.
        let newer = log.split_off(log.len() / 2);
        let mut seen = BTreeSet::new();
        log.reverse();
        log.retain(|record| seen.insert(record.key.clone()));
        log.reverse();
        log.extend(newer);
        self.driver.restart();
        if state(&self.driver) == before {
            Ok(())
        } else {
            Err("the replay differs")
        }
    }

    fn check_owners(&self) -> Result<(), &'static str> {
        self.driver.shard.check();
        let Some(group) = self
            .driver
            .describe(self.kind)
            .filter(|_| self.kind != GroupType::Share)
        else {
            return Ok(());
        };

        let mut active = BTreeSet::new();
        let mut local = BTreeSet::new();
        for (at, client) in self.clients.iter().enumerate() {
            // A member that was removed does not know it yet, but cannot commit any more.
            let is_member = group.members.iter().any(|member| *member.id == client.id);
            for unit in client.working.iter().filter(|_| is_member) {
                if !matches!(unit.source, UnitSource::Standby(_)) && !active.insert(unit) {
                    return Err("a unit has two owners");
                }
                if self.kind == GroupType::Streams && !local.insert((at % 3, unit.partition)) {
                    return Err("a process has a task twice");
                }
            }
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<(), &'static str> {
        self.driver.set_topic("t", 4);
        for _ in 0..16 {
            self.driver.wait(Duration::from_secs(6));
            for at in 0..5 {
                self.beat(at, false);
                self.check_owners()?;
                self.revoke(at);
            }
        }

        let running = || {
            self.clients
                .iter()
                .enumerate()
                .filter(|(_, client)| !client.id.is_empty())
        };
        let mut expected = AssignmentUnits::new();
        for (at, client) in running() {
            let size = |name: &str| self.driver.cluster.sizes.get(name).copied().unwrap_or(0);
            let topics = SUBSCRIPTIONS[client.subscription].1.iter();
            let has_peer = running().any(|(other, _)| other % 3 != at % 3);
            let usable = match self.kind {
                GroupType::Streams if has_peer => parse_units(self.kind, "0:0,1,2,3+~0:0,1,2,3"),
                GroupType::Streams => parse_units(self.kind, "0:0,1,2,3"),
                _ => topics
                    .flat_map(|t| UnitSource::Topic(topic_id(t)).units(0..size(t)))
                    .collect(),
            };
            if !client.working.is_subset(&usable) {
                return Err("the group does not converge");
            }
            expected.extend(usable);
        }

        let worked: AssignmentUnits = running()
            .flat_map(|(_, client)| client.working.clone())
            .collect();
        let state = self
            .driver
            .describe(self.kind)
            .map_or(GroupState::Empty, |group| group.state);
        let is_settled = matches!(state, GroupState::Stable | GroupState::Empty);
        if is_settled && worked == expected {
            Ok(())
        } else {
            Err("the group does not converge")
        }
    }
}

fn run(kind: GroupType, seed: u64, bug: Option<Bug>) -> Result<(), &'static str> {
    let mut driver = Driver::new();
    let rules = &mut driver.cluster.rules;
    rules.standby_replicas = 1;
    rules.allows_downgrade = false;
    rules.assignment_interval = Duration::from_secs(seed % 2);
    ["t", "u", "log"]
        .iter()
        .for_each(|name| driver.set_topic(name, 4));
    let mut world = World {
        kind,
        bug,
        dice: (seed, 0),
        driver,
        clients: Default::default(),
    };
    (0..200).try_for_each(|_| world.step())?;
    world.settle()?;
    world.replay()
}

#[test]
fn random_members_never_share_a_unit_and_converge() {
    for seed in 0..std::env::var("MANAGED_SEEDS").map_or(12, |seeds| seeds.parse().unwrap()) {
        for kind in [GroupType::Consumer, GroupType::Share, GroupType::Streams] {
            assert_eq!(run(kind, seed, None), Ok(()), "{kind:?}, seed {seed}");
        }
    }
}

#[test]
fn planted_bugs_are_found() {
    for (kind, bug, finding) in [
        (
            GroupType::Consumer,
            Bug::ConfirmsBeforeRevoking,
            "a unit has two owners",
        ),
        (
            GroupType::Streams,
            Bug::ConfirmsBeforeRevoking,
            "a process has a task twice",
        ),
        (
            GroupType::Consumer,
            Bug::LogLosesTombstones,
            "the replay differs",
        ),
        (
            GroupType::Share,
            Bug::NeverRevokes,
            "the group does not converge",
        ),
    ] {
        assert!(
            (0..100).any(|seed| run(kind, seed, Some(bug)) == Err(finding)),
            "{finding}"
        );
    }
}
