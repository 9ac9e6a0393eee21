//! `walser amqp ...`

pub(crate) mod args;

use amqp::admin::definitions::{Arguments, BindingDefinition, ExchangeDefinition, QueueDefinition};
use amqp::admin::import::ImportReport;
use amqp::admin::policies::PolicyDefinition;
use amqp::admin::request::AmqpRequest;
use amqp::admin::{LISTED_QUEUES_MAX, QueueView};
use broker::topology::QueueType;
use serde_json::{Value, json};

use self::args::{
    AmqpVerb, BindArgs, ExchangeVerb, HostVerb, HostsArgs, ImportDefinitionsArgs, ListQueuesArgs,
    NameArgs, PolicyVerb, PublishMessageArgs, QueueVerb, SetPolicyArgs,
};
use super::importing::{self, InvalidUtf8};
use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::{LossConsent, WithConsent};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::backlogs::{self, Backlogs};
use crate::verbs::recover::NodeClient;

/// Runs a `walser amqp` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: AmqpVerb) -> Result<(), Failure> {
    match verb {
        AmqpVerb::Queues(args) => list_queues(&args).await,
        AmqpVerb::Consumers(args) => list_consumers(&args).await,
        AmqpVerb::Publish(PublishMessageArgs {
            key,
            body,
            exchange,
            header,
            of: scope,
        }) => {
            let headers = header.into_iter().collect();
            let message = amqp::admin::publishing::AmqpMessage {
                vhost: scope.vhost,
                exchange,
                key,
                headers,
                body,
            };
            NodeClient::connect(&scope.connection)
                .await?
                .call_admin::<()>(AmqpRequest::Publish(message))
                .await?;
            Ok(output::print_json_or_text(
                scope.connection.output,
                &json!({ "published": true }),
                "published\n",
            )?)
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
        AmqpVerb::Exchanges(args) => list_exchanges(args).await,
        AmqpVerb::Bindings(args) => list_bindings(args).await,
        AmqpVerb::Queue(QueueVerb::Declare(args)) => {
            let NameArgs { name, of: scope } = args.queue;
            let arguments = args.arguments.into_iter().collect();
            let queue = QueueDefinition {
                vhost: scope.vhost,
                name,
                durable: true,
                auto_delete: false,
                arguments,
            };
            send_change(
                &scope.connection,
                AmqpRequest::DeclareQueue(queue),
                "declared",
            )
            .await
        }
        AmqpVerb::Queue(QueueVerb::Purge(args)) => {
            purge_or_delete_queue(args, AmqpRequest::Purge, "purged").await
        }
        AmqpVerb::Queue(QueueVerb::Delete(args)) => {
            purge_or_delete_queue(args, AmqpRequest::DeleteQueue, "deleted").await
        }
        AmqpVerb::Exchange(ExchangeVerb::Declare(args)) => {
            let NameArgs { name, of: scope } = args.exchange;
            let arguments = args.arguments.into_iter().collect();
            let exchange = ExchangeDefinition {
                vhost: scope.vhost,
                name,
                kind: args.kind,
                durable: true,
                auto_delete: false,
                internal: false,
                arguments,
            };
            send_change(
                &scope.connection,
                AmqpRequest::DeclareExchange(exchange),
                "declared",
            )
            .await
        }
        AmqpVerb::Exchange(ExchangeVerb::Delete(NameArgs { name, of: scope })) => {
            send_change(
                &scope.connection,
                AmqpRequest::DeleteExchange(scope.vhost, name),
                "deleted",
            )
            .await
        }
        AmqpVerb::Bind(args) => {
            // The flag of `SetBinding` says whether the binding is to exist.
            send_change(
                &args.of.connection,
                AmqpRequest::SetBinding(binding_definition(&args), true),
                "bound",
            )
            .await
        }
        AmqpVerb::Unbind(args) => {
            send_change(
                &args.of.connection,
                AmqpRequest::SetBinding(binding_definition(&args), false),
                "unbound",
            )
            .await
        }
        AmqpVerb::Vhost(HostVerb::Add {
            host,
            default_queue_type: None,
        }) => send_change(&host.connection, AmqpRequest::AddHost(host.name), "added").await,
        AmqpVerb::Vhost(HostVerb::Add {
            host,
            default_queue_type: Some(kind),
        }) => {
            let is_new: bool = NodeClient::connect(&host.connection)
                .await?
                .call_admin(AmqpRequest::AddHost(host.name.clone()))
                .await?;
            let request = AmqpRequest::SetDefaultType(host.name, kind);
            let is_changed: bool = NodeClient::connect(&host.connection)
                .await?
                .call_admin(request)
                .await?;
            let text = if is_new {
                "added\n"
            } else if is_changed {
                "changed\n"
            } else {
                "nothing to change\n"
            };

            Ok(output::print_json_or_text(
                host.connection.output,
                &json!({ "added": is_new, "changed": is_changed }),
                text,
            )?)
        }
        AmqpVerb::Vhost(HostVerb::Delete(args)) => {
            send_change(
                &args.connection,
                AmqpRequest::DeleteHost(args.name),
                "deleted",
            )
            .await
        }
        AmqpVerb::Vhost(HostVerb::List(connection)) => {
            let mut rows = Rows::new(&["vhost"]);
            NodeClient::connect(&connection)
                .await?
                .call_admin::<Vec<Value>>(AmqpRequest::Hosts)
                .await?
                .into_iter()
                .for_each(|vhost| rows.push([vhost]));
            Ok(rows.print(connection.output)?)
        }
        AmqpVerb::Import(args) => import(args).await,
        AmqpVerb::Export(HostsArgs { vhost, connection }) => {
            let file: Value = NodeClient::connect(&connection)
                .await?
                .call_admin(AmqpRequest::Export(vhost))
                .await?;
            for note in file["walser_notes"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
            {
                eprintln!("warning: {}", output::escape_control_chars(note));
            }
            Ok(output::print_json(&file)?)
        }
        AmqpVerb::Policy(verb) => run_policy(verb).await,
    }
}

/// Sends a request that changes the AMQP topology. Prints `outcome`, a word such as "declared", or
/// that there was nothing to change.
async fn send_change(
    connection: &ConnectionArgs,
    request: AmqpRequest,
    outcome: &str,
) -> Result<(), Failure> {
    // A request without a result counts as a change.
    let has_changed = NodeClient::connect(connection)
        .await?
        .call_admin::<Option<bool>>(request)
        .await?
        .unwrap_or(true);
    Ok(output::print_json_or_text(
        connection.output,
        &json!({ outcome: has_changed }),
        &format!(
            "{}\n",
            if has_changed {
                outcome
            } else {
                "nothing to change"
            }
        ),
    )?)
}

/// Sends a request that purges or deletes a queue, and prints `outcome` with the number of dropped
/// messages.
async fn drop_messages(
    connection: &ConnectionArgs,
    request: AmqpRequest,
    outcome: &str,
) -> Result<(), Failure> {
    let count: u64 = NodeClient::connect(connection)
        .await?
        .call_admin(request)
        .await?;
    let text = format!(
        "{outcome}; messages that waited: {}\n",
        output::format_count(count)
    );
    Ok(output::print_json_or_text(
        connection.output,
        &json!({ outcome: true, "messages": count }),
        &text,
    )?)
}

/// Builds the definition of an AMQP binding from the arguments of `bind` or `unbind`.
fn binding_definition(args: &BindArgs) -> BindingDefinition {
    BindingDefinition {
        vhost: args.of.vhost.clone(),
        source: args.source.clone(),
        destination: args.destination.clone(),
        destination_type: if args.to_exchange {
            "exchange"
        } else {
            "queue"
        }
        .to_owned(),
        routing_key: args.key.clone(),
        arguments: args.arguments.iter().cloned().collect(),
    }
}

fn arguments_json(arguments: Arguments) -> Value {
    if arguments.is_empty() {
        Value::Null
    } else {
        arguments.into()
    }
}

/// The names of the flags that are set, as a JSON array.
fn active_flag_names<const N: usize>(named_flags: [(&str, bool); N]) -> Value {
    named_flags
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| name)
        .collect()
}

