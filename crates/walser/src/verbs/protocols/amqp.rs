//! `walser amqp ...`

pub(crate) mod args;

use amqp::admin::definitions::{Arguments, BindingDefinition, ExchangeDefinition, QueueDefinition};
use amqp::admin::import::ImportReport;
use amqp::admin::policies::PolicyDefinition;
use amqp::admin::request::AmqpRequest;
use amqp::admin::{LISTED_MAX, QueueView};
use broker::topology::QueueType;
use serde_json::{Value, json};

use self::args::{
    AmqpVerb, BindArgs, ExchangeVerb, HostVerb, HostsArgs, ImportDefinitionsArgs, ListQueuesArgs,
    NameArgs, PolicyVerb, PublishMessageArgs, QueueVerb, SetPolicyArgs,
};
use super::importing;
use crate::cli::preview::{LossConsent, WithConsent};
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::recover::Node;
use crate::verbs::waiting::{self, Backlogs};

#[env::boxed(?Send)]
pub(crate) async fn run(verb: AmqpVerb) -> Result<(), Failure> {
    match verb {
        AmqpVerb::Queues(args) => queues(&args).await,
        AmqpVerb::Consumers(args) => consumers(&args).await,
        AmqpVerb::Publish(PublishMessageArgs { key, body, exchange, header, of }) => {
            let headers = header.into_iter().collect();
            let message = amqp::admin::publishing::AmqpMessage {
                vhost: of.vhost,
                exchange,
                key,
                headers,
                body,
            };
            Node::reach(&of.remote).await?.administer::<()>(AmqpRequest::Publish(message)).await?;
            Ok(output::report(of.remote.output, &json!({ "published": true }), "published\n")?)
        }
        AmqpVerb::Consume(args) => {
            if args.exchange.is_none()
                && args.receive.max.is_none()
                && super::subscription::is_piped()
            {
                return Err(Failure::usage(
                    "a pipe can drop messages that have left the queue: say with --max how many to take, or look at them with 'walser backlog --peek'",
                ));
            }
            let request = AmqpRequest::Consume(args.vhost, args.exchange, args.name);
            super::subscription::run(request, &args.receive).await
        }
        AmqpVerb::Exchanges(args) => exchanges(args).await,
        AmqpVerb::Bindings(args) => bindings(args).await,
        AmqpVerb::Queue(QueueVerb::Declare(args)) => {
            let NameArgs { name, of } = args.queue;
            let arguments = args.arguments.into_iter().collect();
            let queue = QueueDefinition {
                vhost: of.vhost,
                name,
                durable: true,
                auto_delete: false,
                arguments,
            };
            change(&of.remote, AmqpRequest::DeclareQueue(queue), "declared").await
        }
        AmqpVerb::Queue(QueueVerb::Purge(args)) => {
            drop_queued(args, AmqpRequest::Purge, "purged").await
        }
        AmqpVerb::Queue(QueueVerb::Delete(args)) => {
            drop_queued(args, AmqpRequest::DeleteQueue, "deleted").await
        }
        AmqpVerb::Exchange(ExchangeVerb::Declare(args)) => {
            let NameArgs { name, of } = args.exchange;
            let arguments = args.arguments.into_iter().collect();
            let exchange = ExchangeDefinition {
                vhost: of.vhost,
                name,
                kind: args.kind,
                durable: true,
                auto_delete: false,
                internal: false,
                arguments,
            };
            change(&of.remote, AmqpRequest::DeclareExchange(exchange), "declared").await
        }
        AmqpVerb::Exchange(ExchangeVerb::Delete(NameArgs { name, of })) => {
            change(&of.remote, AmqpRequest::DeleteExchange(of.vhost, name), "deleted").await
        }
        AmqpVerb::Bind(args) => {
            change(&args.of.remote, AmqpRequest::SetBinding(binding(&args), true), "bound").await
        }
        AmqpVerb::Unbind(args) => {
            change(&args.of.remote, AmqpRequest::SetBinding(binding(&args), false), "unbound").await
        }
        AmqpVerb::Vhost(HostVerb::Add { host, default_queue_type: None }) => {
            change(&host.remote, AmqpRequest::AddHost(host.name), "added").await
        }
        AmqpVerb::Vhost(HostVerb::Add { host, default_queue_type: Some(kind) }) => {
            let is_new: bool = Node::reach(&host.remote)
                .await?
                .administer(AmqpRequest::AddHost(host.name.clone()))
                .await?;
            let request = AmqpRequest::SetDefaultType(host.name, kind);
            let is_changed: bool = Node::reach(&host.remote).await?.administer(request).await?;
            let text = if is_new {
                "added\n"
            } else if is_changed {
                "changed\n"
            } else {
                "nothing to change\n"
            };

            Ok(output::report(
                host.remote.output,
                &json!({ "added": is_new, "changed": is_changed }),
                text,
            )?)
        }
        AmqpVerb::Vhost(HostVerb::Delete(args)) => {
            change(&args.remote, AmqpRequest::DeleteHost(args.name), "deleted").await
        }
        AmqpVerb::Vhost(HostVerb::List(remote)) => {
            let mut rows = Rows::new(&["vhost"]);
            Node::reach(&remote)
                .await?
                .administer::<Vec<Value>>(AmqpRequest::Hosts)
                .await?
                .into_iter()
                .for_each(|it| rows.push([it]));
            Ok(rows.print(remote.output)?)
        }
        AmqpVerb::Import(args) => import(args).await,
        AmqpVerb::Export(HostsArgs { vhost, remote }) => {
            let file: Value =
                Node::reach(&remote).await?.administer(AmqpRequest::Export(vhost)).await?;
            for note in
                file["walser_notes"].as_array().into_iter().flatten().filter_map(Value::as_str)
            {
                eprintln!("warning: {}", output::harmless(note));
            }
            Ok(output::print_json(&file)?)
        }
        AmqpVerb::Policy(verb) => policy(verb).await,
    }
}

