//! Imports a definitions file of RabbitMQ. An entry that is refused does not stop the others, and a second import changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use broker::access::{Acl, Action, Change, Credential, Hash, Resource, principal_of};
use broker::topology::{
    Binding, Declaration, Exchange, Kind as ExchangeKind, Name, Parameter, QueueType, Topology,
    TopologyRequest,
};
use futures_util::{StreamExt, stream};
use gateway::{Accounts, Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::accounts::{Permission, TAGS, acls_of_tag, check_user, permission_acls};
use super::definitions::{
    BindingDefinition, ExchangeDefinition, QueueDefinition, read, table_of, tags_in,
};
use super::is_quorum;
use super::parameters::{LimitScope, TopicPermissionDefinition, description_in, object_of};
use super::policies::PolicyDefinition;
use crate::agent::AmqpAgent;
use crate::naming::{exchange_resource, topic_of};

/// The most declarations in flight at a time. The metadata quorum commits them together.
const PARALLEL_MAX: usize = 64;
/// The steps of an import that follow the users, in order, each with the section of the file that it reads. Default types precede the
/// queues, because a queue without a type gets the default. Limits come last, because a virtual host can have more queues than its limit
/// allows now.
const STEPS: [(Step, &str); 8] = [
    (Step::Host, "vhosts"),
    (Step::DefaultType, "vhosts"),
    (Step::Policy, "policies"),
    (Step::Exchange, "exchanges"),
    (Step::Queue, "queues"),
    (Step::Binding, "bindings"),
    (Step::Description, "vhosts"),
    (Step::Parameter, "parameters"),
];
const ACCOUNTS: [&str; 3] = ["users", "permissions", "topic_permissions"];
/// RabbitMQ lets this user in only on loopback, because everybody knows its password.
const GUEST: &str = "guest";
/// The components of the parameters that Walser has.
const OPERATOR_POLICY: &str = "operator_policy";
const HOST_LIMITS: &str = "vhost-limits";

#[derive(Clone, Copy)]
enum Step {
    Host,
    Policy,
    Exchange,
    Queue,
    Binding,
    DefaultType,
    Description,
    Parameter,
}

enum Entry {
    Host(String),
    Policy(PolicyDefinition),
    Exchange(ExchangeDefinition),
    Queue(QueueDefinition),
    Binding(BindingDefinition),
    DefaultType(String, String),
    OperatorPolicy(PolicyDefinition),
    Parameters(Vec<Parameter>),
}

/// What an import has done, or would do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ImportReport {
    /// How many entries and ACLs are new.
    pub added: usize,
    /// How many existed already.
    pub unchanged: usize,
    /// Why the others were refused.
    pub refused: Vec<String>,
    /// The other sections of the file, with the numbers of their entries.
    pub left_out: Vec<(String, usize)>,
    /// What is not carried over, or means something else here.
    #[serde(default)]
    pub notes: Vec<String>,
}

fn entries<'a>(file: &'a Json, section: &str) -> &'a [Json] {
    file[section].as_array().map_or(&[], Vec::as_slice)
}

fn text<'a>(entry: &'a Json, field: &str) -> &'a str {
    entry[field].as_str().unwrap_or_default()
}

fn limits_in(value: &Json, scope: LimitScope, name: &str) -> Result<Vec<Parameter>> {
    object_of(value).iter().map(|(key, value)| scope.parameter(name, key, value)).collect()
}

impl ImportReport {
    fn count(&mut self, is_new: bool) {
        if is_new {
            self.added += 1;
        } else {
            self.unchanged += 1;
        }
    }

    /// Records why the entry at `index` of a section was refused.
    fn refuse(&mut self, section: &str, index: usize, entry: &Json, why: &str) {
        let name = ["name", "source", "user"]
            .into_iter()
            .find_map(|it| entry[it].as_str())
            .unwrap_or_default();
        self.refused.push(format!("entry {} of {section} ({name:.100}): {why}", index + 1));
    }

