//! Scenarios of actors without durable state. All use one actor, under several patterns.

use std::marker::PhantomData;

use env::clock::sleep;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use walser_services::{
    Activation, Actor, Bus, Caller, Error, Failure, Keyed, Mode, Per, Service, Turn,
};

use crate::support::{Diary, Pattern, code, ms, panic_quietly, patterns};

patterns! {
    Ordered = "ordered.*",
    Parallel = "parallel.*",
    Serial = "serial",
    Session = "session",
    Idle = "idle.*",
    Timer = "timer.*",
    Cycle = "cycle.*",
    Moving = "moving.*",
    Panic = "panic.*",
    Undeclared = "undeclared.*",
    Neighbour = "neighbour.*",
}

/// An actor that follows orders. Its reply is the number of its calls.
struct Probe<P> {
    diary: Diary,
    calls: u32,
    pattern: PhantomData<P>,
}

#[derive(Serialize, Deserialize)]
enum Order {
    Count,
    Note(String),
    /// Notes "waits", and waits until the diary has so many of these.
    Meet(usize),
    Yield,
    StartTimer,
    /// Calls the first of these subjects with the others.
    Relay(Vec<String>),
    Deactivate,
    Panic,
}

impl<P: Pattern> Actor for Probe<P> {
    const PATTERN: &'static str = P::TEXT;
    type Call = Order;
    type Reply = u32;
    type State = ();

    async fn activate(&mut self, activation: &mut Activation) -> Result<(), Failure> {
        if activation.key() == "unfit" {
            return Err(Failure::new(412, "unfit"));
        }
        self.diary.note("activated");
        Ok(())
    }

    async fn call(&mut self, order: Order, turn: &mut Turn<'_, ()>) -> Result<u32, Failure> {
        self.calls += 1;
        match order {
            Order::Count => {}
            Order::Note(entry) => self.diary.note(entry),
            Order::Meet(count) => {
                self.diary.note("waits");
                self.diary.wait_for("waits", count).await;
            }
            Order::Yield => {
                self.diary.note("in");
                sleep(ms(1)).await;
                self.diary.note("out");
            }
            Order::StartTimer => turn.activation.start_timer("tick", ms(5)),
            Order::Relay(subjects) => {
                if let Some((next, rest)) = subjects.split_first() {
                    turn.activation
                        .bus()
                        .request::<u32>(next, &Order::Relay(rest.into()))
                        .await?;
                }
            }
            Order::Deactivate => turn.deactivate(),
            Order::Panic => panic_quietly(),
        }
        Ok(self.calls)
    }

    async fn tick(&mut self, name: &str, _: &mut Activation) {
        self.diary.note(name);
    }

    async fn deactivate(self, _: &Activation) {
        self.diary.note("deactivated");
    }
}

async fn host<P: Pattern>(bus: &Bus, diary: &Diary) -> Service {
    let diary = diary.clone();
    bus.host(move |_| Probe::<P> {
        diary: diary.clone(),
        calls: 0,
        pattern: PhantomData,
    })
    .await
    .unwrap()
}

async fn start<P: Pattern>(bus: &Bus, options: Keyed) -> (Service, Diary) {
    let diary = Diary::default();
    bus.declare(P::TEXT, Mode::Keyed(options)).await.unwrap();
    (host::<P>(bus, &diary).await, diary)
}

pub async fn calls_of_one_key_keep_their_order(bus: Bus) {
    let (_host, diary) = start::<Ordered>(&bus, Keyed::default()).await;
    let ada = bus.actor::<Probe<Ordered>>("ada");
    let entries = Vec::from_iter((0..100).map(|it| it.to_string()));
    for entry in &entries {
        ada.tell(&Order::Note(entry.clone())).await.unwrap();
    }
    assert_eq!(ada.call(&Order::Count).await, Ok(101));
    assert_eq!(diary.entries()[1..], entries);
    assert_eq!(
        bus.actor::<Probe<Ordered>>("bob").call(&Order::Count).await,
        Ok(1)
    );
}

pub async fn different_keys_run_at_once(bus: Bus) {
    let (host, diary) = start::<Parallel>(&bus, Keyed::default()).await;
    let meet = async |key: u32| {
        bus.actor::<Probe<Parallel>>(&key.to_string())
            .call(&Order::Meet(50))
            .await
    };
    assert_eq!(join_all((0..50).map(meet)).await, vec![Ok(1); 50]);
    host.stop().await;
    assert_eq!(
        (diary.count("activated"), diary.count("deactivated")),
        (50, 50)
    );
}

pub async fn a_serial_service_never_overlaps(bus: Bus) {
    let (_first, diary) = start::<Serial>(
        &bus,
        Keyed {
            per: Per::Service,
            ..Keyed::default()
        },
    )
    .await;
    let other = bus.connect_again().await.unwrap();
    let _second = host::<Serial>(&other, &diary).await;
    let callers = [bus.sole_actor::<Probe<Serial>>(), other.sole_actor()];
    for reply in join_all((0..20).map(|it| callers[it % 2].call(&Order::Yield))).await {
        reply.unwrap();
    }

    assert_eq!(diary.entries()[1..], ["in", "out"].repeat(20));
    let cycle = Order::Relay(vec!["serial".to_owned()]);
    assert_eq!(code(callers[0].call(&cycle).await), 508, "it calls itself");
}

