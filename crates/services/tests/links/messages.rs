//! Scenarios of publish and subscribe.

use walser_services::{Bus, Error};

pub async fn all_subscribers_get_a_message_in_order(bus: Bus) {
    let other = bus.connect_again().await.unwrap();
    let mut own = bus.subscribe::<u32>("news.sport").await.unwrap();
    let mut wide = other.subscribe::<u32>("news.>").await.unwrap();
    bus.publish("news.weather", &7).await.unwrap();
    for number in 0..100 {
        bus.publish("news.sport", &number).await.unwrap();
    }

    assert_eq!(wide.next().await.unwrap().subject, "news.weather");
    for number in 0..100 {
        assert_eq!(own.next().await.unwrap().value, number);
        assert_eq!(wide.next().await.unwrap().value, number);
    }
}

pub async fn one_member_of_a_group_gets_a_message(bus: Bus) {
    let other = bus.connect_again().await.unwrap();
    let mut first = bus
        .subscribe_in_group::<u32>("jobs", "pullers")
        .await
        .unwrap();
    let mut second = other
        .subscribe_in_group::<u32>("jobs", "pullers")
        .await
        .unwrap();
    for number in 0..200 {
        bus.publish("jobs", &number).await.unwrap();
    }

    let mut shares = [Vec::new(), Vec::new()];
    for _ in 0..200 {
        tokio::select! {
            job = first.next() => shares[0].push(job.unwrap().value),
            job = second.next() => shares[1].push(job.unwrap().value),
        }
    }

    assert!(
        shares.iter().all(|it| !it.is_empty()),
        "one member got all jobs"
    );
    let mut all = shares.concat();
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(0..200), "each job goes to one member");
}

pub async fn a_subscription_goes_on_after_a_wrong_payload(bus: Bus) {
    let mut numbers = bus.subscribe::<u32>("numbers").await.unwrap();
    bus.publish("numbers", "seven").await.unwrap();
    bus.publish("numbers", &7).await.unwrap();
    assert!(matches!(numbers.next().await, Err(Error::Json(_))));
    assert_eq!(numbers.next().await.unwrap().value, 7);
    bus.close().await;
    assert_eq!(numbers.next().await, Err(Error::Closed));
    assert_eq!(bus.publish("numbers", &8).await, Err(Error::Closed));
}

pub async fn invalid_messages_are_not_sent(bus: Bus) {
    for subject in ["", "a b", "a..b", "a.*", "a\r\nPING", &"a".repeat(4_000)] {
        assert_eq!(
            bus.publish(subject, &()).await,
            Err(Error::InvalidName(subject.to_owned()))
        );
    }
    for (filter, group) in [("a.>.b", "q"), ("a", "two words")] {
        let refused = bus.subscribe_in_group::<()>(filter, group).await;
        assert!(
            matches!(refused, Err(Error::InvalidName(_))),
            "{filter} {group}: {refused:?}"
        );
    }
    let large = bus.publish("large", &"x".repeat(1 << 20)).await;
    assert_eq!(
        large,
        Err(Error::TooLarge {
            bytes: (1 << 20) + 2,
            bytes_max: 1 << 20
        })
    );
    bus.flush().await.unwrap();
}
