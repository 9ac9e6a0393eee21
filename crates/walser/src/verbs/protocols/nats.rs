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
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::recover::Node;

/// Runs a `walser service` command, which declares, deletes, inspects or calls services on NATS subjects.
#[env::boxed(?Send)]
pub(crate) async fn run_service(verb: ServiceVerb) -> Result<(), Failure> {
    match verb {
        ServiceVerb::Declare(args) => {
            change(
                &args.remote,
                NatsRequest::Declare(args.pattern.clone(), mode_of(&args)),
                "declared",
            )
            .await
        }
        ServiceVerb::Delete { pattern, purge, consent, remote } => {
            if purge {
                crate::verbs::waiting::Backlogs::named(&remote, "reminders", &pattern)
                    .await
                    .with_messages()
                    .confirm("this drops", consent)?;
            }
            if crate::verbs::waiting::ends_as_dry_run(consent.dry_run) {
                return Ok(());
            }
            change(&remote, NatsRequest::Delete(pattern, purge), "deleted").await
        }
        ServiceVerb::List(remote) => list(&remote).await,
        ServiceVerb::Instances(remote) => instances(&remote).await,
        ServiceVerb::Actors { pattern, max, remote } => {
            let mut rows = Rows::new(&["key", "worker", "waiting"]);
            for it in Node::reach(&remote)
                .await?
                .administer::<Vec<LiveActor>>(NatsRequest::Actors(pattern, max))
                .await?
            {
                rows.push([json!(it.key), json!(it.worker), json!(it.waiting)]);
            }
            Ok(rows.print(remote.output)?)
        }
        ServiceVerb::State { subject, remote } => state(subject, &remote).await,
        ServiceVerb::Call(args) => call(args).await,
    }
}

#[env::boxed(?Send)]
pub(crate) async fn run(verb: NatsVerb) -> Result<(), Failure> {
    match verb {
        NatsVerb::Publish { subject, payload, header, remote } => {
            change(&remote, NatsRequest::Publish(subject, header, payload.into_vec()), "published")
                .await
        }
        NatsVerb::Subscribe { filter, receive } => {
            super::subscription::run(NatsRequest::Subscribe(filter), &receive).await
        }
    }
}

/// Converts the flags of `walser service declare` to the service's mode: bound to a topic, timed, or with actors.
fn mode_of(args: &DeclareArgs) -> Mode {
    let ms = |it: Duration| it.as_millis().try_into().unwrap_or(u64::MAX);
    let actors = |per| {
        Mode::Keyed(Keyed::with(
            per,
            args.durable,
            args.idle.map(ms),
            args.timeout.map(ms),
            args.mailbox,
        ))
    };
    match (&args.topic, args.every) {
        (Some(topic), _) => Mode::Bound(topic.as_str().into()),
        (_, Some(every)) => Mode::Timed { every_ms: ms(every), mutes_empty: args.mute_empty },
        _ if args.serial => actors(Per::Service),
        _ if args.per_session => actors(Per::Session),
        _ => actors(Per::Key),
    }
}

/// Formats the options of a declaration as the flags of `service declare`.
fn options_of(mode: &Mode) -> String {
    let time = |ms: u64| {
        format!("{:#}", jiff::SignedDuration::from_millis(ms.cast_signed())).replace(' ', "")
    };
    match mode {
        Mode::Keyed(it) => format!(
            "--idle {} --timeout {} --mailbox {}",
            time(it.idle_ms),
            time(it.timeout_ms),
            it.mailbox
        ),
        Mode::Timed { every_ms, mutes_empty } => format!(
            "--every {}{}",
            time(*every_ms),
            if *mutes_empty { " --mute-empty" } else { "" }
        ),
        Mode::Bound(topic) => format!("--topic {topic}"),
    }
}

/// Sends a request without a result, and prints the past participle `outcome`.
async fn change(remote: &Remote, request: NatsRequest, outcome: &str) -> Result<(), Failure> {
    Node::reach(remote).await?.administer::<()>(request).await?;
    Ok(output::report(remote.output, &json!({ outcome: true }), &format!("{outcome}\n"))?)
}