    /// Records that a section of the file is not imported, unless it is empty.
    fn leave_out(&mut self, file: &Json, section: &str) {
        let count = entries(file, section).len();
        if count > 0 {
            self.left_out.push((section.to_owned(), count));
        }
    }
}

impl Entry {
    /// Parses an entry of the file for one step of the import. Returns `None` if the step has nothing to do for it. An entry that names no
    /// virtual host goes into `host`.
    fn read(step: Step, entry: &Json, host: &str) -> Result<Option<Entry>> {
        let mut entry = Json::Object(read(entry.clone())?);
        if entry["vhost"].is_null() {
            entry["vhost"] = json!(host);
        }

        let name = text(&entry, "name").to_owned();

        Ok(Some(match step {
            Step::Host => Entry::Host(name),
            Step::Policy => Entry::Policy(read(entry)?),
            Step::Exchange => Entry::Exchange(read(entry)?),
            Step::Queue => Entry::Queue(read(entry)?),
            // Every queue has its binding from the default exchange already. `GET /api/bindings` lists those.
            Step::Binding if entry["source"] == "" => return Ok(None),
            Step::Binding => Entry::Binding(read(entry)?),
            Step::Description => {
                let mut all = limits_in(&entry["limits"], LimitScope::Host, &name)?;
                let description = description_in(&entry);
                if !description.text.is_empty() || !description.tags.is_empty() {
                    all.push(Parameter::Description(name.into(), description));
                }
                return Ok((!all.is_empty()).then_some(Entry::Parameters(all)));
            }
            Step::Parameter => match text(&entry, "component") {
                OPERATOR_POLICY => {
                    let mut policy = Json::Object(object_of(&entry["value"]));
                    policy["definition"] = Json::Object(object_of(&policy["definition"]));
                    policy["vhost"] = entry["vhost"].clone();
                    policy["name"] = json!(name);
                    Entry::OperatorPolicy(read(policy)?)
                }
                HOST_LIMITS => Entry::Parameters(limits_in(
                    &entry["value"],
                    LimitScope::Host,
                    text(&entry, "vhost"),
                )?),
                _ => return Ok(None),
            },
            Step::DefaultType => {
                let kind = [&entry, &entry["metadata"]]
                    .into_iter()
                    .find_map(|it| it["default_queue_type"].as_str());
                return Ok(kind
                    .filter(|it| !matches!(is_quorum(it), Ok(false)))
                    .map(|it| Entry::DefaultType(name, it.to_owned())));
            }
        }))
    }

    /// Whether this is an exchange that every virtual host has. RabbitMQ exports some of those, such as the ones for logs and traces.
    fn is_predeclared(&self) -> bool {
        matches!(self, Entry::Exchange(it) if it.name.is_empty() || it.name.starts_with("amq."))
    }
}