/// Fetches all queues that match the arguments, page by page.
async fn fetch_all_queues(
    ListQueuesArgs { prefix, of: scope }: &ListQueuesArgs,
) -> Result<Vec<QueueView>, Failure> {
    let node = NodeClient::connect(&scope.connection).await?;
    let mut queues = Vec::<QueueView>::new();
    loop {
        let last_queue = queues
            .last()
            .map(|queue| {
                (
                    queue.definition.vhost.clone(),
                    queue.definition.name.clone(),
                )
            })
            .unwrap_or_default();
        let page: Vec<QueueView> = node
            .call_admin(AmqpRequest::Queues(
                scope.vhost.clone(),
                prefix.clone(),
                last_queue,
                LISTED_QUEUES_MAX,
            ))
            .await?;
        let is_last = page.len() < LISTED_QUEUES_MAX;
        queues.extend(page);
        if is_last {
            return Ok(queues);
        }
    }
}

/// Prints a table of the AMQP queues, with their message counts, flags and policies.
async fn list_queues(args: &ListQueuesArgs) -> Result<(), Failure> {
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
    for QueueView {
        definition: queue,
        is_exclusive,
        topic,
        owns_topic,
        policy,
        depth,
    } in fetch_all_queues(args).await?
    {
        let counts = depth.map(|depth| {
            [
                json!(depth.ready),
                json!(depth.unacknowledged),
                json!(depth.consumers.len()),
            ]
        });
        let [ready, unacknowledged, consumers] = counts.unwrap_or_default();
        let flags = active_flag_names([
            ("durable", queue.durable),
            ("exclusive", is_exclusive),
            ("auto-delete", queue.auto_delete),
            ("on-existing-topic", !owns_topic),
        ]);

        rows.push([
            json!(queue.vhost),
            json!(queue.name),
            ready,
            unacknowledged,
            consumers,
            json!(topic),
            flags,
            arguments_json(queue.arguments),
            json!(policy),
        ]);
    }
    Ok(rows.print(args.of.connection.output)?)
}

