//! The application for the Rust client; apps.py describes it.
//!
//! The client has no push consumer, recall or priority. A failed message comes again when its lease
//! ends.

use std::collections::HashMap;
use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::{MessageBuilder, MessageView};
use rocketmq::model::transaction::{Transaction, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};

fn argument(number: usize) -> String {
    std::env::args().nth(number).expect("four arguments")
}

fn config() -> ClientOption {
    let mut config = ClientOption::default();
    config.set_access_url(argument(1));
    config.set_access_key(argument(3));
    config.set_secret_key(argument(4));
    config.set_timeout(Duration::from_secs(10));
    config
}

async fn receive(consumer: SimpleConsumer, group: String, topic: String) {
    let all = FilterExpression::new(FilterType::Tag, "*");
    loop {
        let received = consumer.receive_with(&topic, &all, 16, Duration::from_secs(5)).await;
        for it in received.inspect_err(|error| eprintln!("{error}")).unwrap_or_default() {
            let (body, attempt) = (String::from_utf8_lossy(it.body()), it.delivery_attempt());
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
            let details =
                [it.tag().unwrap_or(""), &it.keys().concat(), &it.properties()["p"]].join("/");
            println!("got {group} {body} {attempt} {now} {details}");
            if body != "poison" && (body != "flaky" || attempt > 1) {
                consumer.ack(&it).await.unwrap_or_else(|error| eprintln!("{error}"));
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn run(producer: &Producer, words: &[&str]) -> Result<(), Box<dyn Error>> {
    let message = MessageBuilder::builder().set_topic(argument(2)).set_body(words[1].into());
    let message =
        message.set_tag("t").set_keys(vec!["k"]).set_properties(HashMap::from([("p", "v")]));
    let message = match words[0] {
        "normal" => message,
        "fifo" => message.set_message_group(words[2]),
        "delay" => message.set_delivery_timestamp(words[2].parse::<i64>()? / 1000),
        "simple" => {
            let mut options = SimpleConsumerOption::default();
            options.set_consumer_group(words[1]);
            options.set_topics(vec![words[2]]);
            let mut consumer = SimpleConsumer::new(options, config())?;
            consumer.start().await?;
            tokio::spawn(receive(consumer, words[1].to_owned(), words[2].to_owned()));
            return Ok(());
        }
        verb => {
            let transaction =
                producer.send_transaction_message(message.enable_transaction().build()?).await?;
            return match verb {
                "commit" => Ok(transaction.commit().await?),
                "rollback" => Ok(transaction.rollback().await?),
                _ => Ok(()),
            };
        }
    };
    Ok(producer.send(message.build()?).await.map(drop)?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut options = ProducerOption::default();
    options.set_topics(vec![argument(2)]);
    let check = |_, message: MessageView| match message.body().starts_with(b"undone") {
        true => TransactionResolution::ROLLBACK,
        false => TransactionResolution::COMMIT,
    };
    let mut producer = Producer::new_transaction_producer(options, config(), Box::new(check))?;
    producer.start().await?;
    for line in std::io::stdin().lines() {
        match run(&producer, &line?.split(' ').collect::<Vec<_>>()).await {
            Ok(()) => println!("done"),
            Err(error) => println!("failed {error}"),
        }
    }
    Ok(())
}
