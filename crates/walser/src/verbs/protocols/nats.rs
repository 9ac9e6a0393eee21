//! `walser service ...` and `walser nats ...`

pub(crate) mod args;

use std::io::{IsTerminal, Write};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use nats::Reply;
use nats::admin::instances::Instance;
use nats::admin::request::NatsRequest;
use nats::admin::{LiveActor, Service};
use serde_json::{Map, Value, json};
use subjects::headers;
use subjects::service::{Keyed, Mode, Per};

use self::args::{CallArgs, DeclareArgs, NatsVerb, ServiceVerb};
use crate::cli::OutputFormat;
use crate::cli::connection::ConnectionArgs;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::recover::NodeClient;

/// Runs a `walser service` command, which declares, deletes, inspects or calls services on NATS
/// subjects.
#[env::boxed(?Send)]
pub(crate) async fn run_service(verb: ServiceVerb) -> Result<(), Failure> {
    match verb {
        ServiceVerb::Declare(args) => {
            send_change(
                &args.connection,
                NatsRequest::Declare(args.pattern.clone(), service_mode(&args)),
                "declared",
            )
            .await
        }
        ServiceVerb::Delete {
            pattern,
            purge,
            consent,
            connection,
        } => {
            if purge {
                crate::verbs::backlogs::Backlogs::fetch_for_consumer(
                    &connection,
                    "reminders",
                    &pattern,
                )
                .await
                .with_messages()
                .warn_and_confirm("this drops", consent)?;
            }
            if crate::verbs::backlogs::stop_if_dry_run(consent) {
                return Ok(());
            }
            send_change(&connection, NatsRequest::Delete(pattern, purge), "deleted").await
        }
        ServiceVerb::List(connection) => list_services(&connection).await,
        ServiceVerb::Instances(connection) => list_instances(&connection).await,
        ServiceVerb::Actors {
            pattern,
            max,
            connection,
        } => {
            let mut rows = Rows::new(&["key", "worker", "waiting"]);
            for actor in NodeClient::connect(&connection)
                .await?
                .call_admin::<Vec<LiveActor>>(NatsRequest::Actors(pattern, max))
                .await?
            {
                rows.push([json!(actor.key), json!(actor.worker), json!(actor.waiting)]);
            }
            Ok(rows.print(connection.output)?)
        }
        ServiceVerb::State {
            subject,
            connection,
        } => print_actor_state(subject, &connection).await,
        ServiceVerb::Call(args) => call_service(args).await,
    }
}

/// Runs a `walser nats` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: NatsVerb) -> Result<(), Failure> {
    match verb {
        NatsVerb::Publish {
            subject,
            payload,
            header,
            connection,
        } => {
            send_change(
                &connection,
                NatsRequest::Publish(subject, header, payload.into_vec()),
                "published",
            )
            .await
        }
        NatsVerb::Subscribe { filter, receive } => {
            super::subscription::run(NatsRequest::Subscribe(filter), &receive).await
        }
    }
}

/// Converts the flags of `walser service declare` to the mode of a NATS service. It stores its
/// messages in a topic, calls a worker at an interval, or routes calls to actors: one for the whole
/// service, for each session, or for each key.
fn service_mode(args: &DeclareArgs) -> Mode {
    let to_millis = |duration: Duration| duration.as_millis().try_into().unwrap_or(u64::MAX);
    let actor_mode = |actor_scope| {
        Mode::Keyed(Keyed::with(
            actor_scope,
            args.durable,
            args.idle.map(to_millis),
            args.timeout.map(to_millis),
            args.mailbox,
        ))
    };
    match (&args.topic, args.every) {
        (Some(topic), _) => Mode::Bound(topic.as_str().into()),
        (_, Some(every)) => Mode::Timed {
            every_ms: to_millis(every),
            mutes_empty: args.mute_empty,
        },
        _ if args.serial => actor_mode(Per::Service),
        _ if args.per_session => actor_mode(Per::Session),
        _ => actor_mode(Per::Key),
    }
}

/// Formats the options of a NATS service's mode as the flags of `walser service declare`. `Keyed`
/// is a service with actors, `Timed` one that calls a worker at an interval, and `Bound` one that
/// stores its messages in a topic.
fn format_mode_flags(mode: &Mode) -> String {
    let format_duration = |ms: u64| {
        format!("{:#}", jiff::SignedDuration::from_millis(ms.cast_signed())).replace(' ', "")
    };
    match mode {
        Mode::Keyed(options) => format!(
            "--idle {} --timeout {} --mailbox {}",
            format_duration(options.idle_ms),
            format_duration(options.timeout_ms),
            options.mailbox
        ),
        Mode::Timed {
            every_ms,
            mutes_empty,
        } => format!(
            "--every {}{}",
            format_duration(*every_ms),
            if *mutes_empty { " --mute-empty" } else { "" }
        ),
        Mode::Bound(topic) => format!("--topic {topic}"),
    }
}

