//! `walser quickstart`: starts a broker, sends records through a topic, reads them back through a
//! consumer group, and reports how fast that was.

mod failover;
mod nodes;
mod protocols;

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::config::{BrokerConfig, Settings, Source};
use bytes::Bytes;
use client::{
    Admin, ClientOptions, Cluster, GroupConsumer, GroupOptions, NewRecord, NewTopic, Producer,
    ProducerOptions,
};
use env::Env;
use env::clock::timeout;
use walser::serve;
use wire::ErrorCode;

use self::nodes::{DEFAULT_DIR, DEFAULT_PORT};
use super::{StopSignals, start};
use crate::cli::QuickstartArgs;
use crate::failure::{Failure, FailureKind};
use crate::output::{self, format_count};

const FALLBACK_DIR: &str = "./walser-quickstart";
/// How long a directory of a cluster may wait for its other nodes.
const CLUSTER_WAIT: Duration = Duration::from_secs(3);
const TOPIC: &str = "quickstart";
const GROUP: &str = "quickstart-readers";
const PARTITIONS: i32 = 3;
const VALUE_BYTES: usize = 100;
/// Reading the records back takes no longer than this unless the broker is broken.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the quickstart demonstration with one broker, or the failover demonstration with several.
pub(crate) fn run(args: &QuickstartArgs) -> Result<(), Failure> {
    if args.nodes > 1 {
        return super::block_on_command(failover::run(args));
    }

    let mut dir = args.data_dir.clone().unwrap_or(DEFAULT_DIR.into());
    let mut port = args.port.unwrap_or(DEFAULT_PORT);
    // After a failed start, tries another port or directory, unless the user has chosen it.
    loop {
        match run_one_broker(args, &dir, port)? {
            None => return Ok(()),
            Some(failure) => match failure.kind {
                FailureKind::AddressInUse if args.port.is_none() && port != 0 => {
                    output::print(&format!("port {port} is not free; using another\n"))?;
                    port = 0;
                }
                FailureKind::DataDir
                    if args.data_dir.is_none() && dir == Path::new(DEFAULT_DIR) =>
                {
                    output::print(&format!(
                        "{DEFAULT_DIR} is not free; using {FALLBACK_DIR}\n"
                    ))?;
                    dir = FALLBACK_DIR.into();
                }
                _ => return Err(add_start_advice(port, failure)),
            },
        }
    }
}

/// Runs the quickstart with one broker. Returns `Ok(Some(reason))` if the broker did not start, so
/// that the caller can try another port or directory.
fn run_one_broker(
    args: &QuickstartArgs,
    dir: &Path,
    port: u16,
) -> Result<Option<Failure>, Failure> {
    let env = Env::system();
    let start_time = env.clock.monotonic();
    let config = quickstart_config(dir, port)?;
    let runtime = start::prepare_runtime(&config)?;
    let log_dirs = config.log_dirs.clone();
    let mut signals = runtime.block_on(async { StopSignals::listen() })?;
    let mut was_interrupted = false;
    let stop_waiting =
        async { was_interrupted = timeout(CLUSTER_WAIT, signals.recv()).await.is_some() };
    let running = match runtime.block_on(Box::pin(serve::serve(config.clone(), stop_waiting))) {
        Ok(Some(running)) if running.is_single_node() => running,
        Ok(cluster_member) => {
            if let Some(running) = cluster_member {
                runtime.block_on(running.stop())?;
            }
            let message = format!("{}: belongs to a cluster of several nodes", dir.display());
            return Ok((!was_interrupted).then(|| Failure::new(FailureKind::DataDir, message)));
        }
        Err(error) => return Ok(Some(error.into())),
    };

    let result = runtime.block_on(async {
        let elapsed = env.clock.monotonic().saturating_sub(start_time);
        output::print(&format!(
            "walser {} is ready after {} ms\n{}{}{}\n",
            env!("CARGO_PKG_VERSION"),
            elapsed.as_millis(),
            start::format_locations(&running, &log_dirs),
            start::BUILD_NOTICE,
            start::moved::format_port_warnings(&config, &running)
        ))?;
        let address = running
            .kafka_addresses
            .first()
            .map(ToString::to_string)
            .unwrap_or_default();
        tokio::select! {
            demo_result = demonstrate(&env, &address, args.records) => demo_result?,
            () = signals.recv() => return Ok(running.stop().await?),
        }
        if args.exit {
            return Ok(running.stop().await?);
        }

        let console = running.console_urls.first().map(String::as_str);
        if let Some(&kafka_address) = running.kafka_addresses.first() {
            output::print(&protocols::format_examples(
                kafka_address,
                console,
                &start::protocol_listeners(&running),
            ))?;
        }

        let walser = output::program_name();
        let bootstrap_flag = start::bootstrap_option(&running);
        output::print(&format!(
            "\nThe broker keeps serving; Ctrl-C stops it. In another terminal:\n\
             \x20 {walser} topic create hello --if-not-exists{bootstrap_flag}\n\
             \x20 echo 'hello, world' | {walser} topic produce hello{bootstrap_flag}\n\
             \x20 {walser} topic consume hello{bootstrap_flag}\n\
             \x20 {walser} topic describe {TOPIC}{bootstrap_flag}\n\
             \x20 {walser} group describe {GROUP}{bootstrap_flag}\n\
             Any Kafka client connects to {address}.\n"
        ))?;
        nodes::print_console(console)?;
        start::serve_until_stopped(running, signals, None).await
    });
    result.map(|()| None)
}

