//! Scenarios of timed pushes and of stored events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use env::clock::sleep;
use futures_util::future::try_join_all;
use walser_services::{Bus, Error, Failure, Mode, Service};

use crate::support::{code, ms};

/// A service whose result depends on the number of its calls, from 1 on.
async fn counting(
    bus: &Bus,
    filter: &str,
    result: fn(u32) -> Result<Option<u32>, Failure>,
) -> (Service, Arc<AtomicU32>) {
    let calls = Arc::new(AtomicU32::new(0));
    let counter = calls.clone();
    let handler =
        move |(), _| std::future::ready(result(counter.fetch_add(1, Ordering::SeqCst) + 1));
    (bus.serve(filter, handler).await.unwrap(), calls)
}

pub async fn subscribers_share_one_computation(bus: Bus) {
    bus.declare(
        "price.*",
        Mode::Timed {
            every_ms: 20,
            mutes_empty: false,
        },
    )
    .await
    .unwrap();
    let worker = bus.connect_again().await.unwrap();
    let (_service, calls) = counting(&worker, "price.*", |it| Ok(Some(it))).await;
    assert_eq!(
        bus.request("price.gold", &()).await,
        Ok(1),
        "no timer runs without a subscriber"
    );

    let subscribing = (0..100).map(|_| bus.subscribe::<u32>("price.gold"));
    let mut subscribers = try_join_all(subscribing).await.unwrap();
    for subscriber in &mut subscribers {
        let first = subscriber.next().await.unwrap().value;
        for later in first + 1..first + 4 {
            assert_eq!(
                subscriber.next().await.unwrap().value,
                later,
                "each gets every result"
            );
        }
    }

    drop(subscribers);
    // The timer ends with the last subscriber, or this scenario never does.
    let mut before = 0;
    while std::mem::replace(&mut before, calls.load(Ordering::SeqCst)) != before {
        sleep(ms(200)).await;
    }
}

pub async fn errors_are_pushed_and_empty_results_muted(bus: Bus) {
    bus.declare(
        "alarm.*",
        Mode::Timed {
            every_ms: 10,
            mutes_empty: true,
        },
    )
    .await
    .unwrap();
    let mut alarms = bus.subscribe::<u32>("alarm.seven").await.unwrap();
    let mut push = alarms.next().await;
    assert!(
        matches!(push, Err(Error::NoResponders(_))),
        "without a worker: {push:?}"
    );

    let results = |call| match call {
        2 => Err(Failure::new(418, "no clock")),
        _ => Ok((call == 5).then_some(call)),
    };
    let _service = counting(&bus, "alarm.*", results).await;
    while matches!(push, Err(Error::NoResponders(_))) {
        push = alarms.next().await;
    }

    assert_eq!(code(push), 418);
    assert_eq!(alarms.next().await.unwrap().value, 5);
}

pub async fn events_reach_all_subscribers_in_order(bus: Bus) {
    bus.declare("bids.>", Mode::Bound("bids".into()))
        .await
        .unwrap();
    let other = bus.connect_again().await.unwrap();
    let mut first = bus.subscribe::<u32>("bids.vase").await.unwrap();
    let mut second = other.subscribe::<u32>("bids.>").await.unwrap();
    let place = bus.store("bids.vase", &0).await.unwrap();
    for price in 1..50 {
        bus.publish("bids.vase", &price).await.unwrap();
    }

    for price in 0..50 {
        let bid = first.next().await.unwrap();
        assert_eq!(bid.value, price);
        assert_eq!(
            bid.place.map(|it| it.offset),
            Some(place.offset + i64::from(price))
        );
        assert_eq!(second.next().await.unwrap(), bid);
    }
}