/// Prints a table of the declared services and their statistics.
async fn list(remote: &Remote) -> Result<(), Failure> {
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
    for it in Node::reach(remote).await?.administer::<Vec<Service>>(NatsRequest::List).await? {
        rows.push([
            json!(it.pattern),
            json!(it.mode.kind()),
            json!(it.workers),
            json!(it.live),
            json!(it.waiting),
            json!(it.calls),
            json!(it.errors),
            json!((it.calls_per_second * 10.0).round() / 10.0),
            json!(options_of(&it.mode)),
        ]);
    }
    Ok(rows.print(remote.output)?)
}

/// Prints a row for each endpoint of each service instance. An instance without endpoints gets one row.
async fn instances(remote: &Remote) -> Result<(), Failure> {
    let mut rows =
        Rows::new(&["name", "version", "id", "subject", "requests", "errors", "last error"]);
    for instance in
        Node::reach(remote).await?.administer::<Vec<Instance>>(NatsRequest::Instances).await?
    {
        for it in instance
            .endpoints
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| vec![Default::default()])
        {
            let [name, version, id] =
                [&instance.name, &instance.version, &instance.id].map(|it| json!(it));
            rows.push([
                name,
                version,
                id,
                json!(it.subject),
                json!(it.num_requests),
                json!(it.num_errors),
                json!(it.last_error),
            ]);
        }
    }
    Ok(rows.print(remote.output)?)
}

/// Prints the stored state and the reminders of the actor at `subject`.
async fn state(subject: String, remote: &Remote) -> Result<(), Failure> {
    let nats::ActorState { state, reminders } =
        Node::reach(remote).await?.administer(NatsRequest::State(subject)).await?;
    let mut rows = Rows::new(&["reminder", "due"]);
    for (name, due_ms) in reminders {
        rows.push([
            json!(name),
            json!(jiff::Timestamp::from_millisecond(due_ms).ok().map(|it| format!("{it:.3}"))),
        ]);
    }

    let mut document = Map::from_iter([("reminders".to_owned(), rows.json())]);
    crate::verbs::record_json::put_bytes(&mut document, "state", state.as_deref());
    let text =
        state.map_or("no state".to_owned(), |it| output::harmless(&String::from_utf8_lossy(&it)));
    let table = if rows.is_empty() { String::new() } else { format!("\n{}", rows.table()) };
    Ok(output::report(remote.output, &document.into(), &format!("{text}\n{table}"))?)
}

/// Sends a request to a subject, and prints the reply. Fails if the reply has an error code in its headers.
async fn call(
    CallArgs { subject, payload, mut header, id, wait, remote }: CallArgs,
) -> Result<(), Failure> {
    header.extend(id.map(|it| (headers::MESSAGE_ID.to_owned(), it)));
    let request = NatsRequest::Request(subject, header, payload.into_vec(), wait);
    let Reply { headers: block, payload } =
        Node::reach(&remote).await?.administer_within(request, wait).await?;
    let text = String::from_utf8_lossy(&payload);

    match remote.output {
        OutputFormat::Json => {
            let lossy = |it| String::from_utf8_lossy(it).into_owned();
            let named: Map<String, Value> = headers::all(&block)
                .map(|(name, value)| (lossy(name), lossy(value).into()))
                .collect();
            output::print_json(&json!({"headers": named, "payload": text}))?;
        }
        _ if payload.is_empty() => {}
        _ if std::io::stdout().is_terminal() => {
            text.lines().try_for_each(|it| output::print(&(output::harmless(it) + "\n")))?;
        }
        _ => std::io::stdout().write_all(&[&payload[..], b"\n"].concat())?,
    }

    match headers::get(&block, headers::ERROR_CODE) {
        None => Ok(()),
        Some(code) => {
            let reason = headers::get(&block, headers::ERROR).unwrap_or_default();
            Err(Failure::failed(output::harmless(&format!(
                "the call failed with {code}: {reason}"
            ))))
        }
    }
}