impl AmqpAgent {
    /// Imports all that a definitions file has. A dry run finds the same refusals, except those for missing permissions.
    pub async fn import_definitions(
        &self,
        file: &Json,
        host: &str,
        is_dry_run: bool,
    ) -> Result<ImportReport> {
        let has_known_section =
            STEPS.map(|it| it.1).iter().chain(&ACCOUNTS).any(|it| file[it].is_array());
        Kind::Invalid.unless(has_known_section, "a definitions file is a JSON object with lists of vhosts, exchanges, queues or bindings")?;
        self.require_service()?;
        let may_alter = self.may(Action::Alter, Resource::CLUSTER);
        let mut report = ImportReport::default();
        let mut rehearsed_topology = self.gateway().image().topology().clone();
        let existing_policies = BTreeMap::from_iter(
            rehearsed_topology.policies().map(|it| (it.name.clone(), it.clone())),
        );
        let policies = entries(file, "policies").iter().filter(|_| may_alter);
        let policies = policies.filter_map(|it| match Entry::read(Step::Policy, it, host) {
            Ok(Some(Entry::Policy(it))) => it.policy().ok(),
            _ => None,
        });
        let replaced = Vec::from_iter(
            policies.filter(|new| existing_policies.get(&new.name).is_some_and(|it| **it != *new)),
        );

        if may_alter {
            self.import_users(file, host, is_dry_run, &mut report).await?;
        } else {
            ACCOUNTS
                .into_iter()
                .chain(["policies", "parameters"])
                .for_each(|it| report.leave_out(file, it));
        }

        // Without this check, a dry run would tell any user which queues and exchanges exist.
        Kind::Denied.unless(
            may_alter || !is_dry_run,
            "A dry run needs the permission 'alter' on the cluster.",
        )?;
        for (step, section) in STEPS.into_iter().filter(|(step, _)| {
            may_alter || matches!(step, Step::Host | Step::Exchange | Step::Queue | Step::Binding)
        }) {
            let all = entries(file, section).iter().map(|it| Entry::read(step, it, host));
            let outcomes: Vec<_> = if is_dry_run {
                all.map(|parsed| {
                    parsed?.map(|entry| self.rehearse(&mut rehearsed_topology, &entry)).transpose()
                })
                .collect()
            } else {
                let declaring = Vec::from_iter(all.map(|parsed| self.declare(parsed)));
                stream::iter(declaring).buffered(PARALLEL_MAX).collect().await
            };
            for (index, (entry, outcome)) in entries(file, section).iter().zip(outcomes).enumerate()
            {
                match outcome {
                    Ok(None) => {}
                    Ok(Some(is_new)) => report.count(is_new),
                    Err(error) => report.refuse(section, index, entry, &error.message),
                }
            }
        }

        for queue in entries(file, "queues") {
            let kind = text(queue, "type");
            if !matches!(kind, "" | "classic") && queue["arguments"]["x-queue-type"] != kind {
                let name = text(queue, "name");
                report.notes.push(format!("as in RabbitMQ, the field type of the queue {name} has no effect; only the argument x-queue-type counts"));
            }
        }

        for queue in entries(file, "queues").iter().filter(|_| may_alter) {
            let name = text(queue, "name");
            if self.is_foreign(&topic_of(queue["vhost"].as_str().unwrap_or(host), name)) {
                report.notes.push(format!("the queue {name} reads a topic of another protocol, so no policy and no imported permission applies to it"));
            }
        }

        report.notes.extend(
            replaced
                .iter()
                .map(|it| format!("the policy {} replaces another of that name", it.name.local)),
        );
        let image = self.gateway().image();
        report_unsupported(
            file,
            if is_dry_run { &rehearsed_topology } else { image.topology() },
            &mut report,
        );
        Ok(report)
    }

    /// Applies one parsed entry. Returns whether it is a change, or `None` if there was no entry.
    async fn declare(&self, entry: Result<Option<Entry>>) -> Result<Option<bool>> {
        Ok(Some(match entry? {
            None => return Ok(None),
            Some(entry) if entry.is_predeclared() => false,
            Some(Entry::Host(host)) => self.add_host(&host).await?,
            Some(Entry::Policy(it)) => self.set_policy(&it).await?,
            Some(Entry::Exchange(it)) => self.declare_exchange(&it).await?,
            Some(Entry::Queue(it)) => self.declare_queue(&it).await?,
            Some(Entry::Binding(it)) => self.set_binding(&it, true).await?,
            Some(Entry::DefaultType(host, kind)) => self.set_default_type(&host, &kind).await?,
            Some(Entry::OperatorPolicy(it)) => self.set_operator_policy(&it).await?,
            Some(Entry::Parameters(all)) => self.set_parameters(all, false).await?,
        }))
    }

    /// Sets the parameters, or only validates them in a dry run. Returns whether any of them is a change.
    async fn set_parameters(&self, all: Vec<Parameter>, is_dry_run: bool) -> Result<bool> {
        if is_dry_run {
            let mut copy = self.gateway().image().topology().clone();
            return self.rehearse(&mut copy, &Entry::Parameters(all));
        }

        let mut is_changed = false;
        for parameter in all {
            is_changed |= self.set_parameter(parameter).await?;
        }
        Ok(is_changed)
    }

