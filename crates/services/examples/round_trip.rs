//! Measures the round trip of a request without a broker:
//! `cargo run --release -p walser-services --example round_trip`.
//!
//! One request is under way at a time, with 16 bytes each way. Each process has one thread. For the
//! sockets, the program starts itself again as the hub and the worker.

use std::error::Error;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use env::Env;
use walser_services::{Bus, Service};

const WARM_UP: usize = 2_000;
const REQUESTS: usize = 50_000;

/// Measures requests within one process, and then to a child process over a Unix socket and over
/// TCP. With an address as its argument, the program is that child.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    if let Some(address) = std::env::args().nth(1) {
        return work(&address).await;
    }
    println!("{:<28}{:>12}{:>12}", "link", "median µs", "p99 µs");
    let bus = Bus::in_process().await?;
    let _echo = echo(&bus).await?;
    measure("one process", &bus).await?;

    let path = std::env::temp_dir().join(format!("round-trip-{}.sock", std::process::id()));
    let unix = format!("unix:{}", path.display());
    for (link, address) in [
        ("two processes, Unix socket", &*unix),
        ("two processes, TCP", "127.0.0.1:0"),
    ] {
        let mut worker = Command::new(std::env::current_exe()?);
        let mut worker = worker
            .arg(address)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let printed_address = worker
            .stdout
            .take()
            .and_then(|stdout| BufReader::new(stdout).lines().next());
        let bus = Bus::connect(&printed_address.ok_or("the worker has not started")??).await?;
        measure(link, &bus).await?;
        bus.close().await;
        // This closes the worker's input, which ends it.
        worker.wait()?;
    }
    Ok(())
}

async fn echo(bus: &Bus) -> Result<Service, walser_services::Error> {
    bus.serve("echo", async |text: String, _| Ok(text)).await
}

/// Runs the child process: prints the address at which it listens, and serves echo requests until
/// its standard input ends.
async fn work(address: &str) -> Result<(), Box<dyn Error>> {
    let bus = Bus::listen(address).await?;
    let _echo = echo(&bus).await?;
    println!("{}", bus.address().unwrap_or_default());
    env::blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
    bus.close().await;
    Ok(())
}

/// Sends echo requests over `bus`, one at a time, and prints their median and 99th percentile
/// latency. `link` labels the line.
async fn measure(link: &str, bus: &Bus) -> Result<(), Box<dyn Error>> {
    let clock = Env::system().clock;
    let bus = bus.clone();
    // The future of `main` is woken more slowly than a task.
    let measuring = tokio::spawn(async move {
        let mut times = Vec::with_capacity(WARM_UP + REQUESTS);
        for _ in 0..WARM_UP + REQUESTS {
            let began = clock.monotonic();
            bus.request::<String>("echo", "fourteen bytes").await?;
            times.push(clock.monotonic() - began);
        }
        Ok::<_, walser_services::Error>(times.split_off(WARM_UP))
    });

    let mut times = measuring.await??;
    times.sort_unstable();
    let micros = |percent: usize| times[REQUESTS * percent / 100].as_secs_f64() * 1e6;
    println!("{link:<28}{:>12.1}{:>12.1}", micros(50), micros(99));
    Ok(())
}
