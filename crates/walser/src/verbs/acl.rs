//! `walser acl ...`

use std::net::Ipv4Addr;

use broker::access::{
    AMQP, APPS, Acl, Acls, Action, NAMES, Resource, ResourceKind, SCHEMAS, SUBJECTS, WILDCARD,
    principal_of,
};
use broker::config::{BrokerConfig, SecurityConfig, Settings, Source};
use broker::security::Decision;
use client::{Admin, ClientError, ConfigResource};
use serde_json::json;
use wire::ErrorCode;

use super::connect;
use super::user::report;
use crate::cli::remote::Remote;
use crate::cli::{AclVerb, ListAclsArgs, RuleArgs, TestAclArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::Rows;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: AclVerb) -> Result<(), Failure> {
    match verb {
        AclVerb::Allow(args) => {
            let allows = true;
            add(&args, allows).await
        }
        AclVerb::Deny(args) => {
            let allows = false;
            add(&args, allows).await
        }
        AclVerb::Remove(args) => remove(&args).await,
        AclVerb::List(args) => list(&args).await,
        AclVerb::Test(args) => test(&args).await,
    }
}

/// Creates an ACL for each resource and each action that applies to it, and prints them. They allow the actions if `allows` is true, and
/// deny them otherwise.
async fn add(args: &RuleArgs, allows: bool) -> Result<(), Failure> {
    let actions = actions(args);
    let mut acls = Vec::new();
    for (kind, name, is_prefix) in patterns(args)? {
        let name = name.as_str();
        if args.no_purge
            && let Some((kind, name, is_prefix)) = purge_pattern(kind, name, is_prefix)
        {
            let principal = principal_of(&args.of.name);
            let host = args.host.as_deref().unwrap_or(WILDCARD).to_owned();
            acls.push(Acl {
                kind,
                name,
                is_prefix,
                principal,
                host,
                action: Action::Read,
                allows: false,
            });
        }

        let applying = actions
            .iter()
            .filter(|action| **action == Action::All || kind.actions().contains(action));
        if applying.clone().next().is_none() {
            let names: Vec<_> = kind.actions().iter().map(|it| it.name()).collect();
            let resource = Resource { kind, name };
            return Err(Failure::usage(format!(
                "name an action for {resource} with --action: all, {}",
                names.join(", ")
            )));
        }

        acls.extend(applying.map(|action| Acl {
            kind,
            name: name.to_owned(),
            is_prefix,
            principal: principal_of(&args.of.name),
            host: args.host.as_deref().unwrap_or(WILDCARD).to_owned(),
            action: *action,
            allows,
        }));
    }

    if acls.is_empty() {
        return Err(Failure::usage(
            "name a resource with --topic, --group, --transactional-id, --mqtt, --subject, --notify, --schema, --queue, --exchange or --cluster",
        ));
    }

    Admin::new(&connect(&args.of.remote).await?).add_acls(&acls).await.map_err(advise)?;
    print(&acls, &args.of.remote, "added\n")
}

/// Converts the pattern of some topics to the resource pattern that controls purging their queues. `None` for other resources.
fn purge_pattern(
    kind: ResourceKind,
    name: &str,
    is_prefix: bool,
) -> Option<(ResourceKind, String, bool)> {
    let (name, is_prefix) = if name == WILDCARD { ("", true) } else { (name, is_prefix) };
    (kind == ResourceKind::Topic && !name.contains(['@', ':']))
        .then(|| (kind, format!("{}{name}", broker::access::PURGES), is_prefix))
}

