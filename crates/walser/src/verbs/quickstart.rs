//! `walser quickstart`: starts a broker, sends records through a topic, reads them back through a consumer
//! group, and reports how fast that was.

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

use self::nodes::{USUAL_DIR, USUAL_PORT};
use super::{StopSignals, start};
use crate::cli::QuickstartArgs;
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, thousands};

const SPARE_DIR: &str = "./walser-quickstart";
/// How long a directory of a cluster may wait for its other nodes.
const CLUSTER_WAIT: Duration = Duration::from_secs(3);
const TOPIC: &str = "quickstart";
const GROUP: &str = "quickstart-readers";
const PARTITIONS: i32 = 3;
const VALUE_BYTES: usize = 100;
/// Reading the records back takes no longer than this unless the broker is broken.
const READ_WITHIN: Duration = Duration::from_secs(60);

/// Runs the quickstart demonstration with one broker, or the failover demonstration with several.
pub(crate) fn run(args: &QuickstartArgs) -> Result<(), Failure> {
    if args.nodes > 1 {
        return super::on_client_runtime(failover::run(args));
    }

    let mut dir = args.data_dir.clone().unwrap_or(USUAL_DIR.into());
    let mut port = args.port.unwrap_or(USUAL_PORT);
    // After a failed start, tries another port or directory, unless the user has chosen it.
    loop {
        match run_one_broker(args, &dir, port)? {
            None => return Ok(()),
            Some(failure) => match failure.meaning {
                ExitMeaning::AddressTaken if args.port.is_none() && port != 0 => {
                    output::print(&format!("port {port} is not free; using another\n"))?;
                    port = 0;
                }
                ExitMeaning::DataDir if args.data_dir.is_none() && dir == Path::new(USUAL_DIR) => {
                    output::print(&format!("{USUAL_DIR} is not free; using {SPARE_DIR}\n"))?;
                    dir = SPARE_DIR.into();
                }
                _ => return Err(advise(port, failure)),
            },
        }
    }
}

/// Runs the quickstart with one broker. Returns `Ok(Some(reason))` if the broker did not start, so that the caller can try another port
/// or directory.
fn run_one_broker(
    args: &QuickstartArgs,
    dir: &Path,
    port: u16,
) -> Result<Option<Failure>, Failure> {
    let env = Env::system();
    let began = env.clock.monotonic();
    let config = configuration(dir, port)?;
    let runtime = start::runtime(&config)?;
    let data = config.log_dirs.clone();
    let mut signals = runtime.block_on(async { StopSignals::listen() })?;
    let mut is_stopped = false;
    let gives_up = async { is_stopped = timeout(CLUSTER_WAIT, signals.asked()).await.is_some() };
    let running = match runtime.block_on(Box::pin(serve::serve(config.clone(), gives_up))) {
        Ok(Some(running)) if running.is_alone() => running,
        Ok(member) => {
            if let Some(running) = member {
                runtime.block_on(running.stop())?;
            }
            let line = format!("{}: belongs to a cluster of several nodes", dir.display());
            return Ok((!is_stopped).then(|| Failure::new(ExitMeaning::DataDir, line)));
        }
        Err(error) => return Ok(Some(error.into())),
    };

    let shown = runtime.block_on(async {
        let took = env.clock.monotonic().saturating_sub(began);
        output::print(&format!(
            "walser {} is ready after {} ms\n{}{}{}\n",
            env!("CARGO_PKG_VERSION"),
            took.as_millis(),
            start::whereabouts(&running, &data),
            start::BUILD_NOTICE,
            start::moved::moved_ports(&config, &running)
        ))?;
        let address = running.addresses.first().map(ToString::to_string).unwrap_or_default();
        tokio::select! {
            done = demonstrate(&env, &address, args.records) => done?,
            () = signals.asked() => return Ok(running.stop().await?),
        }
        if args.exit {
            return Ok(running.stop().await?);
        }

        let console = running.urls.first().map(String::as_str);
        if let Some(&kafka) = running.addresses.first() {
            output::print(&protocols::examples(kafka, console, &start::served(&running)))?;
        }

        let walser = output::program();
        let bootstrap = start::bootstrap(&running);
        output::print(&format!(
            "\nThe broker keeps serving; Ctrl-C stops it. In another terminal:\n\
             \x20 {walser} topic create hello --if-not-exists{bootstrap}\n\
             \x20 echo 'hello, world' | {walser} topic produce hello{bootstrap}\n\
             \x20 {walser} topic consume hello{bootstrap}\n\
             \x20 {walser} topic describe {TOPIC}{bootstrap}\n\
             \x20 {walser} group describe {GROUP}{bootstrap}\n\
             Any Kafka client connects to {address}.\n"
        ))?;
        nodes::print_console(console)?;
        start::until_stopped(running, signals, None).await
    });
    shown.map(|()| None)
}

/// Builds the settings of the quickstart's broker, which has its data in `dir` and listens on `port` of the loopback address.
fn configuration(dir: &Path, port: u16) -> Result<BrokerConfig, Failure> {
    let mut settings = Settings::new();
    let mut errors = Vec::new();
    let mut set = |flag: &str, key: &str, value: &str| {
        errors.extend(settings.set(key, value, Source::Flag(Arc::from(flag))).err());
    };
    set("--data-dir", "log.dirs", &dir.to_string_lossy());
    set("--port", "listeners", &format!("PLAINTEXT://127.0.0.1:{port}"));
    set("quickstart", "protocols", protocols::SETTING);

    // The group has one member, which need not wait for others.
    set("quickstart", "group.initial.rebalance.delay.ms", "0");
    if !errors.is_empty() {
        return Err(Failure::settings(&errors));
    }
    BrokerConfig::from_settings(settings).map_err(|errors| Failure::settings(&errors))
}