/// Sends a request that changes the topology. Prints the past participle `outcome`, or that there was nothing to change.
async fn change(remote: &Remote, request: AmqpRequest, outcome: &str) -> Result<(), Failure> {
    let has_changed =
        Node::reach(remote).await?.administer::<Option<bool>>(request).await?.unwrap_or(true);
    Ok(output::report(
        remote.output,
        &json!({ outcome: has_changed }),
        &format!("{}\n", if has_changed { outcome } else { "nothing to change" }),
    )?)
}

/// Sends a request that purges or deletes a queue, and prints `outcome` with the number of dropped messages.
async fn drop_messages(
    remote: &Remote,
    request: AmqpRequest,
    outcome: &str,
) -> Result<(), Failure> {
    let count: u64 = Node::reach(remote).await?.administer(request).await?;
    let text = format!("{outcome}; messages that waited: {}\n", output::thousands(count));
    Ok(output::report(remote.output, &json!({ outcome: true, "messages": count }), &text)?)
}

fn binding(args: &BindArgs) -> BindingDefinition {
    BindingDefinition {
        vhost: args.of.vhost.clone(),
        source: args.source.clone(),
        destination: args.destination.clone(),
        destination_type: if args.to_exchange { "exchange" } else { "queue" }.to_owned(),
        routing_key: args.key.clone(),
        arguments: args.arguments.iter().cloned().collect(),
    }
}

fn shown(arguments: Arguments) -> Value {
    if arguments.is_empty() { Value::Null } else { arguments.into() }
}

/// The names of the flags that are set, as a JSON array.
fn flags<const N: usize>(flags: [(&str, bool); N]) -> Value {
    flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect()
}