pub async fn a_session_ends_with_its_connection(bus: Bus) {
    let (_host, diary) = start::<Session>(
        &bus,
        Keyed {
            per: Per::Session,
            ..Keyed::default()
        },
    )
    .await;
    let guest = bus.connect_again().await.unwrap();
    let count = async |bus: &Bus| {
        bus.sole_actor::<Probe<Session>>()
            .call(&Order::Count)
            .await
            .unwrap()
    };
    assert_eq!(
        [count(&guest).await, count(&guest).await, count(&bus).await],
        [1, 2, 1]
    );
    guest.close().await;
    diary.wait_for("deactivated", 1).await;
    assert_eq!(count(&bus).await, 2, "the other session goes on");
}

pub async fn an_idle_actor_is_deactivated(bus: Bus) {
    // The notices of two types share a connection.
    let (_neighbour, untouched) = start::<Neighbour>(&bus, Keyed::default()).await;
    let (_host, diary) = start::<Idle>(
        &bus,
        Keyed {
            idle_ms: 20,
            ..Keyed::default()
        },
    )
    .await;
    bus.actor::<Probe<Neighbour>>("ada")
        .call(&Order::Count)
        .await
        .unwrap();
    for life in 1..=2 {
        assert_eq!(
            bus.actor::<Probe<Idle>>("ada").call(&Order::Count).await,
            Ok(1)
        );
        diary.wait_for("deactivated", life).await;
    }
    assert_eq!(diary.entries(), ["activated", "deactivated"].repeat(2));
    assert_eq!(untouched.entries(), ["activated"]);
}

pub async fn a_timer_ends_with_the_activation(bus: Bus) {
    let (_host, diary) = start::<Timer>(&bus, Keyed::default()).await;
    let clock = bus.actor::<Probe<Timer>>("clock");
    clock.call(&Order::StartTimer).await.unwrap();
    diary.wait_for("tick", 3).await;
    clock.call(&Order::Deactivate).await.unwrap();
    assert_eq!(clock.call(&Order::Count).await, Ok(1), "a new instance");
    sleep(ms(50)).await;
    let entries = diary.entries();
    assert_eq!(entries[entries.len() - 2..], ["deactivated", "activated"]);
}

pub async fn a_cycle_is_refused(bus: Bus) {
    let (_host, _) = start::<Cycle>(&bus, Keyed::default()).await;
    let other = bus.connect_again().await.unwrap();
    let via = "via";
    let pass_on = async |order: Order, caller: Caller| match order {
        Order::Relay(subjects) => Ok(caller.bus().request(&subjects[0], &Order::Count).await?),
        _ => Ok(0_u32),
    };
    let _service = other.serve(via, pass_on).await.unwrap();
    let relay = async |subjects: &[&str]| {
        let order = Order::Relay(subjects.iter().map(|it| (*it).to_owned()).collect());
        bus.actor::<Probe<Cycle>>("a").call(&order).await
    };
    assert_eq!(code(relay(&["cycle.a"]).await), 508, "it calls itself");
    assert_eq!(
        code(relay(&["cycle.b", "cycle.c", "cycle.a"]).await),
        508,
        "through actors"
    );
    assert_eq!(
        code(relay(&[via, "cycle.a"]).await),
        508,
        "through a service"
    );
    relay(&["cycle.b", via, "cycle.c"])
        .await
        .expect("a chain is no cycle");
}

pub async fn an_actor_moves_when_its_worker_is_lost(bus: Bus) {
    let doomed = bus.connect_again().await.unwrap();
    let (_first, diary) = start::<Moving>(&doomed, Keyed::default()).await;
    let ada = bus.actor::<Probe<Moving>>("ada");
    let (lost, ()) = tokio::join!(ada.call(&Order::Meet(2)), async {
        diary.wait_for("waits", 1).await;
        doomed.close().await;
    });
    assert!(matches!(lost, Err(Error::Unknown(_))), "{lost:?}");

    diary.wait_for("deactivated", 1).await;
    let nobody = ada.call(&Order::Count).await;
    assert!(matches!(nobody, Err(Error::NoResponders(_))), "{nobody:?}");

    let _second = host::<Moving>(&bus, &diary).await;
    assert_eq!(ada.call(&Order::Count).await, Ok(1));
}

pub async fn a_panic_ends_the_activation(bus: Bus) {
    let (_host, diary) = start::<Panic>(&bus, Keyed::default()).await;
    let ada = bus.actor::<Probe<Panic>>("ada");
    assert_eq!(code(ada.call(&Order::Panic).await), 500);
    assert_eq!(ada.call(&Order::Count).await, Ok(1), "a new instance");
    assert_eq!(
        code(bus.actor::<Probe<Panic>>("unfit").call(&Order::Count).await),
        412
    );
    assert_eq!(diary.entries(), ["activated"; 2]);
}

pub async fn declarations_are_checked(bus: Bus) {
    let _host = host::<Undeclared>(&bus, &Diary::default()).await;
    let ada = bus.actor::<Probe<Undeclared>>("ada");
    assert_eq!(
        code(ada.call(&Order::Count).await),
        500,
        "the pattern is not declared"
    );

    let declare = async |pattern| bus.declare(pattern, Mode::Keyed(Keyed::default())).await;
    assert_eq!(
        (declare("undeclared.*").await, declare("undeclared.*").await),
        (Ok(()), Ok(()))
    );
    assert_eq!(ada.call(&Order::Count).await, Ok(1));

    let refused = declare("*.x").await;
    assert!(matches!(refused, Err(Error::Service(_))), "{refused:?}");
    for key in ["", "a.b", "*", "a b"] {
        let refused = bus
            .actor::<Probe<Undeclared>>(key)
            .call(&Order::Count)
            .await;
        assert!(
            matches!(refused, Err(Error::InvalidName(_))),
            "{key:?}: {refused:?}"
        );
    }
}