/// Prints a table of the consumers of the AMQP queues.
async fn list_consumers(args: &ListQueuesArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&["vhost", "queue", "tag", "user", "address", "node"]);
    for QueueView {
        definition: queue,
        depth,
        ..
    } in fetch_all_queues(args).await?
    {
        for consumer in depth.unwrap_or_default().consumers {
            rows.push([
                json!(queue.vhost),
                json!(queue.name),
                json!(consumer.tag),
                json!(consumer.user),
                json!(consumer.address),
                json!(consumer.node),
            ]);
        }
    }
    Ok(rows.print(args.of.connection.output)?)
}

/// Prints a table of the AMQP exchanges.
async fn list_exchanges(HostsArgs { vhost, connection }: HostsArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&["vhost", "name", "type", "flags", "arguments"]);
    for exchange in NodeClient::connect(&connection)
        .await?
        .call_admin::<Vec<ExchangeDefinition>>(AmqpRequest::Exchanges(vhost))
        .await?
    {
        let flags = active_flag_names([
            ("durable", exchange.durable),
            ("auto-delete", exchange.auto_delete),
            ("internal", exchange.internal),
        ]);
        rows.push([
            json!(exchange.vhost),
            json!(exchange.name),
            json!(exchange.kind),
            flags,
            arguments_json(exchange.arguments),
        ]);
    }
    Ok(rows.print(connection.output)?)
}

/// Prints a table of the AMQP bindings.
async fn list_bindings(HostsArgs { vhost, connection }: HostsArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&[
        "vhost",
        "source",
        "key",
        "destination",
        "destination type",
        "arguments",
    ]);
    for binding in NodeClient::connect(&connection)
        .await?
        .call_admin::<Vec<BindingDefinition>>(AmqpRequest::Bindings(vhost))
        .await?
    {
        rows.push([
            json!(binding.vhost),
            json!(binding.source),
            json!(binding.routing_key),
            json!(binding.destination),
            json!(binding.destination_type),
            arguments_json(binding.arguments),
        ]);
    }
    Ok(rows.print(connection.output)?)
}