    /// Applies an entry to a copy of the topology, for a dry run. Returns whether it is a change.
    fn rehearse(&self, copy: &mut Topology, entry: &Entry) -> Result<bool> {
        let request = match entry {
            _ if entry.is_predeclared() => return Ok(false),
            Entry::Host(host) => TopologyRequest::AddHost(host.as_str().into()),
            Entry::Policy(it) => TopologyRequest::SetPolicy(it.policy()?),
            Entry::Exchange(it) => TopologyRequest::DeclareExchange(Exchange {
                name: Name::new(&*it.vhost, &*it.name),
                kind: ExchangeKind::named(&it.kind).ok_or_else(|| {
                    Kind::Invalid.because(format_args!("unknown exchange type '{}'", it.kind))
                })?,
                is_durable: it.durable,
                is_auto_delete: it.auto_delete,
                is_internal: it.internal,
                arguments: table_of(&it.arguments).table().encoded().to_vec(),
                policy: None,
            }),
            Entry::Queue(it) => {
                let declared = Declaration {
                    name: Name::new(&*it.vhost, &*it.name),
                    is_durable: it.durable,
                    is_auto_delete: it.auto_delete,
                    owner: None,
                    arguments: table_of(&it.arguments).table().encoded().to_vec(),
                };
                self.routing.request_for(declared, self.gateway().env().random.next_u64(), true)?
            }
            Entry::Binding(it) => TopologyRequest::Bind(Binding {
                source: Name::new(&*it.vhost, &*it.source),
                key: it.routing_key.as_str().into(),
                target: it.target()?,
                arguments: table_of(&it.arguments).table().normalized().into(),
            }),
            Entry::DefaultType(host, kind) => {
                TopologyRequest::SetQuorumDefault(host.as_str().into(), is_quorum(kind)?)
            }
            Entry::OperatorPolicy(it) => TopologyRequest::SetOperatorPolicy(it.policy()?),
            Entry::Parameters(all) => {
                let mut is_changed = false;
                for parameter in all {
                    is_changed |= self
                        .rehearse_request(copy, TopologyRequest::SetParameter(parameter.clone()))?;
                }
                return Ok(is_changed);
            }
        };
        self.rehearse_request(copy, request)
    }

    fn rehearse_request(&self, copy: &mut Topology, request: TopologyRequest) -> Result<bool> {
        Ok(copy.rehearse(request)?)
    }

    /// Sets the topic permissions and the limits of the users whose permissions are about to be imported.
    /// A topic permission that cannot be set becomes a denial, so that its user gains nothing.
    async fn restrict_users(
        &self,
        file: &Json,
        host: &str,
        accounts: &mut Accounts,
        report: &mut ImportReport,
    ) -> Result<()> {
        let is_dry_run = accounts.is_dry_run;
        let kept =
            self.import_accounts(Accounts { is_dry_run: true, ..accounts.clone() }).await?.kept;
        let is_imported = |user: &str| {
            check_user(user).is_ok()
                && user != GUEST
                && !self.is_super_user(user)
                && kept.iter().all(|it| it != user)
        };

        for entry in
            entries(file, "topic_permissions").iter().filter(|it| is_imported(text(it, "user")))
        {
            let permission = TopicPermissionDefinition {
                user: text(entry, "user").to_owned(),
                vhost: entry["vhost"].as_str().unwrap_or(host).to_owned(),
                exchange: text(entry, "exchange").to_owned(),
                write: text(entry, "write").to_owned(),
                read: text(entry, "read").to_owned(),
            };
            match self.set_parameters(vec![permission.parameter()], is_dry_run).await {
                Ok(is_changed) => {
                    report.count(is_changed);
                    // An export writes a denial as this pattern, which allows no routing key.
                    let is_closed = |pattern: &str| pattern == "^$";
                    accounts.rules.extend(denials_for(
                        &permission,
                        is_closed,
                        "it allows no key",
                        &mut report.notes,
                    ));
                }
                Err(error) => {
                    let is_limited = |pattern: &str| !matches!(pattern, ".*" | "^.*" | "^.*$");
                    accounts.rules.extend(denials_for(
                        &permission,
                        is_limited,
                        &error.message,
                        &mut report.notes,
                    ));
                }
            }
        }

        for (index, entry) in entries(file, "users").iter().enumerate() {
            let user = text(entry, "name");
            let outcome = match limits_in(&entry["limits"], LimitScope::User, user) {
                Ok(limits) if limits.is_empty() || !is_imported(user) => continue,
                Ok(limits) => self.set_parameters(limits, is_dry_run).await,
                Err(error) => Err(error),
            };
            match outcome {
                Ok(is_changed) => report.count(is_changed),
                Err(error) => report.refuse("users", index, entry, &error.message),
            }
        }
        Ok(())
    }