/// Fetches all queues that match the arguments, page by page.
async fn all_queues(
    ListQueuesArgs { prefix, of }: &ListQueuesArgs,
) -> Result<Vec<QueueView>, Failure> {
    let node = Node::reach(&of.remote).await?;
    let mut all = Vec::<QueueView>::new();
    loop {
        let after = all
            .last()
            .map(|it| (it.definition.vhost.clone(), it.definition.name.clone()))
            .unwrap_or_default();
        let page: Vec<QueueView> = node
            .administer(AmqpRequest::Queues(of.vhost.clone(), prefix.clone(), after, LISTED_MAX))
            .await?;
        let is_last = page.len() < LISTED_MAX;
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}

/// Prints a table of the AMQP queues, with their message counts, flags and policies.
async fn queues(args: &ListQueuesArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&[
        "vhost",
        "name",
        "ready",
        "unacknowledged",
        "consumers",
        "topic",
        "flags",
        "arguments",
        "policy",
    ]);
    for QueueView { definition: it, is_exclusive, topic, owns_topic, policy, depth } in
        all_queues(args).await?
    {
        let counts =
            depth.map(|it| [json!(it.ready), json!(it.unacknowledged), json!(it.consumers.len())]);
        let [ready, unacknowledged, consumers] = counts.unwrap_or_default();
        let flags = flags([
            ("durable", it.durable),
            ("exclusive", is_exclusive),
            ("auto-delete", it.auto_delete),
            ("on-existing-topic", !owns_topic),
        ]);

        rows.push([
            json!(it.vhost),
            json!(it.name),
            ready,
            unacknowledged,
            consumers,
            json!(topic),
            flags,
            shown(it.arguments),
            json!(policy),
        ]);
    }
    Ok(rows.print(args.of.remote.output)?)
}

/// Prints a table of the consumers of the AMQP queues.
async fn consumers(args: &ListQueuesArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&["vhost", "queue", "tag", "user", "address", "node"]);
    for QueueView { definition: queue, depth, .. } in all_queues(args).await? {
        for it in depth.unwrap_or_default().consumers {
            rows.push([
                json!(queue.vhost),
                json!(queue.name),
                json!(it.tag),
                json!(it.user),
                json!(it.address),
                json!(it.node),
            ]);
        }
    }
    Ok(rows.print(args.of.remote.output)?)
}

/// Prints a table of the AMQP exchanges.
async fn exchanges(HostsArgs { vhost, remote }: HostsArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&["vhost", "name", "type", "flags", "arguments"]);
    for it in Node::reach(&remote)
        .await?
        .administer::<Vec<ExchangeDefinition>>(AmqpRequest::Exchanges(vhost))
        .await?
    {
        let flags = flags([
            ("durable", it.durable),
            ("auto-delete", it.auto_delete),
            ("internal", it.internal),
        ]);
        rows.push([json!(it.vhost), json!(it.name), json!(it.kind), flags, shown(it.arguments)]);
    }
    Ok(rows.print(remote.output)?)
}

/// Prints a table of the AMQP bindings.
async fn bindings(HostsArgs { vhost, remote }: HostsArgs) -> Result<(), Failure> {
    let mut rows =
        Rows::new(&["vhost", "source", "key", "destination", "destination type", "arguments"]);
    for it in Node::reach(&remote)
        .await?
        .administer::<Vec<BindingDefinition>>(AmqpRequest::Bindings(vhost))
        .await?
    {
        rows.push([
            json!(it.vhost),
            json!(it.source),
            json!(it.routing_key),
            json!(it.destination),
            json!(it.destination_type),
            shown(it.arguments),
        ]);
    }
    Ok(rows.print(remote.output)?)
}