/// Sends a request without a result, and prints `outcome`, a word such as "declared".
async fn send_change(
    connection: &ConnectionArgs,
    request: NatsRequest,
    outcome: &str,
) -> Result<(), Failure> {
    NodeClient::connect(connection)
        .await?
        .call_admin::<()>(request)
        .await?;
    Ok(output::print_json_or_text(
        connection.output,
        &json!({ outcome: true }),
        &format!("{outcome}\n"),
    )?)
}

/// Prints a table of the declared NATS services, with their workers, live actors or timers, waiting
/// calls and call statistics.
async fn list_services(connection: &ConnectionArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&[
        "pattern",
        "kind",
        "workers",
        "live",
        "waiting",
        "calls",
        "errors",
        "calls per second",
        "options",
    ]);
    for service in NodeClient::connect(connection)
        .await?
        .call_admin::<Vec<Service>>(NatsRequest::List)
        .await?
    {
        rows.push([
            json!(service.pattern),
            json!(service.mode.kind()),
            json!(service.workers),
            json!(service.live),
            json!(service.waiting),
            json!(service.calls),
            json!(service.errors),
            json!((service.calls_per_second * 10.0).round() / 10.0),
            json!(format_mode_flags(&service.mode)),
        ]);
    }
    Ok(rows.print(connection.output)?)
}

/// Prints a row for each endpoint of each running application that uses the NATS services API. An
/// instance without endpoints gets one row.
async fn list_instances(connection: &ConnectionArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&[
        "name",
        "version",
        "id",
        "subject",
        "requests",
        "errors",
        "last error",
    ]);
    for instance in NodeClient::connect(connection)
        .await?
        .call_admin::<Vec<Instance>>(NatsRequest::Instances)
        .await?
    {
        for endpoint in instance
            .endpoints
            .filter(|endpoints| !endpoints.is_empty())
            .unwrap_or_else(|| vec![Default::default()])
        {
            let [name, version, id] =
                [&instance.name, &instance.version, &instance.id].map(|text| json!(text));
            rows.push([
                name,
                version,
                id,
                json!(endpoint.subject),
                json!(endpoint.num_requests),
                json!(endpoint.num_errors),
                json!(endpoint.last_error),
            ]);
        }
    }
    Ok(rows.print(connection.output)?)
}

/// Prints the stored state and the reminders, which are durable timers, of the actor that the NATS
/// `subject` reaches.
async fn print_actor_state(subject: String, connection: &ConnectionArgs) -> Result<(), Failure> {
    let nats::ActorState { state, reminders } = NodeClient::connect(connection)
        .await?
        .call_admin(NatsRequest::State(subject))
        .await?;
    let mut rows = Rows::new(&["reminder", "due"]);
    for (name, due_ms) in reminders {
        rows.push([
            json!(name),
            json!(
                jiff::Timestamp::from_millisecond(due_ms)
                    .ok()
                    .map(|time| format!("{time:.3}"))
            ),
        ]);
    }

    let mut document = Map::from_iter([("reminders".to_owned(), rows.to_json())]);
    crate::verbs::record_json::insert_bytes(&mut document, "state", state.as_deref());
    let text = state.map_or("no state".to_owned(), |bytes| {
        output::escape_control_chars(&String::from_utf8_lossy(&bytes))
    });
    let table = if rows.is_empty() {
        String::new()
    } else {
        format!("\n{}", rows.to_table())
    };
    Ok(output::print_json_or_text(
        connection.output,
        &document.into(),
        &format!("{text}\n{table}"),
    )?)
}

/// Sends a request to a NATS subject, and prints the reply. Fails if the reply has an error code in
/// its headers.
async fn call_service(
    CallArgs {
        subject,
        payload,
        mut header,
        id,
        wait,
        connection,
    }: CallArgs,
) -> Result<(), Failure> {
    header.extend(id.map(|id| (headers::MESSAGE_ID.to_owned(), id)));
    let request = NatsRequest::Request(subject, header, payload.into_vec(), wait);
    let Reply {
        headers: header_block,
        payload,
    } = NodeClient::connect(&connection)
        .await?
        .call_admin_with_wait(request, wait)
        .await?;
    let text = String::from_utf8_lossy(&payload);

    match connection.output {
        OutputFormat::Json => {
            let lossy = |bytes| String::from_utf8_lossy(bytes).into_owned();
            let header_map: Map<String, Value> = headers::entries(&header_block)
                .map(|(name, value)| (lossy(name), lossy(value).into()))
                .collect();
            output::print_json(&json!({"headers": header_map, "payload": text}))?;
        }
        _ if payload.is_empty() => {}
        _ if std::io::stdout().is_terminal() => {
            text.lines()
                .try_for_each(|line| output::print(&(output::escape_control_chars(line) + "\n")))?;
        }
        _ => std::io::stdout().write_all(&[&payload[..], b"\n"].concat())?,
    }

    match headers::get(&header_block, headers::ERROR_CODE) {
        None => Ok(()),
        Some(code) => {
            let reason = headers::get(&header_block, headers::ERROR).unwrap_or_default();
            Err(Failure::failed(output::escape_control_chars(&format!(
                "the call failed with {code}: {reason}"
            ))))
        }
    }
}