    /// Imports the users with their passwords, tags and permissions, and adds the results to `report`. It skips `guest` and super users.
    async fn import_users(
        &self,
        file: &Json,
        host: &str,
        is_dry_run: bool,
        report: &mut ImportReport,
    ) -> Result<()> {
        let mut accounts = Accounts { is_dry_run, ..Accounts::default() };
        let mut passwords = Vec::new();
        let policy = self.gateway().guard().policy();
        for section in ACCOUNTS {
            for (index, entry) in entries(file, section).iter().enumerate() {
                let user = text(entry, if section == "users" { "name" } else { "user" });
                let outcome = check_user(user).and_then(|()| match section {
                    _ if user == GUEST => Ok(()),
                    _ if self.is_super_user(user) => {
                        if section == "users" {
                            report.notes.push(format!(
                                "the user {user} is left out, because it is a super user here"
                            ));
                        }
                        Ok(())
                    }
                    "users" => {
                        let password = text(entry, "password");
                        let is_same =
                            |it: (&Hash, &Credential)| it.1.accepts(*it.0, password.as_bytes());
                        match policy.users().get(user) {
                            _ if password.is_empty() => {}
                            None => passwords.push((user, password)),
                            Some(all) if all.iter().take(1).any(is_same) => {}
                            Some(_) => accounts.taken.push(user.to_owned()),
                        }

                        accounts.replaced.extend(self.acls_of_tags(user));
                        read_user(entry, &mut accounts, &mut report.notes)
                    }
                    "permissions" => {
                        let mut entry = Json::Object(read(entry.clone())?);
                        entry["vhost"] = json!(entry["vhost"].as_str().unwrap_or(host));
                        let permission: Permission = read(entry)?;
                        accounts.rules.extend(permission.rules()?);
                        accounts.replaced.extend(permission_acls(&policy, user, &permission.vhost));
                        Ok(())
                    }
                    _ => Ok(()),
                });
                outcome
                    .unwrap_or_else(|error| report.refuse(section, index, entry, &error.message));
            }
        }

        let listed = BTreeSet::from_iter(entries(file, "users").iter().map(|it| text(it, "name")));
        let named =
            BTreeSet::from_iter(entries(file, "permissions").iter().map(|it| text(it, "user")));
        for user in named
            .difference(&listed)
            .filter(|it| **it != GUEST && !policy.users().contains_key(**it))
        {
            report.notes.push(format!(
                "there is no user {user}, so its permissions wait for one of that name"
            ));
        }

        if entries(file, "users").iter().any(|it| it["name"] == GUEST) {
            report.notes.push("the user guest is left out with its permissions, because RabbitMQ lets it in only on loopback".to_owned());
        }

        self.restrict_users(file, host, &mut accounts, report).await?;
        let mut imported = self.import_accounts(accounts).await?;
        for (user, password) in passwords {
            imported.added += 1;
            if !is_dry_run {
                self.change_policy(Change::password(
                    user,
                    password,
                    self.gateway().env().random.id(),
                ))
                .await?;
            }
        }

        report.added += imported.added;
        report.unchanged += imported.unchanged;
        report.notes.extend(imported.notes());
        Ok(())
    }
}