/// Builds the settings of the quickstart's broker, which has its data in `dir` and listens on
/// `port` of the loopback address.
fn quickstart_config(dir: &Path, port: u16) -> Result<BrokerConfig, Failure> {
    let mut settings = Settings::new();
    let mut errors = Vec::new();
    let mut set = |flag: &str, key: &str, value: &str| {
        errors.extend(
            settings
                .set(key, value, Source::Flag(Arc::from(flag)))
                .err(),
        );
    };
    set("--data-dir", "log.dirs", &dir.to_string_lossy());
    set(
        "--port",
        "listeners",
        &format!("PLAINTEXT://127.0.0.1:{port}"),
    );
    set("quickstart", "protocols", protocols::PROTOCOLS_SETTING);

    // The group has one member, which need not wait for others.
    set("quickstart", "group.initial.rebalance.delay.ms", "0");
    if !errors.is_empty() {
        return Err(Failure::invalid_settings(&errors));
    }
    BrokerConfig::from_settings(settings).map_err(|errors| Failure::invalid_settings(&errors))
}

/// Appends advice to the message of a failed start: to take another port, or another data
/// directory.
fn add_start_advice(port: u16, failure: Failure) -> Failure {
    let advice = match failure.kind {
        FailureKind::AddressInUse => format!(
            "take another port with 'walser quickstart --port {}', or stop what listens there",
            port.checked_add(1).unwrap_or(DEFAULT_PORT)
        ),
        FailureKind::DataDir if !failure.messages.concat().contains("--data-dir") => {
            "name another directory with --data-dir".to_owned()
        }
        _ => return failure,
    };
    let messages = failure
        .messages
        .into_iter()
        .map(|message| format!("{message}; {advice}"))
        .collect();
    Failure {
        messages,
        ..failure
    }
}