/// Lists, sets or deletes AMQP policies. Before a change, warns of keys without effect and of
/// messages that may be dropped.
async fn run_policy(verb: PolicyVerb) -> Result<(), Failure> {
    match verb {
        PolicyVerb::List(HostsArgs { vhost, connection }) => {
            let mut rows = Rows::new(&[
                "vhost",
                "name",
                "pattern",
                "apply to",
                "priority",
                "definition",
            ]);
            for policy in NodeClient::connect(&connection)
                .await?
                .call_admin::<Vec<PolicyDefinition>>(AmqpRequest::Policies(vhost))
                .await?
            {
                rows.push([
                    json!(policy.vhost),
                    json!(policy.name),
                    json!(policy.pattern),
                    json!(policy.apply_to),
                    json!(policy.priority),
                    arguments_json(policy.definition),
                ]);
            }
            Ok(rows.print(connection.output)?)
        }
        PolicyVerb::Set(WithConsent { args, consent }) => {
            let SetPolicyArgs {
                policy: NameArgs { name, of: scope },
                pattern,
                keys,
                apply_to,
                priority,
            } = args;
            let policy = PolicyDefinition {
                vhost: scope.vhost,
                name,
                pattern,
                apply_to,
                priority,
                definition: keys.into_iter().collect(),
            };

            if let Ok(policy) = policy.to_policy() {
                policy.unsupported_keys().for_each(|key| {
                    eprintln!(
                        "warning: the key {} has no effect",
                        output::escape_control_chars(&key)
                    );
                });
                for kind in [QueueType::Classic, QueueType::Quorum] {
                    if let Some(key) = policy.inapplicable_key(kind) {
                        eprintln!(
                            "warning: as in RabbitMQ, a policy with the key {} applies to no {} queue",
                            output::escape_control_chars(&key),
                            kind.name()
                        );
                    }
                }
            }

            confirm_policy_limits(&scope.connection, std::slice::from_ref(&policy), consent)
                .await?;
            if backlogs::stop_if_dry_run(consent) {
                return Ok(());
            }
            send_change(&scope.connection, AmqpRequest::SetPolicy(policy), "set").await
        }
        PolicyVerb::Delete(WithConsent {
            args: NameArgs { name, of: scope },
            consent,
        }) => {
            let list_request = AmqpRequest::Policies(Some(scope.vhost.clone()));
            let policies: Vec<PolicyDefinition> = NodeClient::connect(&scope.connection)
                .await?
                .call_admin(list_request)
                .await
                .unwrap_or_default();
            if let Some(policy) = policies.iter().find(|policy| {
                policy.name == name && policy.definition.contains_key("dead-letter-exchange")
            }) {
                let backlogs = Backlogs::fetch_all(&scope.connection)
                    .await
                    .filter(|backlog| policy_matches_queue(policy, backlog))
                    .with_messages();
                backlogs.warn_and_confirm("without the policy's dead-letter exchange, messages that expire or are rejected from now on are dropped in", consent)?;
            }

            if backlogs::stop_if_dry_run(consent) {
                return Ok(());
            }
            send_change(
                &scope.connection,
                AmqpRequest::DeletePolicy(scope.vhost, name),
                "deleted",
            )
            .await
        }
    }
}

/// Purges or deletes a queue with the request that `build_request` makes from its virtual host and
/// name. Asks for confirmation first if the queue has messages. `outcome` is the word to print,
/// such as "purged".
async fn purge_or_delete_queue(
    WithConsent {
        args: NameArgs { name, of: scope },
        consent,
    }: WithConsent<NameArgs>,
    build_request: fn(String, String) -> AmqpRequest,
    outcome: &str,
) -> Result<(), Failure> {
    let topic = amqp::naming::queue_topic_name(&scope.vhost, &name);
    let backlogs = Backlogs::fetch_for_topic(&scope.connection, &topic)
        .await
        .filter(|backlog| backlog.kind == "queue");
    // A stream has no backlog, because it keeps what its consumers have read.
    let stream_length = if backlogs.items.is_empty() {
        let view = backlogs::try_fetch_view(
            &scope.connection,
            AmqpRequest::Queue(scope.vhost.clone(), name.clone()),
        )
        .await;
        view.filter(|queue: &QueueView| queue.owns_topic)
            .and_then(|queue| queue.depth)
            .map_or(0, |depth| depth.ready)
    } else {
        0
    };
    if stream_length > 0 {
        backlogs::warn_with_list(
            "this drops",
            vec![format!(
                "the {stream_length} messages of the stream '{name}'"
            )],
        );
        backlogs::confirm_loss(consent)?;
    } else {
        backlogs.warn_and_confirm("this can drop the messages of", consent)?;
    }
    if backlogs::stop_if_dry_run(consent) {
        return Ok(());
    }
    drop_messages(
        &scope.connection,
        build_request(scope.vhost.clone(), name),
        outcome,
    )
    .await
}

/// Whether `backlog` belongs to a queue that the policy's pattern matches. Another policy may still
/// take precedence.
fn policy_matches_queue(definition: &PolicyDefinition, backlog: &insight::Backlog) -> bool {
    // Outside the default virtual host, a queue's backlog is named `VHOST/QUEUE`.
    let prefix = if definition.vhost == "/" {
        String::new()
    } else {
        format!("{}/", definition.vhost)
    };
    let name = backlog.reader.strip_prefix(&prefix).filter(|name| {
        backlog.kind == "queue"
            && backlog.topic == Some(amqp::naming::queue_topic_name(&definition.vhost, name))
    });
    name.is_some_and(|name| {
        definition
            .to_policy()
            .is_ok_and(|policy| policy.pattern.is_match(name))
    })
}