/// Adds a user's password hash and the ACLs for its tags to `accounts`, with notes on what is not carried over.
fn read_user(entry: &Json, accounts: &mut Accounts, notes: &mut Vec<String>) -> Result<()> {
    let name = text(entry, "name");
    match text(entry, "password_hash") {
        _ if !text(entry, "password").is_empty() => {}
        "" => notes.push(format!(
            "the user {name} has no password, so it needs a certificate or a token with that name"
        )),
        hash => {
            let credential = Credential::of_rabbitmq(hash, entry["hashing_algorithm"].as_str());
            accounts
                .users
                .push((name.to_owned(), credential.map_err(|it| Kind::Invalid.because(it))?));
        }
    }

    for tag in tags_in(entry) {
        accounts.rules.extend(acls_of_tag(name, tag));
        match tag {
            "administrator" => notes.push(format!("the administrator {name} can change all users and ACLs, also those of other protocols")),
            _ if TAGS.contains(&tag) => {}
            _ => notes.push(format!("the tag {tag} of the user {name} is left out")),
        }
    }
    Ok(())
}

/// Returns ACLs that deny the whole exchange, one for each action whose pattern `is_denied` selects. Adds a note with `why` for each.
fn denials_for(
    permission: &TopicPermissionDefinition,
    is_denied: fn(&str) -> bool,
    why: &str,
    notes: &mut Vec<String>,
) -> Vec<Acl> {
    let TopicPermissionDefinition { user, vhost, exchange, write, read } = permission;
    let resource = exchange_resource(vhost, exchange);
    let limited = [(Action::Write, write), (Action::Read, read)]
        .into_iter()
        .filter(|(_, pattern)| is_denied(pattern))
        .map(|(action, _)| action);
    let deny = |action: Action| {
        notes.push(format!("the user {user} may not {} the exchange {exchange} at all, because of its topic permission: {why}; `walser acl remove` ends that denial", action.name()));
        Acl {
            allows: false,
            ..Acl::allowing(&principal_of(user), action, Resource::topic(&resource))
        }
    };
    limited.map(deny).collect()
}

/// Reports what an import has not carried over: policy keys without effect, unsupported parameters, and unknown sections.
fn report_unsupported(file: &Json, topology: &Topology, report: &mut ImportReport) {
    for entry in entries(file, "policies") {
        let Ok(policy) = read::<PolicyDefinition>(entry.clone()).and_then(|it| it.policy()) else {
            continue;
        };
        report.notes.extend(
            policy.unserved().map(|it| {
                format!("the key {it} of the policy {} has no effect", policy.name.local)
            }),
        );
        for kind in [QueueType::Classic, QueueType::Quorum, QueueType::Stream] {
            let Some(key) = policy.lacked_key(kind) else { continue };
            let of_type = topology.queues().filter(|it| it.rules.kind == kind);
            let passed = of_type.map(|it| &it.declared.name).find(|it| policy.matches(it));
            report.notes.extend(passed.map(|it| {
                format!("as in RabbitMQ, the policy {} applies to no {} queue such as {}, because of its key {key}", policy.name.local, kind.name(), it.local)
            }));
        }
    }

    let is_served =
        |entry: &&Json| [OPERATOR_POLICY, HOST_LIMITS].contains(&text(entry, "component"));
    let unserved = Vec::from_iter(entries(file, "parameters").iter().filter(|it| !is_served(it)));
    for entry in &unserved {
        report.notes.push(format!(
            "the {} {} is left out",
            text(entry, "component"),
            text(entry, "name")
        ));
    }
    let is_counted = report.left_out.iter().any(|it| it.0 == "parameters");
    if !unserved.is_empty() && !is_counted {
        report.left_out.push(("parameters".to_owned(), unserved.len()));
    }

    let is_read =
        |name: &&String| STEPS.iter().any(|it| it.1 == *name) || ACCOUNTS.contains(&name.as_str());
    let sections = file.as_object().into_iter().flat_map(|it| it.keys());
    sections
        .filter(|it| !is_read(it) && *it != "walser_notes")
        .for_each(|it| report.leave_out(file, it));
}
