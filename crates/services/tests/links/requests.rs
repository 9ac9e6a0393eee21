//! Scenarios of requests, and of services that run each call on its own.

use std::sync::Arc;

use env::JoinSet;
use serde_json::{Value, json};
use tokio::sync::Barrier;
use walser_services::{Bus, Caller, Error, Failure};

use crate::support::{Diary, code, ms, panic_quietly};

pub async fn ten_thousand_calls_run_at_once(bus: Bus) {
    const CALLS: usize = 10_000;
    let all_have_come = Arc::new(Barrier::new(CALLS));
    let double = move |number: usize, _| {
        let all_have_come = all_have_come.clone();
        async move {
            all_have_come.wait().await;
            Ok(2 * number)
        }
    };

    let _service = bus
        .connect_again()
        .await
        .unwrap()
        .serve("double", double)
        .await
        .unwrap();
    let mut calls = JoinSet::new();
    for number in 0..CALLS {
        let bus = bus.clone();
        calls.spawn(async move { (number, bus.request("double", &number).await) });
    }

    for (number, reply) in calls.join_all().await {
        assert_eq!(reply, Ok(2 * number));
    }
}

pub async fn errors_are_typed(bus: Bus) {
    let handler = async |order: String, caller: Caller| match order.as_str() {
        "refuse" => Err(Failure::new(409, "sold out")),
        "panic" => panic_quietly(),
        "large" => Ok("x".repeat(1 << 20)),
        "nested" => Ok(caller.bus().request("nobody", &()).await?),
        _ => Err(Failure::new(503, "it has run")),
    };

    let _service = bus.serve("shop", handler).await.unwrap();
    let ask = async |order: Value| bus.request::<String>("shop", &order).await;
    assert_eq!(
        ask(json!("refuse")).await,
        Err(Error::Service(Failure::new(409, "sold out")))
    );
    assert_eq!(code(ask(json!(7)).await), 400, "a payload of another type");

    for order in ["panic", "large", "nested", "503"] {
        assert_eq!(code(ask(json!(order)).await), 500, "{order}");
    }

    let nobody = bus.request::<()>("nobody", &()).await;
    assert!(matches!(nobody, Err(Error::NoResponders(_))), "{nobody:?}");
}

/// A service that notes "began" and then waits for "go".
async fn slow_echo(bus: &Bus, subject: &str, diary: &Diary) -> walser_services::Service {
    let diary = diary.clone();
    let echo = move |word: String, _| {
        let diary = diary.clone();
        async move {
            diary.note("began");
            diary.wait_for("go", 1).await;
            Ok(word)
        }
    };
    bus.serve(subject, echo).await.unwrap()
}

pub async fn a_late_reply_is_dropped(bus: Bus) {
    let diary = Diary::default();
    let _service = slow_echo(&bus, "late", &diary).await;
    let first = bus
        .with_timeout(ms(50))
        .request::<String>("late", "first")
        .await;
    assert_eq!(first, Err(Error::Timeout));
    let (second, ()) = tokio::join!(bus.request::<String>("late", "second"), async {
        diary.wait_for("began", 2).await;
        diary.note("go");
    });
    assert_eq!(second.unwrap(), "second");
}

pub async fn a_worker_calls_back_three_times(bus: Bus) {
    let sum = async |(), caller: Caller| {
        let mut sum = 0;
        for question in 1..=3 {
            sum += caller.call_back::<u32>(&question).await?;
        }
        Ok(sum)
    };

    let _service = bus
        .connect_again()
        .await
        .unwrap()
        .serve("sum", sum)
        .await
        .unwrap();
    let sum = bus
        .request_with_callback("sum", &(), async |it: u32| Ok(10 * it))
        .await;
    assert_eq!(sum, Ok(60));
    assert_eq!(
        code(bus.request::<u32>("sum", &()).await),
        500,
        "a caller without a callback"
    );
}

pub async fn a_service_that_stops_answers_its_calls(bus: Bus) {
    let diary = Diary::default();
    let service = slow_echo(&bus, "leaving", &diary).await;
    let (reply, ()) = tokio::join!(bus.request::<String>("leaving", "last"), async {
        diary.wait_for("began", 1).await;
        tokio::join!(biased; service.stop(), async {
            // The service has left the group when a probe no longer reaches it.
            while !matches!(bus.request::<()>("leaving", &0).await, Err(Error::NoResponders(_))) {}
            diary.note("go");
        });
    });
    assert_eq!(reply.unwrap(), "last");
}

pub async fn services_describe_themselves(bus: Bus) {
    let _service = bus
        .serve("listed.*.get", async |it: u8, _| Ok(it))
        .await
        .unwrap();
    bus.request::<u8>("listed.a.get", &1).await.unwrap();
    bus.request::<u8>("listed.a.get", "one").await.unwrap_err();
    let ask = async |subject: &str| bus.request::<Value>(subject, &()).await.unwrap();
    assert_eq!(
        ask("$SRV.PING").await["type"],
        "io.nats.micro.v1.ping_response"
    );
    let info = ask("$SRV.INFO.listed-get").await;
    assert_eq!(info["endpoints"][0]["subject"], "listed.*.get", "{info}");
    let stats = ask(&format!(
        "$SRV.STATS.listed-get.{}",
        info["id"].as_str().unwrap()
    ))
    .await;
    let endpoint = &stats["endpoints"][0];
    assert_eq!(
        [&endpoint["num_requests"], &endpoint["num_errors"]],
        [2, 1],
        "{stats}"
    );
}