/// Lists the queues whose waiting messages the limits in `policies` can drop, and asks for
/// confirmation if there are any.
async fn confirm_policy_limits(
    connection: &ConnectionArgs,
    policies: &[PolicyDefinition],
    consent: LossConsent,
) -> Result<(), Failure> {
    const LIMITS: [&str; 4] = [
        "delivery-limit",
        "expires",
        "max-length",
        "max-length-bytes",
    ];
    for policy in policies
        .iter()
        .filter(|policy| policy.definition.contains_key("max-age"))
    {
        let name = output::escape_control_chars(&policy.name);
        eprintln!(
            "warning: the policy {name} deletes the older messages of each stream queue that it matches"
        );
    }

    let limiting_policies = Vec::from_iter(policies.iter().filter(|policy| {
        LIMITS
            .iter()
            .any(|key| policy.definition.contains_key(*key))
    }));
    if !limiting_policies.is_empty() {
        let backlogs = Backlogs::fetch_all(connection)
            .await
            .with_messages()
            .filter(|backlog| {
                limiting_policies
                    .iter()
                    .any(|policy| policy_matches_queue(policy, backlog))
            });
        backlogs.warn_and_confirm("the limits of a policy can drop messages of", consent)?;
    }
    Ok(())
}

/// Removes users, permissions, policies and default queue types from a RabbitMQ definitions file,
/// for `--topology-only`.
fn retain_topology(definitions: &mut Value) {
    let Some(sections) = definitions.as_object_mut() else {
        return;
    };
    sections
        .retain(|name, _| ["vhosts", "exchanges", "queues", "bindings"].contains(&name.as_str()));

    let hosts = sections
        .get_mut("vhosts")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    for host in hosts.filter_map(Value::as_object_mut) {
        host.retain(|key, _| key == "name");
    }
}

/// Parses the policies of a RabbitMQ definitions file. Those without a virtual host get `vhost`,
/// and invalid ones are skipped.
fn parse_policies(definitions: &Value, vhost: &str) -> Vec<PolicyDefinition> {
    let entries = definitions["policies"].as_array().into_iter().flatten();
    let parse_policy = |entry: &Value| {
        let mut fields = entry.as_object()?.clone();
        fields.entry("vhost").or_insert(json!(vhost));
        serde_json::from_value(fields.into()).ok()
    };
    entries.filter_map(parse_policy).collect()
}

/// Imports a definitions file of RabbitMQ. A dry run comes first, so that the user sees what would
/// be left out before anything changes.
async fn import(
    ImportDefinitionsArgs {
        file,
        vhost,
        topology_only,
        consent,
        connection,
    }: ImportDefinitionsArgs,
) -> Result<(), Failure> {
    let mut definitions: Value =
        serde_json::from_str(&importing::read_text_file(&file, InvalidUtf8::Reject)?).map_err(
            |error| Failure::usage(format!("{}: the file is no JSON: {error}", file.display())),
        )?;
    if topology_only {
        retain_topology(&mut definitions);
    }
    let loss_consent = LossConsent {
        yes: consent.yes,
        dry_run: consent.dry_run,
    };
    confirm_policy_limits(
        &connection,
        &parse_policies(&definitions, &vhost),
        loss_consent,
    )
    .await?;

    let node = NodeClient::connect(&connection).await?;
    let dry_run_request = AmqpRequest::Rehearse(definitions.clone(), vhost.clone());
    // A user who may only declare gets no dry run.
    let mut import_report: ImportReport = match node.call_admin(dry_run_request).await {
        Err(_) if !consent.dry_run => ImportReport::default(),
        result => result?,
    };
    let rejections = import_report
        .refused
        .iter()
        .filter(|_| !consent.dry_run)
        .map(|entry| format!("refused: {entry}"));
    if importing::confirm_import(
        &consent,
        import_report.notes.iter().cloned().chain(rejections),
    )? {
        import_report = node
            .call_admin(AmqpRequest::Import(definitions, vhost))
            .await?;
    }
    let mut text = format!(
        "{} added, {} unchanged, {} refused\n",
        import_report.added,
        import_report.unchanged,
        import_report.refused.len()
    );
    if !import_report.left_out.is_empty() {
        let sections = Vec::from_iter(
            import_report
                .left_out
                .iter()
                .map(|(name, count)| format!("{name} ({count})")),
        );
        text += &format!("left out: {}\n", sections.join(", "));
    }
    text += if consent.dry_run {
        importing::DRY_RUN_NOTICE
    } else {
        ""
    };
    output::print_json_or_text(connection.output, &json!(import_report), &text)?;
    Failure::combine(
        import_report
            .refused
            .into_iter()
            .map(Failure::failed)
            .collect(),
    )
}