/// Creates the topic, sends `count` records, reads them back, and prints the speed of both.
async fn demonstrate(env: &Env, address: &str, count: u64) -> Result<(), Failure> {
    let cluster = Cluster::connect(env, address, ClientOptions::named("walser-quickstart")).await?;
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(PARTITIONS),
        ..NewTopic::default()
    };
    let topic_line = match Admin::new(&cluster).create_topic(&topic).await {
        Ok(_) => format!("created topic '{TOPIC}' with {PARTITIONS} partitions"),
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {
            format!("found topic '{TOPIC}' from an earlier run")
        }
        Err(error) => return Err(error.into()),
    };
    output::print(&format!("{topic_line}\n"))?;

    // Distinguishes these records from unread ones of an earlier run.
    let mut run_id = [0; 8];
    env.random.fill(&mut run_id);
    let run_id = u64::from_be_bytes(run_id);

    let start_time = env.clock.monotonic();
    send_records(&cluster, run_id, count).await?;
    let elapsed = env.clock.monotonic().saturating_sub(start_time);
    output::print(&format_throughput(
        "sent",
        count,
        elapsed,
        "acknowledged when on stable storage",
    ))?;

    let start_time = env.clock.monotonic();
    read_back(&cluster, run_id, count).await?;
    let elapsed = env.clock.monotonic().saturating_sub(start_time);
    output::print(&format_throughput(
        "read",
        count,
        elapsed,
        &format!("through group '{GROUP}'"),
    ))?;
    Ok(())
}

/// Sends `count` records whose values begin with `run_id`, and waits for their acknowledgements.
async fn send_records(cluster: &Cluster, run_id: u64, count: u64) -> Result<(), Failure> {
    let producer = Producer::new(cluster, ProducerOptions::default());
    let mut text = String::with_capacity(VALUE_BYTES);
    let mut pending = Vec::new();
    for index in 0..count {
        text.clear();
        let _ = write!(text, "{run_id:016x} record {index} of {count} ");
        text.extend(std::iter::repeat_n(
            '.',
            VALUE_BYTES.saturating_sub(text.len()),
        ));
        let record = NewRecord::new(TOPIC, Bytes::copy_from_slice(text.as_bytes()))
            .with_key(format!("key-{}", index % 1000));
        let delivery = producer.send(record).await?;

        // Checks every delivery, so that no failure goes unnoticed. Waiting for only the older half
        // keeps records in flight.
        pending.push(delivery);
        if pending.len() == 10_000 {
            for delivery in pending.drain(..5_000) {
                delivery.wait().await?;
            }
        }
    }

    producer.flush().await?;
    for delivery in pending {
        delivery.wait().await?;
    }
    Ok(())
}

/// Consumes through the group until it has seen `count` records whose values begin with `run_id`.
/// Fails after [`READ_TIMEOUT`].
async fn read_back(cluster: &Cluster, run_id: u64, count: u64) -> Result<(), Failure> {
    let mut consumer = GroupConsumer::new(cluster, &[TOPIC], GroupOptions::new(GROUP));
    let prefix = format!("{run_id:016x}");
    let clock = &cluster.env().clock;
    let deadline = clock.monotonic() + READ_TIMEOUT;
    let mut seen = 0;
    while seen < count {
        let records = consumer.poll(Duration::from_millis(500)).await?;
        let is_of_this_run = |value: &Bytes| value.starts_with(prefix.as_bytes());
        let matching = records
            .iter()
            .filter(|record| record.value.as_ref().is_some_and(is_of_this_run))
            .count();
        seen += matching as u64;
        if clock.monotonic() > deadline {
            return Err(Failure::failed(format!(
                "{} of {} records came back within {} s; please report this as a fault",
                format_count(seen),
                format_count(count),
                READ_TIMEOUT.as_secs()
            )));
        }
    }
    Ok(consumer.close().await?)
}

/// Formats the line that reports how fast `count` records were sent or read. `detail` ends the
/// line.
fn format_throughput(verb: &str, count: u64, elapsed: Duration, detail: &str) -> String {
    // At least a microsecond, to avoid a division by zero. The precision of a float suffices for
    // display.
    let seconds = elapsed.as_secs_f64().max(1e-6);
    let per_second = Duration::from_secs(count).div_f64(seconds).as_secs();
    let megabytes = count as f64 * VALUE_BYTES as f64 / 1e6;
    format!(
        "{verb} {} records of {VALUE_BYTES} bytes in {seconds:.2} s: {} records/s, {:.1} MB/s, {detail}\n",
        format_count(count),
        format_count(per_second),
        megabytes / seconds
    )
}
