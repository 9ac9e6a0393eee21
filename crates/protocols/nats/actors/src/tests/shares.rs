//! One user or one service leaves room for the others.

use super::*;
use crate::limits::MAILBOX_BYTES_MAX;

/// Repeats a step until it meets a limit. Returns how often it has succeeded.
fn fill(stage: &mut Stage, mut step: impl FnMut(&mut Stage, usize)) -> usize {
    let before = stage.limits_met;
    let is_refused = |number: &usize| {
        step(stage, *number);
        stage.limits_met > before
    };
    (0..10_000).find(is_refused).expect("no limit was met")
}

#[test]
fn a_user_has_a_share_of_the_actors_until_they_end() {
    let mut stage = Stage::new(Keyed::default());
    stage.limits.actors = 100;
    let take = |stage: &mut Stage, user| {
        stage.caller.0 = user;
        fill(stage, |stage, number| {
            stage.call(&format!("a.{user}{number}"), "p");
        })
    };
    assert_eq!(
        [take(&mut stage, "User:a"), take(&mut stage, "User:b")],
        [90, 9]
    );
    (0..3).for_each(|_| stage.pass(3_600_000));
    assert_eq!(take(&mut stage, "User:b"), 90);
}

#[test]
fn a_user_leaves_room_in_the_mailboxes_of_its_service() {
    let mut stage = Stage::new(Keyed::default());
    stage.limits.actors = 10_000;
    let payload = bytes::Bytes::from(vec![0; MAILBOX_BYTES_MAX / 400]);
    let taken = ["User:a", "User:b"].map(|user| {
        fill(&mut stage, |stage, number| {
            let subject = format!("a.{user}{number}");
            let actor = ActorId::for_call("a.*", Per::Key, &subject, peer(9)).unwrap();
            let message = OwnedMessage {
                subject,
                payload: payload.clone(),
                ..OwnedMessage::default()
            };
            let call = Call {
                actor,
                caller: peer(9),
                principal: user.into(),
                message,
            };
            stage.turn(|it, turn| it.enqueue_call(call, turn));
        })
    });
    assert!(taken[0] > 260 && taken[1] > 20, "{taken:?}");
}

#[test]
fn a_user_leaves_room_for_replies_also_after_a_restart() {
    let mut stage = Stage::durable();
    let taken = ["User:a", "User:a", "User:b"].map(|user| {
        stage.restart();
        stage.caller.0 = user;
        let began = stage.now_ms;
        fill(&mut stage, |stage, number| {
            stage.call("a.k", &format!("{began}.{number}"));
            std::mem::take(&mut stage.given)
                .iter()
                .for_each(|it| stage.count(it, &[]));
        })
    });
    assert!(
        taken[0] > 300 && taken[1] == 0 && taken[2] > 20,
        "{taken:?}"
    );
}

#[test]
fn a_service_has_a_share_of_the_states() {
    let mut stage = Stage::durable();
    stage.limits.actors = 10_000;
    stage.limits.has_authentication = true;
    let state = STANDARD.encode([b'1'; 830]);
    let taken = ["a", "b"].map(|service| {
        stage.caller.1 = if service == "a" { "a.*" } else { "b.*" };
        fill(&mut stage, |stage, number| {
            stage.call(&format!("{service}.{number}"), "p");
            stage.work(&[(headers::SET_STATE, &state)]);
        })
    });
    assert_eq!(taken, [90, 9]);
}
