//! `walser quickstart --nodes N`: starts several brokers, kills a leader while records are written, and shows
//! that none is missing and how long writing paused.
//!
//! The brokers are processes of their own, so that one can be killed like a machine that loses power.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::{
    Admin, ClientOptions, Cluster, Consumer, ConsumerOptions, NewRecord, NewTopic, OffsetSpec,
    Producer, ProducerOptions,
};
use env::Env;
use wire::ErrorCode;

use super::nodes::Nodes;
use crate::cli::QuickstartArgs;
use crate::failure::Failure;
use crate::output::{self, thousands};
use crate::verbs::StopSignals;

const TOPIC: &str = "failover";
/// How long records are written before the kill, and after it.
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(4);
/// How long the replicas may take to be in sync, and the records to come back.
const WITHIN: Duration = Duration::from_secs(60);

/// Starts a local cluster, and demonstrates that it survives the loss of a leader. The nodes then keep serving until a stop signal arrives,
/// unless `--exit` is given.
pub(super) async fn run(args: &QuickstartArgs) -> Result<(), Failure> {
    let env = Env::system();
    let mut signals = StopSignals::listen()?;
    let mut nodes = Nodes::new(&env, args).await?;
    let shown = async {
        nodes.start_all().await?;
        let count = nodes.count();
        let data = nodes.data_dir.display();
        output::print(&format!(
            "{count} brokers are ready: {}\ntheir data and logs are in {data}\n",
            nodes.addresses()
        ))?;
        output::print(crate::verbs::start::BUILD_NOTICE)?;
        demonstrate(&env, &mut nodes).await
    };

    tokio::select! {
        done = shown => done?,
        () = signals.asked() => return nodes.stop_all().await,
    }
    if !args.exit {
        output::print(&nodes.examples())?;
        let walser = output::program();
        let addresses = nodes.addresses();
        output::print(&format!(
            "\nThe brokers keep serving; Ctrl-C stops them. In another terminal:\n\
             \x20 {walser} cluster status --bootstrap-server {addresses}\n\
             Any Kafka client connects to {addresses}.\n"
        ))?;
        super::nodes::print_console(nodes.console())?;
        signals.asked().await;
    }
    nodes.stop_all().await
}

/// Writes records while it kills their leader, checks that every acknowledged record can be read, and starts the node again.
async fn demonstrate(env: &Env, nodes: &mut Nodes) -> Result<(), Failure> {
    let options = ClientOptions::named("walser-quickstart");
    let cluster = Cluster::connect(env, &nodes.addresses(), options).await?;
    let admin = Admin::new(&cluster);
    let topic = NewTopic { name: TOPIC.to_owned(), partitions: Some(1), ..NewTopic::default() };
    let validate_only = false;
    match admin.create_topic(&topic, validate_only).await {
        Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => {
            return Err(error.into());
        }
        _ => {}
    }
    let (leader, copies) = in_sync(env, &admin, nodes.count()).await?;
    output::print(&format!("topic '{TOPIC}' has {copies} copies, node {leader} leads it\n"))?;

    let producer = Producer::new(&cluster, ProducerOptions::default());
    let clock = &env.clock;
    let mark = format!("{:x}", u128::from_be_bytes(env.random.id()));
    let began = clock.monotonic();
    let mut last = clock.monotonic();
    let mut longest = Duration::ZERO;
    let mut killed_at = None;
    let mut sent: u64 = 0;
    while clock.monotonic() - began < BEFORE + AFTER {
        if killed_at.is_none() && clock.monotonic() - began > BEFORE {
            nodes.kill(leader)?;
            killed_at = Some(sent);
            output::print(&format!("killed node {leader} after {} records\n", thousands(sent)))?;
        }

        // One at a time, so that every pause shows.
        let record = NewRecord::new(TOPIC, Bytes::from(format!("{mark} {sent}")));
        let delivery = producer.send(record).await?;
        producer.flush().await?;
        delivery.wait().await?;
        sent += 1;

        let now = clock.monotonic();
        if killed_at.is_some() {
            longest = longest.max(now - last);
        }
        last = now;
    }
    output::print(&format!(
        "acknowledged {} records in all; writing paused for {} ms\n",
        thousands(sent),
        longest.as_millis()
    ))?;
    let missing = missing(env, &cluster, &mark, sent).await?;
    if missing > 0 {
        return Err(Failure::failed(format!(
            "{} acknowledged records are missing; please report this as a fault",
            thousands(missing)
        )));
    }
    output::print("read them all back: none is missing\n")?;
    nodes.start_all().await?;
    in_sync(env, &admin, nodes.count()).await?;
    output::print(&format!("started node {leader} again; it has caught up\n"))?;
    Ok(())
}

/// Waits until all replicas of the topic are in sync. Returns the leader and the number of replicas.
async fn in_sync(env: &Env, admin: &Admin, nodes: usize) -> Result<(i32, usize), Failure> {
    let deadline = env.clock.monotonic() + WITHIN;
    loop {
        // The node that answers may not know the topic yet.
        let topic = admin.describe_topic(TOPIC).await;
        let wanted = nodes.min(3);
        if let Some(partition) = topic.as_ref().ok().and_then(|it| it.partition(0))
            && let Some(leader) = partition.leader
            && partition.isr.len() >= wanted
        {
            return Ok((leader, partition.isr.len()));
        }

        if env.clock.monotonic() > deadline {
            topic?;
            return Err(Failure::failed(format!(
                "the copies of '{TOPIC}' were not in sync within {} s",
                WITHIN.as_secs()
            )));
        }
        env::clock::sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the topic from its start. Returns how many of the `sent` records that begin with `mark` are missing.
async fn missing(env: &Env, cluster: &Cluster, mark: &str, sent: u64) -> Result<u64, Failure> {
    let mut consumer = Consumer::new(cluster, ConsumerOptions::default());
    consumer.assign_topic(TOPIC, OffsetSpec::Earliest).await?;
    let mut found = BTreeSet::new();
    let deadline = env.clock.monotonic() + WITHIN;
    while (found.len() as u64) < sent && env.clock.monotonic() < deadline {
        for record in consumer.poll(Duration::from_millis(500)).await? {
            let value = record.value.unwrap_or_default();
            let text = String::from_utf8_lossy(&value);
            let number =
                text.strip_prefix(mark).and_then(|number| number.trim().parse::<u64>().ok());
            found.extend(number);
        }
    }
    Ok(sent - found.len() as u64)
}