/// Deletes the user's ACLs that match the arguments, and prints them. Without an action or a resource, all match.
async fn remove(args: &RuleArgs) -> Result<(), Failure> {
    let actions = actions(args);
    let mut patterns = patterns(args)?;
    if args.no_purge {
        let purges = Vec::from_iter(
            patterns
                .iter()
                .filter_map(|(kind, name, is_prefix)| purge_pattern(*kind, name, *is_prefix)),
        );
        if purges.is_empty() {
            return Err(Failure::usage("--no-purge needs --queue or --topic"));
        }
        // Without an action, only the ACLs about purging are removed.
        patterns.retain(|_| !actions.is_empty());
        patterns.extend(purges);
    }
    let admin = Admin::new(&connect(&args.of.remote).await?);
    let mut acls = admin.acls().await.map_err(advise)?;
    let everybody_has_rights = args.of.name != WILDCARD
        && acls.iter().any(|acl| acl.allows && acl.principal == principal_of(WILDCARD));
    acls.retain(|acl| {
        acl.principal == principal_of(&args.of.name)
            && (actions.is_empty() || args.all || actions.contains(&acl.action))
            && (patterns.is_empty()
                || patterns.contains(&(acl.kind, acl.name.clone(), acl.is_prefix)))
            && args.host.as_ref().is_none_or(|host| *host == acl.host)
            && (!patterns.is_empty() || args.vhost.as_ref().is_none_or(|it| is_pattern_in(it, acl)))
    });
    if acls.is_empty() {
        return Err(Failure::not_found("there is no such ACL; 'walser acl list' shows the ACLs"));
    }

    // Removing all ACLs of a user leaves its denials, or it would gain the permissions that all users have.
    if patterns.is_empty() && everybody_has_rights {
        let denials = acls.extract_if(.., |acl| !acl.allows).map(|acl| acl.to_string()).collect();
        super::waiting::warn(
            "these denials stay, because ACLs for all users exist; name a resource to remove its denial",
            denials,
        );
    }
    if acls.is_empty() {
        return Err(Failure::not_found("nothing was removed"));
    }
    admin.remove_acls(&acls).await?;
    print(&acls, &args.of.remote, "removed\n")
}

async fn list(args: &ListAclsArgs) -> Result<(), Failure> {
    let mut acls = Admin::new(&connect(&args.remote).await?).acls().await.map_err(advise)?;
    if let Some(name) = &args.name {
        acls.retain(|acl| [name, WILDCARD].map(principal_of).contains(&acl.principal));
    }
    print(&acls, &args.remote, "")
}

