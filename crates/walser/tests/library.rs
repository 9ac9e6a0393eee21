//! A broker inside a program.

use std::time::Duration;

use client::{
    ClientOptions, Cluster, Consumer, ConsumerOptions, NewRecord, OffsetSpec, Producer,
    ProducerOptions,
};
use env::Env;
use walser::{Broker, Options, StartError};

/// Sends a record, and reads so many from the start.
async fn exchange(
    broker: &Broker,
    value: &'static str,
    count: usize,
) -> Result<Vec<String>, client::ClientError> {
    let cluster = Cluster::connect(
        &Env::system(),
        broker.bootstrap(),
        ClientOptions::named("test"),
    )
    .await?;
    let producer = Producer::new(&cluster, ProducerOptions::default());
    producer
        .send(NewRecord::new("t", value).to_partition(0))
        .await?
        .wait()
        .await?;

    let mut consumer = Consumer::new(&cluster, ConsumerOptions::default());
    let mut values = Vec::new();
    consumer.assign_topic("t", OffsetSpec::Earliest).await?;
    for _ in 0..100 {
        let records = consumer.poll(Duration::from_millis(200)).await?;
        values.extend(records.iter().map(|it| {
            String::from_utf8_lossy(it.value.as_deref().unwrap_or_default()).into_owned()
        }));
        if values.len() >= count {
            break;
        }
    }
    Ok(values)
}

#[tokio::test]
async fn a_folder_keeps_its_records_and_has_one_broker() {
    let folder = format!(
        "{}/library-{}",
        env!("CARGO_TARGET_TMPDIR"),
        std::process::id()
    );
    let broker = Options::in_folder(&folder).start().unwrap();
    assert_eq!(exchange(&broker, "a", 1).await.unwrap(), ["a"]);
    assert!(matches!(
        Options::in_folder(&folder).start(),
        Err(StartError::DataDir { .. })
    ));
    drop(broker);
    let broker = Options::in_folder(&folder).start().unwrap();
    assert_eq!(exchange(&broker, "b", 2).await.unwrap(), ["a", "b"]);
    broker.stop().unwrap();
    Env::system().disk.remove_dir_all(folder.as_ref()).unwrap();
}

#[tokio::test]
async fn temporary_brokers_run_side_by_side_and_free_their_ports() {
    let one = Options::temporary().start().unwrap();
    let two = Options::temporary().start().unwrap();
    assert_eq!(exchange(&one, "a", 1).await.unwrap(), ["a"]);
    assert_eq!(exchange(&two, "b", 1).await.unwrap(), ["b"]);
    assert_eq!(
        (one.console().is_some(), one.rocketmq().is_some()),
        (cfg!(feature = "http"), cfg!(feature = "rocketmq"))
    );

    let address = one.bootstrap().to_owned();
    one.stop().unwrap();
    assert!(std::net::TcpStream::connect(address).is_err());
}

#[test]
fn wrong_settings_fail_the_start() {
    for (name, value, cause) in [
        ("num.partitions", "many", "num.partitions"),
        ("protocols", "smtp", "there are kafka"),
    ] {
        let error = Options::temporary().set(name, value).start().unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_panic_in_a_part_ends_the_node_with_its_reason() {
    let mut settings = broker::config::Settings::new();
    settings.set_flag("log.dirs=/data").unwrap();
    let config = broker::config::BrokerConfig::from_settings(settings).unwrap();
    let starting =
        walser::serve::serve_on(env::sim::Sim::new(1).env(), config, std::future::pending());
    let running = Box::pin(starting).await.unwrap().unwrap();

    running
        .gateway()
        .internal_client()
        .spawn(async { panic!("a broken driver") });
    let failure = env::clock::timeout(Duration::from_secs(30), running.wait_for_failure())
        .await
        .expect("the node runs on");
    assert!(failure.to_string().contains("a broken driver"), "{failure}");
}
