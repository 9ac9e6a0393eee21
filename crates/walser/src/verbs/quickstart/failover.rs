//! `walser quickstart --nodes N`: starts several brokers, kills a leader while records are written,
//! and shows that none is missing and how long writing paused.
//!
//! The brokers are processes of their own, so that one can be killed like a machine that loses
//! power.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::{
    Admin, ClientOptions, Cluster, Consumer, ConsumerOptions, NewRecord, NewTopic, OffsetSpec,
    Producer, ProducerOptions,
};
use env::Env;
use wire::ErrorCode;

use super::nodes::LocalCluster;
use crate::cli::QuickstartArgs;
use crate::failure::Failure;
use crate::output::{self, format_count};
use crate::verbs::StopSignals;

const TOPIC: &str = "failover";
/// How long records are written before the kill, and after it.
const WRITE_BEFORE_KILL: Duration = Duration::from_secs(2);
const WRITE_AFTER_KILL: Duration = Duration::from_secs(4);
/// How long the replicas may take to be in sync, and the records to come back.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a local cluster, and demonstrates that it survives the loss of a leader. The nodes then
/// keep serving until a stop signal arrives, unless `--exit` is given.
pub(super) async fn run(args: &QuickstartArgs) -> Result<(), Failure> {
    let env = Env::system();
    let mut signals = StopSignals::listen()?;
    let mut nodes = LocalCluster::new(&env, args).await?;
    let demo = async {
        nodes.start_all().await?;
        let count = nodes.count();
        let data_dir = nodes.data_dir.display();
        output::print(&format!(
            "{count} brokers are ready: {}\ntheir data and logs are in {data_dir}\n",
            nodes.addresses()
        ))?;
        output::print(crate::verbs::start::BUILD_NOTICE)?;
        demonstrate(&env, &mut nodes).await
    };

    tokio::select! {
        result = demo => result?,
        () = signals.recv() => return nodes.stop_all().await,
    }
    if !args.exit {
        output::print(&nodes.examples())?;
        let walser = output::program_name();
        let addresses = nodes.addresses();
        output::print(&format!(
            "\nThe brokers keep serving; Ctrl-C stops them. In another terminal:\n\
             \x20 {walser} cluster status --bootstrap-server {addresses}\n\
             Any Kafka client connects to {addresses}.\n"
        ))?;
        super::nodes::print_console(nodes.console())?;
        signals.recv().await;
    }
    nodes.stop_all().await
}

/// Writes records while it kills their leader, checks that every acknowledged record can be read,
/// and starts the node again.
async fn demonstrate(env: &Env, nodes: &mut LocalCluster) -> Result<(), Failure> {
    let options = ClientOptions::named("walser-quickstart");
    let cluster = Cluster::connect(env, &nodes.addresses(), options).await?;
    let admin = Admin::new(&cluster);
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        ..NewTopic::default()
    };
    match admin.create_topic(&topic).await {
        Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => {
            return Err(error.into());
        }
        _ => {}
    }
    let (leader, replica_count) = wait_until_in_sync(env, &admin, nodes.count()).await?;
    output::print(&format!(
        "topic '{TOPIC}' has {replica_count} copies, node {leader} leads it\n"
    ))?;

    let producer = Producer::new(&cluster, ProducerOptions::default());
    let clock = &env.clock;
    let run_id = format!("{:x}", u128::from_be_bytes(env.random.id()));
    let start_time = clock.monotonic();
    let mut last_ack = clock.monotonic();
    let mut longest_pause = Duration::ZERO;
    let mut killed_at = None;
    let mut sent: u64 = 0;
    while clock.monotonic() - start_time < WRITE_BEFORE_KILL + WRITE_AFTER_KILL {
        if killed_at.is_none() && clock.monotonic() - start_time > WRITE_BEFORE_KILL {
            nodes.kill(leader)?;
            killed_at = Some(sent);
            output::print(&format!(
                "killed node {leader} after {} records\n",
                format_count(sent)
            ))?;
        }

        // One at a time, so that every pause shows.
        let record = NewRecord::new(TOPIC, Bytes::from(format!("{run_id} {sent}")));
        let delivery = producer.send(record).await?;
        producer.flush().await?;
        delivery.wait().await?;
        sent += 1;

        let now = clock.monotonic();
        if killed_at.is_some() {
            longest_pause = longest_pause.max(now - last_ack);
        }
        last_ack = now;
    }
    output::print(&format!(
        "acknowledged {} records in all; writing paused for {} ms\n",
        format_count(sent),
        longest_pause.as_millis()
    ))?;
    let missing_count = count_missing(env, &cluster, &run_id, sent).await?;
    if missing_count > 0 {
        return Err(Failure::failed(format!(
            "{} acknowledged records are missing; please report this as a fault",
            format_count(missing_count)
        )));
    }
    output::print("read them all back: none is missing\n")?;
    nodes.start_all().await?;
    wait_until_in_sync(env, &admin, nodes.count()).await?;
    output::print(&format!("started node {leader} again; it has caught up\n"))?;
    Ok(())
}

/// Waits until the demonstration topic has a replica in sync on every node, up to three. Returns
/// the leader and the size of the ISR.
async fn wait_until_in_sync(
    env: &Env,
    admin: &Admin,
    node_count: usize,
) -> Result<(i32, usize), Failure> {
    let deadline = env.clock.monotonic() + WAIT_TIMEOUT;
    loop {
        // The node that responds may not know the topic yet.
        let topic = admin.describe_topic(TOPIC).await;
        let required_isr = node_count.min(3);
        if let Some(partition) = topic.as_ref().ok().and_then(|topic| topic.partition(0))
            && let Some(leader) = partition.leader
            && partition.isr.len() >= required_isr
        {
            return Ok((leader, partition.isr.len()));
        }

        if env.clock.monotonic() > deadline {
            topic?;
            return Err(Failure::failed(format!(
                "the copies of '{TOPIC}' were not in sync within {} s",
                WAIT_TIMEOUT.as_secs()
            )));
        }
        env::clock::sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the topic from its start. Returns how many of the `sent` records are missing. Each value
/// is `run_id` followed by a sequence number.
async fn count_missing(
    env: &Env,
    cluster: &Cluster,
    run_id: &str,
    sent: u64,
) -> Result<u64, Failure> {
    let mut consumer = Consumer::new(cluster, ConsumerOptions::default());
    consumer.assign_topic(TOPIC, OffsetSpec::Earliest).await?;
    let mut seen = BTreeSet::new();
    let deadline = env.clock.monotonic() + WAIT_TIMEOUT;
    while (seen.len() as u64) < sent && env.clock.monotonic() < deadline {
        for record in consumer.poll(Duration::from_millis(500)).await? {
            let value = record.value.unwrap_or_default();
            let text = String::from_utf8_lossy(&value);
            let sequence = text
                .strip_prefix(run_id)
                .and_then(|sequence| sequence.trim().parse::<u64>().ok());
            seen.extend(sequence);
        }
    }
    Ok(sent - seen.len() as u64)
}