/// Prints whether a user may perform an action, and fails with `Denied` if not. It fetches the cluster's ACLs and settings, and runs the
/// broker's own authorizer on them.
async fn test(args: &TestAclArgs) -> Result<(), Failure> {
    let cluster = connect(&args.of.remote).await?;
    let admin = Admin::new(&cluster);
    let mut config = BrokerConfig::default().security;
    let mut acls = Acls::default();
    let mut mqtt_settings = Settings::new();
    match admin.acls().await {
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {}
        found => {
            found?.into_iter().for_each(|acl| acls.insert(acl));
            let node = cluster.info().brokers.first().map_or(0, |broker| broker.id);
            let settings =
                admin.describe_configs(&ConfigResource::broker(node), None, false).await?;
            let value = |name| {
                settings.iter().find(|it| it.name == name).and_then(|it| it.value.as_deref())
            };

            for (name, value) in
                ["mqtt.rules", "mqtt.topic"].into_iter().filter_map(|it| Some((it, value(it)?)))
            {
                mqtt_settings
                    .set(name, value, Source::DynamicBroker)
                    .map_err(|error| Failure::settings(&[error]))?;
            }

            config = SecurityConfig {
                is_enforced: true,
                super_users: value("super.users")
                    .unwrap_or_default()
                    .split(';')
                    .map(|it| it.trim().to_owned())
                    .collect(),
                allows_without_acl: value("allow.everyone.if.no.acl.found") == Some("true"),
                ..config
            };
        }
    }

    let resource = args
        .resource
        .as_ref()
        .map_or(Resource::CLUSTER, |(kind, name)| Resource { kind: *kind, name });
    if args.action == Action::Read && resource.kind == ResourceKind::Topic {
        let request = insight::request::InsightRequest::Copies;
        let copies: insight::access::Copies =
            super::waiting::ask(&args.of.remote, request).await.unwrap_or_default();
        for (target, sources) in copies {
            sources.iter().for_each(|source| acls.add_copy(source, &target));
        }
    }

    let address = args.host.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let principal = principal_of(&args.of.name);
    let decision = match resource.names() {
        Some(name) => {
            let mqtt = BrokerConfig::from_settings(mqtt_settings)
                .map_err(|errors| Failure::settings(&errors))?
                .mqtt;
            let who = (&*principal, address, &*args.client_id);
            Decision::of_names(&config, &acls, who, args.action, (name, &mqtt.rule_for(name).topic))
        }
        None if let Some(subject) = resource.subjects() => {
            #[cfg(feature = "nats")]
            let topic = super::protocols::nats::topic_of(&args.of.remote, subject).await?;
            #[cfg(not(feature = "nats"))]
            let topic = String::new();
            Decision::of_subjects(
                &config,
                &acls,
                (&principal, address),
                args.action,
                (subject, &topic),
            )
        }
        #[cfg(any(feature = "amqp", feature = "stomp"))]
        None if let Some(text) = resource.name.strip_prefix(AMQP) => {
            use amqp::naming::{escaped_host, exchange_resource, topic_of};
            let (host, name) = text.split_once('/').ok_or_else(|| {
                Failure::usage("write amqp:VHOST/NAME, or amqp:/NAME for the virtual host /")
            })?;
            let host = if host.is_empty() { "/" } else { host };
            let who = (&*principal, address);
            let found = [topic_of, exchange_resource].map(|it| {
                Decision::of(&config, &acls, who, args.action, Resource::topic(&it(host, name)))
            });
            let denial = found.iter().find(|it| matches!(it, Decision::Rule(rule) if !rule.allows));
            let pattern =
                || acls.allowing_amqp(who, args.action, &escaped_host(host), name).cloned();
            let direct = denial.or(found.iter().find(|it| it.is_allowed())).cloned();
            direct.or_else(|| pattern().map(Decision::Rule)).unwrap_or(Decision::NoRule)
        }
        None => Decision::of(&config, &acls, (&principal, address), args.action, resource),
    };

    if decision == Decision::NoRule
        && !resource.name.contains(':')
        && acls.amqp_of(&principal).next().is_some()
    {
        eprintln!(
            "note: the user's patterns count only for AMQP and STOMP; test them with amqp:VHOST/NAME"
        );
    }

    let answer = if decision.is_allowed() { "yes" } else { "no" };
    let value = json!({"allowed": decision.is_allowed(), "reason": decision.to_string()});
    report(&args.of.remote, &value, &format!("{answer}: {decision}\n"))?;
    if decision.is_allowed() {
        Ok(())
    } else {
        Err(Failure { meaning: ExitMeaning::Denied, lines: Vec::new() })
    }
}

fn actions(args: &RuleArgs) -> Vec<Action> {
    let flags = [(args.read, Action::Read), (args.write, Action::Write), (args.all, Action::All)];
    flags
        .into_iter()
        .filter_map(|(is_set, action)| is_set.then_some(action))
        .chain(args.action.clone())
        .collect()
}

