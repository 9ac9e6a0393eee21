//! Scenarios of durable actors: state, repetitions and reminders.

use std::marker::PhantomData;

use serde::{Deserialize, Serialize};
use walser_services::{Activation, Actor, ActorRef, Bus, Failure, Keyed, Mode, Service, Turn};

use crate::support::{Diary, Pattern, code, ms, patterns};

patterns! {
    Lasting = "lasting.*",
    Failing = "failing.*",
    Repeated = "repeated.*",
    Hanging = "hanging.*",
    Reminded = "reminded.*",
}

/// Its state and its reply are the balance.
struct Account<P>(Diary, PhantomData<P>);

#[derive(Serialize, Deserialize)]
enum Order {
    Add(i64),
    /// Adds, but the first time it never answers.
    AddSlowly(i64),
    SetReminders,
}

impl<P: Pattern> Actor for Account<P> {
    const PATTERN: &'static str = P::TEXT;
    const IS_DURABLE: bool = true;
    type Call = Order;
    type Reply = i64;
    type State = i64;

    async fn call(&mut self, order: Order, turn: &mut Turn<'_, i64>) -> Result<i64, Failure> {
        assert!(turn.caller.principal().is_some());
        match order {
            Order::Add(amount) => turn.state += amount,
            Order::AddSlowly(amount) => {
                turn.state += amount;
                self.0.note(turn.activation.epoch());
                if self.0.entries().len() == 1 {
                    std::future::pending::<()>().await;
                }
            }
            Order::SetReminders => {
                turn.set_reminder("cancelled", ms(1));
                turn.cancel_reminder("cancelled");
                turn.set_reminder("interest", ms(20));
                turn.deactivate();
            }
        }
        if turn.state < 0 {
            Err(Failure::new(409, "overdrawn"))
        } else {
            Ok(turn.state)
        }
    }

    async fn remind(&mut self, name: &str, turn: &mut Turn<'_, i64>) -> Result<(), Failure> {
        turn.state += 100;
        self.0.note(name);
        if self.0.count(name) == 1 {
            Err(Failure::new(500, "not yet"))
        } else {
            Ok(())
        }
    }

    async fn deactivate(self, _: &Activation) {
        self.0.note("deactivated");
    }
}

async fn start<P: Pattern>(bus: &Bus, timeout_ms: u64) -> (Service, ActorRef<Account<P>>, Diary) {
    let options = Keyed {
        is_durable: true,
        timeout_ms,
        ..Keyed::default()
    };
    bus.declare(P::TEXT, Mode::Keyed(options)).await.unwrap();
    let diary = Diary::default();
    let shared = diary.clone();
    let host = bus
        .host(move |_| Account::<P>(shared.clone(), PhantomData))
        .await
        .unwrap();
    (host, bus.actor("ada"), diary)
}

pub async fn the_state_outlives_the_worker(bus: Bus) {
    let (first, ada, _) = start::<Lasting>(&bus, 30_000).await;
    assert_eq!(ada.call(&Order::Add(5)).await, Ok(5));
    first.stop().await;
    // The call is repeated until the next worker is there.
    let other = bus.connect_again().await.unwrap();
    let (balance, _second) =
        tokio::join!(ada.call(&Order::Add(2)), start::<Lasting>(&other, 30_000));
    assert_eq!(balance, Ok(7));
    assert_eq!(ada.call(&Order::Add(-7)).await, Ok(0));
    assert_eq!(
        ada.call(&Order::Add(1)).await,
        Ok(1),
        "after a return to the default state"
    );
}

pub async fn a_failure_changes_nothing(bus: Bus) {
    let (_host, ada, _) = start::<Failing>(&bus, 30_000).await;
    assert_eq!(ada.call(&Order::Add(5)).await, Ok(5));
    assert_eq!(code(ada.call(&Order::Add(-6)).await), 409);
    assert_eq!(ada.call(&Order::Add(0)).await, Ok(5));
}

pub async fn a_repeated_id_runs_once(bus: Bus) {
    let (_host, ada, _) = start::<Repeated>(&bus, 30_000).await;
    for (id, balance) in [("first", 5), ("second", 10), ("first", 5), ("third", 15)] {
        assert_eq!(
            ada.call_with_id(id, &Order::Add(5)).await,
            Ok(balance),
            "{id}"
        );
    }
}

pub async fn a_call_that_hangs_is_repeated_in_a_new_epoch(bus: Bus) {
    let (_host, ada, diary) = start::<Hanging>(&bus, 500).await;
    assert_eq!(
        ada.call(&Order::AddSlowly(5)).await,
        Ok(5),
        "one result is accepted"
    );
    let entries = diary.entries();
    assert_eq!(
        entries[1], "deactivated",
        "the old instance goes first: {entries:?}"
    );
    assert!(
        entries.iter().rfind(|it| *it != "deactivated") > entries.first(),
        "{entries:?}"
    );
}

pub async fn a_reminder_comes_until_it_succeeds(bus: Bus) {
    let (_host, ada, diary) = start::<Reminded>(&bus, 30_000).await;
    ada.call(&Order::SetReminders).await.unwrap();
    diary.wait_for("interest", 2).await;
    assert_eq!(ada.call(&Order::Add(0)).await, Ok(100));
    assert_eq!(diary.entries(), ["deactivated", "interest", "interest"]);
}
