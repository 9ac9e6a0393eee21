//! One program for every link: accounts as durable actors, a timed push, and stored events.
//!
//! ```text
//! cargo run -p walser-services --example bank                                # in one process
//! cargo run -p walser-services --example bank listen unix:/tmp/bank.sock     # stays, as a hub and a worker
//! cargo run -p walser-services --example bank connect unix:/tmp/bank.sock    # to that process
//! cargo run -p walser-services --example bank connect 127.0.0.1:4222         # to a broker
//! ```

use serde::{Deserialize, Serialize};
use walser_services::{Actor, Bus, Error, Failure, Keyed, Mode, Turn};

struct Account;

/// Other clients send `{"deposit": 10}`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    Deposit(u64),
    Withdraw(u64),
}

impl Actor for Account {
    const PATTERN: &'static str = "account.*";
    const IS_DURABLE: bool = true;
    type Call = Order;
    type Reply = u64;
    type State = u64;

    async fn call(&mut self, order: Order, turn: &mut Turn<'_, u64>) -> Result<u64, Failure> {
        let balance = match order {
            Order::Deposit(amount) => turn.state.checked_add(amount),
            Order::Withdraw(amount) => turn.state.checked_sub(amount),
        };
        turn.state =
            balance.ok_or_else(|| Failure::new(409, "The balance does not allow that."))?;
        Ok(turn.state)
    }
}

#[tokio::main]
/// Opens the bus that the arguments choose, and declares an actor, a timed push and stored events
/// on it. Then serves them, and uses them once as a client.
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let bus = match &arguments[..] {
        [] => Bus::in_process().await?,
        [verb, address] if verb == "listen" => Bus::listen(address).await?,
        [verb, address] if verb == "connect" => Bus::connect(address).await?,
        _ => return Err("usage: bank [listen ADDRESS | connect ADDRESS]".into()),
    };

    // From here on, nothing depends on the link.
    bus.declare(
        "account.*",
        Mode::Keyed(Keyed {
            is_durable: true,
            ..Keyed::default()
        }),
    )
    .await?;
    bus.declare(
        "rate.*",
        Mode::Timed {
            every_ms: 100,
            mutes_empty: false,
        },
    )
    .await?;
    bus.declare("notices.>", Mode::Bound("notices".into()))
        .await?;
    let accounts = bus.host(|_| Account).await?;
    let rates = bus.serve("rate.*", async |(), _| Ok(1.25)).await?;
    be_a_customer(&bus).await?;

    if arguments.first().is_some_and(|verb| verb == "listen") {
        println!(
            "serving at {}; Ctrl-C stops",
            bus.address().unwrap_or_default()
        );
        tokio::signal::ctrl_c().await?;
    }
    tokio::join!(accounts.stop(), rates.stop());
    bus.close().await;
    Ok(())
}

/// Uses each kind of service once: calls an account's actor, receives three timed pushes, and
/// stores and receives an event.
async fn be_a_customer(bus: &Bus) -> Result<(), Error> {
    let ada = bus.actor::<Account>("ada");
    println!("ada has {}", ada.call(&Order::Deposit(10)).await?);
    if let Err(error) = ada.call(&Order::Withdraw(1_000_000)).await {
        println!("ada cannot have a million: {error}");
    }

    let mut rate = bus.subscribe::<f64>("rate.savings").await?;
    for _ in 0..3 {
        println!("the rate is {}", rate.next().await?.value);
    }

    let mut notices = bus.subscribe::<String>("notices.>").await?;
    let position = bus.store("notices.holidays", "closed on Monday").await?;
    println!(
        "notice {}: {}",
        position.offset,
        notices.next().await?.value
    );
    Ok(())
}