/// The kind and name of each resource, and whether the name is a prefix.
fn patterns(args: &RuleArgs) -> Result<Vec<(ResourceKind, String, bool)>, Failure> {
    let topics = args
        .topic
        .iter()
        .flat_map(|list| list.splitn(if list.starts_with(AMQP) { 1 } else { usize::MAX }, ','))
        .map(|it| (ResourceKind::Topic, it.trim()));
    let groups = args.group.iter().map(|it| (ResourceKind::Group, it.as_str()));
    let ids = args.transactional_id.iter().map(|it| (ResourceKind::TransactionalId, it.as_str()));
    let cluster = args.cluster.then_some((ResourceKind::Cluster, Resource::CLUSTER.name));
    let patterns = topics.chain(groups).chain(ids).chain(cluster).map(|(kind, text)| {
        // In a regular expression, stars and commas are ordinary.
        let around_star = if text.starts_with(AMQP) { None } else { text.split_once('*') };
        match around_star {
            None | Some(("", "")) => Ok((kind, text.to_owned(), false)),
            Some((prefix, "")) => Ok((kind, prefix.to_owned(), true)),
            Some(_) => Err(Failure::usage(format!(
                "'{text}' would match nothing: * can only be at the end of a name"
            ))),
        }
    });

    let names = args.mqtt.iter().map(|it| {
        if it.ends_with('*') {
            Err(Failure::usage(format!("'{it}' has no wildcard: those of MQTT are + and #")))
        } else {
            Ok((ResourceKind::Topic, format!("{NAMES}{it}"), false))
        }
    });
    let routed = of_queues(args);
    let subjects =
        args.subject.iter().map(|it| Ok((ResourceKind::Topic, format!("{SUBJECTS}{it}"), false)));
    let apps = args.notify.iter().map(|it| (APPS, it));
    let owned = apps.chain(args.schema.iter().map(|it| (SCHEMAS, it))).map(|(family, it)| {
        let prefix = it.strip_suffix('*');
        Ok((ResourceKind::Topic, format!("{family}{}", prefix.unwrap_or(it)), prefix.is_some()))
    });
    patterns.chain(names).chain(subjects).chain(owned).chain(routed).collect()
}

/// Prints ACLs as JSON, or as a table below `title`.
fn print(acls: &[Acl], remote: &Remote, title: &str) -> Result<(), Failure> {
    let mut rows = Rows::new(&["effect", "principal", "action", "kind", "name", "host"]);
    for acl in acls {
        let effect = if acl.allows { "allow" } else { "deny" };
        let name = format!("{}{}", acl.name, if acl.is_prefix { "*" } else { "" });
        rows.push(
            [effect, &acl.principal, acl.action.name(), acl.kind.name(), &name, &acl.host]
                .map(Into::into),
        );
    }
    report(remote, &rows.json(), &format!("{title}{}", rows.table()))
}

/// Converts a client error, and explains the case of a broker without authentication.
fn advise(error: ClientError) -> Failure {
    match error.code() {
        Some(ErrorCode::SecurityDisabled) => Failure::failed(
            "the broker has no authentication, so it has no ACLs; start it with --secure or --listen",
        ),
        _ => error.into(),
    }
}

/// The resource patterns for `--queue` and `--exchange`. Refuses a prefix that would also cover other topics.
#[cfg(any(feature = "amqp", feature = "stomp"))]
fn of_queues(args: &RuleArgs) -> Vec<Result<(ResourceKind, String, bool), Failure>> {
    use amqp::naming::{exchange_resource, topic_of};
    let host = args.vhost.as_deref().unwrap_or("/");
    let routed =
        [(&args.queue, topic_of as fn(&str, &str) -> String), (&args.exchange, exchange_resource)];
    routed.into_iter().flat_map(|(names, resource)| {
        names.iter().map(move |it| match it.strip_suffix('*') {
            Some(prefix) if host == "/" && !resource("/", "").starts_with('@') && topic_of("/", "").starts_with(prefix) => {
                Err(Failure::usage(format!("'{it}' would also cover other topics and virtual hosts; name a longer prefix, or use --topic")))
            }
            prefix => Ok((ResourceKind::Topic, resource(host, prefix.unwrap_or(it)), prefix.is_some())),
        })
    }).collect()
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
fn of_queues(args: &RuleArgs) -> Vec<Result<(ResourceKind, String, bool), Failure>> {
    let lacks = |_| Err(Failure::usage("this build lacks AMQP; name the topic with --topic"));
    args.queue.iter().chain(&args.exchange).map(lacks).collect()
}

/// Whether `acl` is an AMQP permission pattern of the virtual host `host`.
#[cfg(any(feature = "amqp", feature = "stomp"))]
fn is_pattern_in(host: &str, acl: &Acl) -> bool {
    acl.amqp().is_some_and(|it| it.0 == amqp::naming::escaped_host(host))
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
fn is_pattern_in(_: &str, _: &Acl) -> bool {
    false
}