/// Lists, sets or deletes AMQP policies. Before a change, warns of keys without effect and of messages that may be dropped.
async fn policy(verb: PolicyVerb) -> Result<(), Failure> {
    match verb {
        PolicyVerb::List(HostsArgs { vhost, remote }) => {
            let mut rows =
                Rows::new(&["vhost", "name", "pattern", "apply to", "priority", "definition"]);
            for it in Node::reach(&remote)
                .await?
                .administer::<Vec<PolicyDefinition>>(AmqpRequest::Policies(vhost))
                .await?
            {
                rows.push([
                    json!(it.vhost),
                    json!(it.name),
                    json!(it.pattern),
                    json!(it.apply_to),
                    json!(it.priority),
                    shown(it.definition),
                ]);
            }
            Ok(rows.print(remote.output)?)
        }
        PolicyVerb::Set(WithConsent { args, consent }) => {
            let SetPolicyArgs { policy: NameArgs { name, of }, pattern, keys, apply_to, priority } =
                args;
            let policy = PolicyDefinition {
                vhost: of.vhost,
                name,
                pattern,
                apply_to,
                priority,
                definition: keys.into_iter().collect(),
            };

            if let Ok(policy) = policy.policy() {
                policy.unserved().for_each(|it| {
                    eprintln!("warning: the key {} has no effect", output::harmless(&it));
                });
                for kind in [QueueType::Classic, QueueType::Quorum] {
                    if let Some(key) = policy.lacked_key(kind) {
                        eprintln!(
                            "warning: as in RabbitMQ, a policy with the key {} applies to no {} queue",
                            output::harmless(&key),
                            kind.name()
                        );
                    }
                }
            }

            confirm_limits(&of.remote, std::slice::from_ref(&policy), consent).await?;
            if waiting::ends_as_dry_run(consent.dry_run) {
                return Ok(());
            }
            change(&of.remote, AmqpRequest::SetPolicy(policy), "set").await
        }
        PolicyVerb::Delete(WithConsent { args: NameArgs { name, of }, consent }) => {
            let listing = AmqpRequest::Policies(Some(of.vhost.clone()));
            let known: Vec<PolicyDefinition> =
                Node::reach(&of.remote).await?.administer(listing).await.unwrap_or_default();
            if let Some(policy) = known
                .iter()
                .find(|it| it.name == name && it.definition.contains_key("dead-letter-exchange"))
            {
                let readers =
                    Backlogs::all(&of.remote).await.filter(|it| covers(policy, it)).with_messages();
                readers.confirm("without the policy's dead-letter exchange, messages that expire or are rejected from now on are dropped in", consent)?;
            }

            if waiting::ends_as_dry_run(consent.dry_run) {
                return Ok(());
            }
            change(&of.remote, AmqpRequest::DeletePolicy(of.vhost, name), "deleted").await
        }
    }
}

/// Purges or deletes a queue, after the consent that its messages need.
async fn drop_queued(
    WithConsent { args: NameArgs { name, of }, consent }: WithConsent<NameArgs>,
    request: fn(String, String) -> AmqpRequest,
    outcome: &str,
) -> Result<(), Failure> {
    let topic = amqp::naming::topic_of(&of.vhost, &name);
    let backlogs = Backlogs::of_topic(&of.remote, &topic).await.filter(|it| it.kind == "queue");
    // A stream has no backlog, because it keeps what its consumers have read.
    let stream_length = if backlogs.items.is_empty() {
        let view =
            waiting::ask(&of.remote, AmqpRequest::Queue(of.vhost.clone(), name.clone())).await;
        view.filter(|it: &QueueView| it.owns_topic).and_then(|it| it.depth).map_or(0, |it| it.ready)
    } else {
        0
    };
    if stream_length > 0 {
        waiting::warn(
            "this drops",
            vec![format!("the {stream_length} messages of the stream '{name}'")],
        );
        waiting::confirm_loss(consent)?;
    } else {
        backlogs.confirm("this can drop the messages of", consent)?;
    }
    if waiting::ends_as_dry_run(consent.dry_run) {
        return Ok(());
    }
    drop_messages(&of.remote, request(of.vhost.clone(), name), outcome).await
}

/// Whether `reader` is the backlog of a queue that the policy's pattern matches. Another policy may still take precedence.
fn covers(definition: &PolicyDefinition, reader: &insight::Backlog) -> bool {
    let prefix =
        if definition.vhost == "/" { String::new() } else { format!("{}/", definition.vhost) };
    let name = reader.reader.strip_prefix(&prefix).filter(|name| {
        reader.kind == "queue"
            && reader.topic == Some(amqp::naming::topic_of(&definition.vhost, name))
    });
    name.is_some_and(|name| definition.policy().is_ok_and(|it| it.pattern.is_match(name)))
}