/// Adds what to do to the message of a failed start.
fn advise(port: u16, failure: Failure) -> Failure {
    let advice = match failure.meaning {
        ExitMeaning::AddressTaken => format!(
            "take another port with 'walser quickstart --port {}', or stop what listens there",
            port.checked_add(1).unwrap_or(USUAL_PORT)
        ),
        ExitMeaning::DataDir if !failure.lines.concat().contains("--data-dir") => {
            "name another directory with --data-dir".to_owned()
        }
        _ => return failure,
    };
    let lines = failure.lines.into_iter().map(|line| format!("{line}; {advice}")).collect();
    Failure { lines, ..failure }
}

/// Creates the topic, sends `count` records, reads them back, and prints the speed of both.
async fn demonstrate(env: &Env, address: &str, count: u64) -> Result<(), Failure> {
    let cluster = Cluster::connect(env, address, ClientOptions::named("walser-quickstart")).await?;
    let topic =
        NewTopic { name: TOPIC.to_owned(), partitions: Some(PARTITIONS), ..NewTopic::default() };
    let validate_only = false;
    let topic_line = match Admin::new(&cluster).create_topic(&topic, validate_only).await {
        Ok(_) => format!("created topic '{TOPIC}' with {PARTITIONS} partitions"),
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {
            format!("found topic '{TOPIC}' from an earlier run")
        }
        Err(error) => return Err(error.into()),
    };
    output::print(&format!("{topic_line}\n"))?;

    // Distinguishes these records from unread ones of an earlier run.
    let mut run = [0; 8];
    env.random.fill(&mut run);
    let run = u64::from_be_bytes(run);

    let began = env.clock.monotonic();
    send(&cluster, run, count).await?;
    let took = env.clock.monotonic().saturating_sub(began);
    output::print(&speed("sent", count, took, "acknowledged when on stable storage"))?;

    let began = env.clock.monotonic();
    read_back(&cluster, run, count).await?;
    let took = env.clock.monotonic().saturating_sub(began);
    output::print(&speed("read", count, took, &format!("through group '{GROUP}'")))?;
    Ok(())
}

/// Sends `count` records whose values begin with the id `run`, and waits for their acknowledgements.
async fn send(cluster: &Cluster, run: u64, count: u64) -> Result<(), Failure> {
    let producer = Producer::new(cluster, ProducerOptions::default());
    let mut text = String::with_capacity(VALUE_BYTES);
    let mut last = Vec::new();
    for number in 0..count {
        text.clear();
        let _ = write!(text, "{run:016x} record {number} of {count} ");
        text.extend(std::iter::repeat_n('.', VALUE_BYTES.saturating_sub(text.len())));
        let record = NewRecord::new(TOPIC, Bytes::copy_from_slice(text.as_bytes()))
            .with_key(format!("key-{}", number % 1000));
        let delivery = producer.send(record).await?;

        // Check every delivery, so that no failure goes unnoticed.
        last.push(delivery);
        if last.len() == 10_000 {
            for delivery in last.drain(..5_000) {
                delivery.wait().await?;
            }
        }
    }

    producer.flush().await?;
    for delivery in last {
        delivery.wait().await?;
    }
    Ok(())
}

/// Consumes through the group until it has seen `count` records with the id `run`. Fails after [`READ_WITHIN`].
async fn read_back(cluster: &Cluster, run: u64, count: u64) -> Result<(), Failure> {
    let mut reader = GroupConsumer::new(cluster, &[TOPIC], GroupOptions::new(GROUP));
    let mark = format!("{run:016x}");
    let clock = &cluster.env().clock;
    let deadline = clock.monotonic() + READ_WITHIN;
    let mut seen = 0;
    while seen < count {
        let records = reader.poll(Duration::from_millis(500)).await?;
        let ours = |value: &Bytes| value.starts_with(mark.as_bytes());
        let found = records.iter().filter(|record| record.value.as_ref().is_some_and(ours)).count();
        seen += found as u64;
        if clock.monotonic() > deadline {
            return Err(Failure::failed(format!(
                "{} of {} records came back within {} s; please report this as a fault",
                thousands(seen),
                thousands(count),
                READ_WITHIN.as_secs()
            )));
        }
    }
    Ok(reader.close().await?)
}

/// The line that reports how fast `count` records were sent or read.
fn speed(verb: &str, count: u64, took: Duration, how: &str) -> String {
    // At least a microsecond, to avoid a division by zero. The precision of a float suffices for display.
    let seconds = took.as_secs_f64().max(1e-6);
    let per_second = Duration::from_secs(count).div_f64(seconds).as_secs();
    let megabytes = count as f64 * VALUE_BYTES as f64 / 1e6;
    format!(
        "{verb} {} records of {VALUE_BYTES} bytes in {seconds:.2} s: {} records/s, {:.1} MB/s, {how}\n",
        thousands(count),
        thousands(per_second),
        megabytes / seconds
    )
}
