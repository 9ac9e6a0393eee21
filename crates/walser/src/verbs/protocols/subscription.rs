//! Prints the messages of a subscription that a node keeps for the command.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use env::clock::{sleep, timeout};
use gateway::admin::AdminRequest;
use insight::request::InsightRequest;
use insight::subscriptions::{NextAction, ReceivedMessage};
use serde_json::{Map, Value, json};

use crate::cli::OutputFormat;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output;
use crate::verbs::recover::Node;
use crate::verbs::{StopSignals, record_json};

/// How long a command that is asked to stop waits for the node, or for its output.
const STOP_WAIT: Duration = Duration::from_secs(3);

/// How a subscription prints its messages, and when it ends.
#[derive(Args, Debug)]
pub(crate) struct ReceiveArgs {
    /// Stop after this many messages.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max: Option<u32>,
    /// Print the routing key, MQTT topic or NATS subject before each payload.
    #[arg(short, long)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

/// Subscribes with `request`, which the node answers with a token, and prints the messages.
pub(super) async fn run(request: impl AdminRequest, args: &ReceiveArgs) -> Result<(), Failure> {
    let node = Node::reach(&args.remote).await?;
    follow(&node, node.administer(request).await?, args).await
}

/// Fetches and prints the messages of the subscription `token`, until `--max` or a signal. If printing fails, it abandons the
/// subscription instead of finishing it.
#[env::boxed(?Send)]
async fn follow(node: &Node, token: String, args: &ReceiveArgs) -> Result<(), Failure> {
    let ask = |next| {
        node.administer::<Vec<ReceivedMessage>>(InsightRequest::Receive(token.clone(), next))
    };
    let mut signals = StopSignals::listen()?;
    let mut left = args.max;
    eprintln!("subscribed");
    while left != Some(0) {
        let mut asking = std::pin::pin!(ask(NextAction::Take(left.unwrap_or(u32::MAX))));
        let mut messages = tokio::select! {
            messages = &mut asking => messages?,
            () = signals.asked() => {
                left = Some(0);
                let unanswered = || Failure::failed("the node does not answer");
                timeout(STOP_WAIT, asking).await.ok_or_else(unanswered)??
            }
        };

        // A queue gives no more than the command has asked for, so this drops only copies.
        if let Some(count) = left.filter(|it| *it > 0) {
            messages.truncate(count as usize);
            left = Some(count - u32::try_from(messages.len()).unwrap_or(count));
        }

        let printed = tokio::select! {
            printed = print_aside(messages, args) => printed,
            () = async { signals.asked().await; left = Some(0); sleep(STOP_WAIT).await } => {
                Err(Failure::failed("the output is blocked"))
            }
        };
        if printed.is_err() {
            drop(timeout(STOP_WAIT, ask(NextAction::Abandon)).await);
            return printed;
        }
    }
    ask(NextAction::Finish).await.map(drop)
}

/// Whether the output is a pipe. Its reader can drop what it has read, as `head` does.
#[cfg(any(feature = "amqp", feature = "stomp"))]
pub(super) fn is_piped() -> bool {
    use rustix::fs::{FileType, fstat};
    fstat(std::io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Fifo)
}

/// Prints on a thread of its own, so that a blocked output does not hold up signals.
async fn print_aside(messages: Vec<ReceivedMessage>, args: &ReceiveArgs) -> Result<(), Failure> {
    let format = args.remote.output;
    let is_verbose = args.verbose;
    let (done, outcome) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || done.send(print(&messages, format, is_verbose)))?;
    Ok(outcome.await.map_err(|_| Failure::failed("the output has failed"))??)
}

/// Prints received messages as lines of JSON, or as their payloads. With `is_verbose`, a payload follows the name that it was published
/// under. Escapes control characters for a terminal.
fn print(
    messages: &[ReceivedMessage],
    format: OutputFormat,
    is_verbose: bool,
) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    for ReceivedMessage { name, headers, payload } in messages {
        if format == OutputFormat::Json {
            let headers =
                record_json::headers(headers.iter().map(|it| (&*it.0, Some(it.1.as_bytes()))));
            let mut line =
                Map::from_iter([("name".to_owned(), json!(name)), ("headers".to_owned(), headers)]);
            record_json::put_bytes(&mut line, "payload", Some(payload));
            let is_terminal = out.is_terminal();
            writeln!(
                output::EscapingWriter { out: &mut out, is_terminal },
                "{}",
                Value::Object(line)
            )?;
            continue;
        }
        if is_verbose {
            write!(out, "{} ", output::harmless(name))?;
        }
        if out.is_terminal() {
            writeln!(out, "{}", output::harmless(&String::from_utf8_lossy(payload)))?;
        } else {
            out.write_all(&[&payload[..], b"\n"].concat())?;
        }
    }
    out.flush()
}