/// Lists the queues whose waiting messages the limits in `policies` can drop, and asks for consent if there are any.
async fn confirm_limits(
    remote: &Remote,
    policies: &[PolicyDefinition],
    consent: LossConsent,
) -> Result<(), Failure> {
    const LIMITS: [&str; 4] = ["delivery-limit", "expires", "max-length", "max-length-bytes"];
    for policy in policies.iter().filter(|it| it.definition.contains_key("max-age")) {
        let name = output::harmless(&policy.name);
        eprintln!(
            "warning: the policy {name} deletes the older messages of each stream queue that it matches"
        );
    }

    let limiting = Vec::from_iter(
        policies.iter().filter(|it| LIMITS.iter().any(|key| it.definition.contains_key(*key))),
    );
    if !limiting.is_empty() {
        let readers = Backlogs::all(remote)
            .await
            .with_messages()
            .filter(|reader| limiting.iter().any(|it| covers(it, reader)));
        readers.confirm("the limits of a policy can drop messages of", consent)?;
    }
    Ok(())
}

/// Removes users, permissions, policies and default queue types from a definitions file.
fn keep_topology(definitions: &mut Value) {
    let Some(sections) = definitions.as_object_mut() else { return };
    sections
        .retain(|name, _| ["vhosts", "exchanges", "queues", "bindings"].contains(&name.as_str()));

    let hosts = sections.get_mut("vhosts").and_then(Value::as_array_mut).into_iter().flatten();
    for host in hosts.filter_map(Value::as_object_mut) {
        host.retain(|key, _| key == "name");
    }
}

/// The policies of a definitions file. Those without a virtual host get `vhost`.
fn policies_in(definitions: &Value, vhost: &str) -> Vec<PolicyDefinition> {
    let entries = definitions["policies"].as_array().into_iter().flatten();
    let read = |entry: &Value| {
        let mut fields = entry.as_object()?.clone();
        fields.entry("vhost").or_insert(json!(vhost));
        serde_json::from_value(fields.into()).ok()
    };
    entries.filter_map(read).collect()
}

/// Imports a definitions file of RabbitMQ. A dry run comes first, so that the user sees what would be left out before anything changes.
async fn import(
    ImportDefinitionsArgs { file, vhost, topology_only, consent, remote }: ImportDefinitionsArgs,
) -> Result<(), Failure> {
    let is_lossy = false;
    let mut definitions: Value = serde_json::from_str(&importing::read(&file, is_lossy)?)
        .map_err(|it| Failure::usage(format!("{}: the file is no JSON: {it}", file.display())))?;
    if topology_only {
        keep_topology(&mut definitions);
    }
    let loss_consent = LossConsent { yes: consent.yes, dry_run: consent.dry_run };
    confirm_limits(&remote, &policies_in(&definitions, &vhost), loss_consent).await?;

    let node = Node::reach(&remote).await?;
    let rehearsal = AmqpRequest::Rehearse(definitions.clone(), vhost.clone());
    // A user who may only declare gets no dry run.
    let mut imported: ImportReport = match node.administer(rehearsal).await {
        Err(_) if !consent.dry_run => ImportReport::default(),
        planned => planned?,
    };
    let refusals =
        imported.refused.iter().filter(|_| !consent.dry_run).map(|it| format!("refused: {it}"));
    if importing::may_begin(&consent, imported.notes.iter().cloned().chain(refusals))? {
        imported = node.administer(AmqpRequest::Import(definitions, vhost)).await?;
    }
    let mut text = format!(
        "{} added, {} unchanged, {} refused\n",
        imported.added,
        imported.unchanged,
        imported.refused.len()
    );
    if !imported.left_out.is_empty() {
        let sections = Vec::from_iter(
            imported.left_out.iter().map(|(name, count)| format!("{name} ({count})")),
        );
        text += &format!("left out: {}\n", sections.join(", "));
    }
    text += if consent.dry_run { importing::DRY_RUN } else { "" };
    output::report(remote.output, &json!(imported), &text)?;
    Failure::all(imported.refused.into_iter().map(Failure::failed).collect())
}
