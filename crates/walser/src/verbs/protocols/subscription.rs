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
use crate::cli::connection::ConnectionArgs;
use crate::failure::Failure;
use crate::output;
use crate::verbs::recover::NodeClient;
use crate::verbs::{StopSignals, record_json};

/// How long a command that is asked to stop waits for the node, or for its output.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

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
    pub(crate) connection: ConnectionArgs,
}

/// Subscribes with `request`, to which the node responds with a token, and prints the messages.
pub(super) async fn run(request: impl AdminRequest, args: &ReceiveArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(&args.connection).await?;
    print_subscription(&node, node.call_admin(request).await?, args).await
}

/// Fetches and prints the messages of the subscription `token`, which the node keeps for this
/// command, until `--max` or a signal. If printing fails, it abandons the subscription instead of
/// finishing it, which tells the node that the last messages were not printed.
#[env::boxed(?Send)]
async fn print_subscription(
    node: &NodeClient,
    token: String,
    args: &ReceiveArgs,
) -> Result<(), Failure> {
    let receive = |action| {
        node.call_admin::<Vec<ReceivedMessage>>(InsightRequest::Receive(token.clone(), action))
    };
    let mut signals = StopSignals::listen()?;
    let mut remaining_count = args.max;
    eprintln!("subscribed");
    while remaining_count != Some(0) {
        let mut request = std::pin::pin!(receive(NextAction::Take(
            remaining_count.unwrap_or(u32::MAX)
        )));
        let mut messages = tokio::select! {
            messages = &mut request => messages?,
            () = signals.recv() => {
                // The node may have taken messages from a queue already, so the pending request is
                // still awaited.
                remaining_count = Some(0);
                let no_response = || Failure::failed("the node does not answer");
                timeout(STOP_TIMEOUT, request).await.ok_or_else(no_response)??
            }
        };

        // A queue gives no more than the command has asked for, so this drops only copies.
        if let Some(count) = remaining_count.filter(|remaining| *remaining > 0) {
            messages.truncate(count as usize);
            remaining_count = Some(count - u32::try_from(messages.len()).unwrap_or(count));
        }

        let print_result = tokio::select! {
            print_result = print_on_thread(messages, args) => print_result,
            () = async { signals.recv().await; remaining_count = Some(0); sleep(STOP_TIMEOUT).await } => {
                Err(Failure::failed("the output is blocked"))
            }
        };
        if print_result.is_err() {
            drop(timeout(STOP_TIMEOUT, receive(NextAction::Abandon)).await);
            return print_result;
        }
    }
    receive(NextAction::Finish).await.map(drop)
}

/// Whether the output is a pipe. Its reader can drop what it has read, as `head` does.
#[cfg(any(feature = "amqp", feature = "stomp"))]
pub(super) fn is_piped() -> bool {
    use rustix::fs::{FileType, fstat};
    fstat(std::io::stdout())
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

/// Prints on a thread of its own, so that a blocked output does not hold up signals.
async fn print_on_thread(
    messages: Vec<ReceivedMessage>,
    args: &ReceiveArgs,
) -> Result<(), Failure> {
    let format = args.connection.output;
    let payload_label = if args.verbose {
        PayloadLabel::Name
    } else {
        PayloadLabel::None
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .spawn(move || sender.send(print_messages(&messages, format, payload_label)))?;
    Ok(receiver
        .await
        .map_err(|_| Failure::failed("the output has failed"))??)
}

/// What the text output prints before each payload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PayloadLabel {
    None,
    /// The routing key, MQTT topic or NATS subject.
    Name,
}

/// Prints received messages as lines of JSON, or as their payloads. A message's name is the routing
/// key, MQTT topic or NATS subject that it was published under. Escapes control characters for a
/// terminal.
fn print_messages(
    messages: &[ReceivedMessage],
    format: OutputFormat,
    payload_label: PayloadLabel,
) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    for ReceivedMessage {
        name,
        headers,
        payload,
    } in messages
    {
        if format == OutputFormat::Json {
            let headers = record_json::headers_json(
                headers
                    .iter()
                    .map(|(name, value)| (&**name, Some(value.as_bytes()))),
            );
            let mut line = Map::from_iter([
                ("name".to_owned(), json!(name)),
                ("headers".to_owned(), headers),
            ]);
            record_json::insert_bytes(&mut line, "payload", Some(payload));
            let is_terminal = out.is_terminal();
            writeln!(
                output::EscapingWriter {
                    inner: &mut out,
                    is_terminal
                },
                "{}",
                Value::Object(line)
            )?;
            continue;
        }
        if payload_label == PayloadLabel::Name {
            write!(out, "{} ", output::escape_control_chars(name))?;
        }
        if out.is_terminal() {
            writeln!(
                out,
                "{}",
                output::escape_control_chars(&String::from_utf8_lossy(payload))
            )?;
        } else {
            out.write_all(&[&payload[..], b"\n"].concat())?;
        }
    }
    out.flush()
}
