//! Imports a definitions file of RabbitMQ. An entry that is rejected does not stop the others, and
//! a second import changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use broker::access::{Acl, Action, Credential, PolicyChange, Resource, ScramHash, principal_of};
use broker::topology::{
    Binding, Exchange, ExchangeType as ExchangeKind, Name, Parameter, QueueDeclaration, QueueType,
    Topology, TopologyRequest,
};
use futures_util::{StreamExt, stream};
use gateway::{Accounts, Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::accounts::{Permission, USER_TAGS, acls_for_tag, permission_acls, validate_user_name};
use super::definitions::{
    BindingDefinition, ExchangeDefinition, QueueDefinition, json_to_table, parse_definition,
    parse_tags,
};
use super::parameters::{
    LimitScope, TopicPermissionDefinition, parse_object, parse_vhost_description,
};
use super::parse_is_quorum;
use super::policies::PolicyDefinition;
use crate::agent::AmqpAgent;
use crate::driver::queue_manager::ExistingTopic;
use crate::naming::{exchange_resource, queue_topic_name};
use crate::session::connection::BindingChange;

/// The most declarations in flight at a time. The metadata quorum commits them together.
const CONCURRENT_DECLARATIONS_MAX: usize = 64;
/// The steps of an import that follow the users, in order, each with the section of the file that
/// it reads. Default types precede the queues, because a queue without a type gets the default.
/// Limits come last, because a virtual host can have more queues than its limit allows now.
const IMPORT_STEPS: [(ImportStep, &str); 8] = [
    (ImportStep::Vhost, "vhosts"),
    (ImportStep::DefaultQueueType, "vhosts"),
    (ImportStep::Policy, "policies"),
    (ImportStep::Exchange, "exchanges"),
    (ImportStep::Queue, "queues"),
    (ImportStep::Binding, "bindings"),
    (ImportStep::Description, "vhosts"),
    (ImportStep::Parameter, "parameters"),
];
const ACCOUNT_SECTIONS: [&str; 3] = ["users", "permissions", "topic_permissions"];
/// RabbitMQ lets this user in only on loopback, because everybody knows its password.
const GUEST_USER: &str = "guest";
/// The components of the parameters that Walser has.
const OPERATOR_POLICY: &str = "operator_policy";
const VHOST_LIMITS: &str = "vhost-limits";

#[derive(Clone, Copy)]
enum ImportStep {
    Vhost,
    Policy,
    Exchange,
    Queue,
    Binding,
    DefaultQueueType,
    Description,
    Parameter,
}

enum ImportEntry {
    Vhost(String),
    Policy(PolicyDefinition),
    Exchange(ExchangeDefinition),
    Queue(QueueDefinition),
    Binding(BindingDefinition),
    DefaultQueueType(String, String),
    OperatorPolicy(PolicyDefinition),
    Parameters(Vec<Parameter>),
}

/// Whether an import changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportMode {
    /// The import only reports what it would do.
    DryRun,
    /// The import applies the definitions.
    Apply,
}

/// What an import has done, or would do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ImportReport {
    /// How many entries and ACLs are new.
    pub added: usize,
    /// How many existed already.
    pub unchanged: usize,
    /// Why the others were rejected.
    pub refused: Vec<String>,
    /// The other sections of the file, with the numbers of their entries.
    pub left_out: Vec<(String, usize)>,
    /// What is not carried over, or means something else here.
    #[serde(default)]
    pub notes: Vec<String>,
}

fn section_entries<'a>(file: &'a Json, section: &str) -> &'a [Json] {
    file[section].as_array().map_or(&[], Vec::as_slice)
}

fn string_field<'a>(entry: &'a Json, field: &str) -> &'a str {
    entry[field].as_str().unwrap_or_default()
}

fn parse_limits(value: &Json, scope: LimitScope, name: &str) -> Result<Vec<Parameter>> {
    parse_object(value)
        .iter()
        .map(|(key, value)| scope.parse_limit(name, key, value))
        .collect()
}

impl ImportReport {
    /// Counts one imported entry: as added if `is_new`, and otherwise as unchanged.
    fn count_entry(&mut self, is_new: bool) {
        if is_new {
            self.added += 1;
        } else {
            self.unchanged += 1;
        }
    }

    /// Records why the entry at `index` of a section of the definitions file was rejected.
    fn record_rejection(&mut self, section: &str, index: usize, entry: &Json, reason: &str) {
        let name = ["name", "source", "user"]
            .into_iter()
            .find_map(|field| entry[field].as_str())
            .unwrap_or_default();
        self.refused.push(format!(
            "entry {} of {section} ({name:.100}): {reason}",
            index + 1
        ));
    }

    /// Records that a section of the file is not imported, unless it is empty.
    fn record_skipped_section(&mut self, file: &Json, section: &str) {
        let count = section_entries(file, section).len();
        if count > 0 {
            self.left_out.push((section.to_owned(), count));
        }
    }
}

impl ImportEntry {
    /// Parses an entry of a RabbitMQ definitions file for one step of the import. Returns `None` if
    /// the step has nothing to do for the entry. An entry that names no virtual host goes into
    /// `vhost`.
    fn parse(step: ImportStep, entry: &Json, vhost: &str) -> Result<Option<ImportEntry>> {
        let mut entry = Json::Object(parse_definition(entry.clone())?);
        if entry["vhost"].is_null() {
            entry["vhost"] = json!(vhost);
        }

        let name = string_field(&entry, "name").to_owned();

        Ok(Some(match step {
            ImportStep::Vhost => ImportEntry::Vhost(name),
            ImportStep::Policy => ImportEntry::Policy(parse_definition(entry)?),
            ImportStep::Exchange => ImportEntry::Exchange(parse_definition(entry)?),
            ImportStep::Queue => ImportEntry::Queue(parse_definition(entry)?),
            // Every queue has its binding from the default exchange already. `GET /api/bindings`
            // lists those.
            ImportStep::Binding if entry["source"] == "" => return Ok(None),
            ImportStep::Binding => ImportEntry::Binding(parse_definition(entry)?),
            ImportStep::Description => {
                let mut parameters = parse_limits(&entry["limits"], LimitScope::Vhost, &name)?;
                let description = parse_vhost_description(&entry);
                if !description.text.is_empty() || !description.tags.is_empty() {
                    parameters.push(Parameter::Description(name.into(), description));
                }
                return Ok((!parameters.is_empty()).then_some(ImportEntry::Parameters(parameters)));
            }
            ImportStep::Parameter => match string_field(&entry, "component") {
                OPERATOR_POLICY => {
                    let mut policy = Json::Object(parse_object(&entry["value"]));
                    policy["definition"] = Json::Object(parse_object(&policy["definition"]));
                    policy["vhost"] = entry["vhost"].clone();
                    policy["name"] = json!(name);
                    ImportEntry::OperatorPolicy(parse_definition(policy)?)
                }
                VHOST_LIMITS => ImportEntry::Parameters(parse_limits(
                    &entry["value"],
                    LimitScope::Vhost,
                    string_field(&entry, "vhost"),
                )?),
                _ => return Ok(None),
            },
            ImportStep::DefaultQueueType => {
                let default_type = [&entry, &entry["metadata"]]
                    .into_iter()
                    .find_map(|source| source["default_queue_type"].as_str());
                // `classic` is the default already. An invalid type stays, so that the import
                // reports it.
                return Ok(default_type
                    .filter(|queue_type| !matches!(parse_is_quorum(queue_type), Ok(false)))
                    .map(|queue_type| ImportEntry::DefaultQueueType(name, queue_type.to_owned())));
            }
        }))
    }

    /// Whether this is an exchange that every virtual host has. RabbitMQ exports some of those,
    /// such as the ones for logs and traces.
    fn is_predeclared(&self) -> bool {
        matches!(self, ImportEntry::Exchange(exchange) if exchange.name.is_empty() || exchange.name.starts_with("amq."))
    }
}

impl AmqpAgent {
    /// Imports a RabbitMQ definitions file, and reports what was added, rejected and left out.
    /// Entries without a virtual host go into `vhost`.
    ///
    /// Users, policies and parameters are imported only if the caller may alter the cluster. A dry
    /// run finds the same errors, except those for missing permissions.
    pub async fn import_definitions(
        &self,
        file: &Json,
        vhost: &str,
        mode: ImportMode,
    ) -> Result<ImportReport> {
        let is_dry_run = mode == ImportMode::DryRun;
        let has_known_section = IMPORT_STEPS
            .map(|(_, section)| section)
            .iter()
            .chain(&ACCOUNT_SECTIONS)
            .any(|section| file[section].is_array());
        Kind::Invalid.ensure(has_known_section, "a definitions file is a JSON object with lists of vhosts, exchanges, queues or bindings")?;
        self.require_node_available()?;
        let can_alter_cluster = self.is_allowed(Action::Alter, Resource::CLUSTER);
        let mut report = ImportReport::default();
        let mut dry_run_topology = self.gateway().image().topology().clone();
        let existing_policies = BTreeMap::from_iter(
            dry_run_topology
                .policies()
                .map(|policy| (policy.name.clone(), policy.clone())),
        );
        let policies = section_entries(file, "policies")
            .iter()
            .filter(|_| can_alter_cluster);
        let policies = policies.filter_map(|entry| {
            match ImportEntry::parse(ImportStep::Policy, entry, vhost) {
                Ok(Some(ImportEntry::Policy(definition))) => definition.to_policy().ok(),
                _ => None,
            }
        });
        let replaced_policies = Vec::from_iter(policies.filter(|policy| {
            existing_policies
                .get(&policy.name)
                .is_some_and(|existing| **existing != *policy)
        }));

        if can_alter_cluster {
            self.import_users(file, vhost, mode, &mut report).await?;
        } else {
            ACCOUNT_SECTIONS
                .into_iter()
                .chain(["policies", "parameters"])
                .for_each(|section| report.record_skipped_section(file, section));
        }

        // Without this check, a dry run would tell any user which queues and exchanges exist.
        Kind::Denied.ensure(
            can_alter_cluster || !is_dry_run,
            "A dry run needs the permission 'alter' on the cluster.",
        )?;
        for (step, section) in IMPORT_STEPS.into_iter().filter(|(step, _)| {
            can_alter_cluster
                || matches!(
                    step,
                    ImportStep::Vhost
                        | ImportStep::Exchange
                        | ImportStep::Queue
                        | ImportStep::Binding
                )
        }) {
            let parsed_entries = section_entries(file, section)
                .iter()
                .map(|entry| ImportEntry::parse(step, entry, vhost));
            let outcomes: Vec<_> = if is_dry_run {
                parsed_entries
                    .map(|parsed| {
                        parsed?
                            .map(|entry| self.dry_run_entry(&mut dry_run_topology, &entry))
                            .transpose()
                    })
                    .collect()
            } else {
                let pending_changes =
                    Vec::from_iter(parsed_entries.map(|parsed| self.apply_entry(parsed)));
                stream::iter(pending_changes)
                    .buffered(CONCURRENT_DECLARATIONS_MAX)
                    .collect()
                    .await
            };
            for (index, (entry, outcome)) in section_entries(file, section)
                .iter()
                .zip(outcomes)
                .enumerate()
            {
                match outcome {
                    Ok(None) => {}
                    Ok(Some(is_new)) => report.count_entry(is_new),
                    Err(error) => report.record_rejection(section, index, entry, &error.message),
                }
            }
        }

        for queue in section_entries(file, "queues") {
            let queue_type = string_field(queue, "type");
            if !matches!(queue_type, "" | "classic")
                && queue["arguments"]["x-queue-type"] != queue_type
            {
                let name = string_field(queue, "name");
                report.notes.push(format!("as in RabbitMQ, the field type of the queue {name} has no effect; only the argument x-queue-type counts"));
            }
        }

        for queue in section_entries(file, "queues")
            .iter()
            .filter(|_| can_alter_cluster)
        {
            let name = string_field(queue, "name");
            if self.is_other_protocol_topic(&queue_topic_name(
                queue["vhost"].as_str().unwrap_or(vhost),
                name,
            )) {
                report.notes.push(format!("the queue {name} reads a topic of another protocol, so no policy and no imported permission applies to it"));
            }
        }

        report.notes.extend(replaced_policies.iter().map(|policy| {
            format!(
                "the policy {} replaces another of that name",
                policy.name.local
            )
        }));
        let image = self.gateway().image();
        report_unsupported(
            file,
            if is_dry_run {
                &dry_run_topology
            } else {
                image.topology()
            },
            &mut report,
        );
        Ok(report)
    }

    /// Applies one parsed entry of a definitions file. Returns whether the entry has changed
    /// anything, or `None` if there was no entry.
    async fn apply_entry(&self, entry: Result<Option<ImportEntry>>) -> Result<Option<bool>> {
        Ok(Some(match entry? {
            None => return Ok(None),
            Some(entry) if entry.is_predeclared() => false,
            Some(ImportEntry::Vhost(vhost)) => self.add_vhost(&vhost).await?,
            Some(ImportEntry::Policy(policy)) => self.set_policy(&policy).await?,
            Some(ImportEntry::Exchange(exchange)) => self.declare_exchange(&exchange).await?,
            Some(ImportEntry::Queue(queue)) => self.declare_queue(&queue).await?,
            Some(ImportEntry::Binding(binding)) => {
                self.set_binding(&binding, BindingChange::Bind).await?
            }
            Some(ImportEntry::DefaultQueueType(vhost, queue_type)) => {
                self.set_default_queue_type(&vhost, &queue_type).await?
            }
            Some(ImportEntry::OperatorPolicy(policy)) => self.set_operator_policy(&policy).await?,
            Some(ImportEntry::Parameters(parameters)) => {
                self.import_parameters(parameters, ImportMode::Apply)
                    .await?
            }
        }))
    }

    /// Sets RabbitMQ parameters (limits, descriptions or topic permissions), or only validates them
    /// in a dry run. Returns whether any of them is a change.
    async fn import_parameters(
        &self,
        parameters: Vec<Parameter>,
        mode: ImportMode,
    ) -> Result<bool> {
        if mode == ImportMode::DryRun {
            let mut topology_copy = self.gateway().image().topology().clone();
            return self.dry_run_entry(&mut topology_copy, &ImportEntry::Parameters(parameters));
        }

        let mut is_changed = false;
        for parameter in parameters {
            is_changed |= self.set_parameter(parameter).await?;
        }
        Ok(is_changed)
    }

    /// Applies an entry of a definitions file to a copy of the topology, for a dry run. Returns
    /// whether the entry changes the copy.
    fn dry_run_entry(&self, topology_copy: &mut Topology, entry: &ImportEntry) -> Result<bool> {
        let request = match entry {
            _ if entry.is_predeclared() => return Ok(false),
            ImportEntry::Vhost(vhost) => TopologyRequest::AddHost(vhost.as_str().into()),
            ImportEntry::Policy(definition) => TopologyRequest::SetPolicy(definition.to_policy()?),
            ImportEntry::Exchange(exchange) => TopologyRequest::DeclareExchange(Exchange {
                name: Name::new(&*exchange.vhost, &*exchange.name),
                kind: ExchangeKind::from_name(&exchange.kind).ok_or_else(|| {
                    Kind::Invalid.error(format_args!("unknown exchange type '{}'", exchange.kind))
                })?,
                is_durable: exchange.durable,
                is_auto_delete: exchange.auto_delete,
                is_internal: exchange.internal,
                arguments: json_to_table(&exchange.arguments)
                    .table()
                    .encoded()
                    .to_vec(),
                policy: None,
            }),
            ImportEntry::Queue(queue) => {
                let declaration = QueueDeclaration {
                    name: Name::new(&*queue.vhost, &*queue.name),
                    is_durable: queue.durable,
                    is_auto_delete: queue.auto_delete,
                    owner: None,
                    arguments: json_to_table(&queue.arguments).table().encoded().to_vec(),
                };
                let queue_id = self.gateway().env().random.next_u64();
                // A dry run does not check the permission to read an existing topic.
                self.queue_manager.declare_queue_request(
                    declaration,
                    queue_id,
                    ExistingTopic::Adopt,
                )?
            }
            ImportEntry::Binding(binding) => TopologyRequest::Bind(Binding {
                source: Name::new(&*binding.vhost, &*binding.source),
                key: binding.routing_key.as_str().into(),
                target: binding.parse_target()?,
                arguments: json_to_table(&binding.arguments)
                    .table()
                    .normalized()
                    .into(),
            }),
            ImportEntry::DefaultQueueType(vhost, queue_type) => TopologyRequest::SetQuorumDefault(
                vhost.as_str().into(),
                parse_is_quorum(queue_type)?,
            ),
            ImportEntry::OperatorPolicy(definition) => {
                TopologyRequest::SetOperatorPolicy(definition.to_policy()?)
            }
            ImportEntry::Parameters(parameters) => {
                let mut is_changed = false;
                for parameter in parameters {
                    is_changed |= self.dry_run_request(
                        topology_copy,
                        TopologyRequest::SetParameter(parameter.clone()),
                    )?;
                }
                return Ok(is_changed);
            }
        };
        self.dry_run_request(topology_copy, request)
    }

    fn dry_run_request(
        &self,
        topology_copy: &mut Topology,
        request: TopologyRequest,
    ) -> Result<bool> {
        Ok(topology_copy.dry_run(request)?)
    }

    /// Imports the topic permissions and the limits from a RabbitMQ definitions file. This runs
    /// before the users get their permissions, so that they are never unrestricted.
    ///
    /// A topic permission that cannot be set becomes a deny ACL in `accounts`, so that its user
    /// gains nothing.
    async fn import_user_restrictions(
        &self,
        file: &Json,
        vhost: &str,
        accounts: &mut Accounts,
        report: &mut ImportReport,
    ) -> Result<()> {
        let mode = if accounts.is_dry_run {
            ImportMode::DryRun
        } else {
            ImportMode::Apply
        };
        // A dry run tells which users the import will leave as they are.
        let untouched_users = self
            .import_accounts(Accounts {
                is_dry_run: true,
                ..accounts.clone()
            })
            .await?
            .kept;
        let is_imported = |user: &str| {
            validate_user_name(user).is_ok()
                && user != GUEST_USER
                && !self.is_super_user(user)
                && untouched_users
                    .iter()
                    .all(|existing_user| existing_user != user)
        };

        for entry in section_entries(file, "topic_permissions")
            .iter()
            .filter(|entry| is_imported(string_field(entry, "user")))
        {
            let permission = TopicPermissionDefinition {
                user: string_field(entry, "user").to_owned(),
                vhost: entry["vhost"].as_str().unwrap_or(vhost).to_owned(),
                exchange: string_field(entry, "exchange").to_owned(),
                write: string_field(entry, "write").to_owned(),
                read: string_field(entry, "read").to_owned(),
            };
            match self
                .import_parameters(vec![permission.to_set_parameter()], mode)
                .await
            {
                Ok(is_changed) => {
                    report.count_entry(is_changed);
                    // An export writes a denial as this pattern, which allows no routing key.
                    let allows_no_key = |pattern: &str| pattern == "^$";
                    accounts.rules.extend(deny_acls_for(
                        &permission,
                        allows_no_key,
                        "it allows no key",
                        &mut report.notes,
                    ));
                }
                Err(error) => {
                    let restricts_keys = |pattern: &str| !matches!(pattern, ".*" | "^.*" | "^.*$");
                    accounts.rules.extend(deny_acls_for(
                        &permission,
                        restricts_keys,
                        &error.message,
                        &mut report.notes,
                    ));
                }
            }
        }

        for (index, entry) in section_entries(file, "users").iter().enumerate() {
            let user = string_field(entry, "name");
            let outcome = match parse_limits(&entry["limits"], LimitScope::User, user) {
                Ok(limits) if limits.is_empty() || !is_imported(user) => continue,
                Ok(limits) => self.import_parameters(limits, mode).await,
                Err(error) => Err(error),
            };
            match outcome {
                Ok(is_changed) => report.count_entry(is_changed),
                Err(error) => report.record_rejection("users", index, entry, &error.message),
            }
        }
        Ok(())
    }

    /// Imports the users of a RabbitMQ definitions file with their passwords, tags and permissions,
    /// and adds the results to `report`. Skips `guest` and super users.
    async fn import_users(
        &self,
        file: &Json,
        vhost: &str,
        mode: ImportMode,
        report: &mut ImportReport,
    ) -> Result<()> {
        let is_dry_run = mode == ImportMode::DryRun;
        let mut accounts = Accounts {
            is_dry_run,
            ..Accounts::default()
        };
        let mut new_passwords = Vec::new();
        let policy = self.gateway().guard().policy();
        for section in ACCOUNT_SECTIONS {
            for (index, entry) in section_entries(file, section).iter().enumerate() {
                let user = string_field(entry, if section == "users" { "name" } else { "user" });
                let outcome = validate_user_name(user).and_then(|()| match section {
                    _ if user == GUEST_USER => Ok(()),
                    _ if self.is_super_user(user) => {
                        if section == "users" {
                            report.notes.push(format!(
                                "the user {user} is left out, because it is a super user here"
                            ));
                        }
                        Ok(())
                    }
                    "users" => {
                        let password = string_field(entry, "password");
                        let matches_password = |(hash, credential): (&ScramHash, &Credential)| {
                            credential.verify_password(*hash, password.as_bytes())
                        };
                        match policy.users().get(user) {
                            _ if password.is_empty() => {}
                            None => new_passwords.push((user, password)),
                            Some(credentials)
                                if credentials.iter().take(1).any(matches_password) => {}
                            // The name belongs to an existing user with another password.
                            Some(_) => accounts.taken.push(user.to_owned()),
                        }

                        accounts.replaced.extend(self.acls_for_user_tags(user));
                        collect_user(entry, &mut accounts, &mut report.notes)
                    }
                    "permissions" => {
                        let mut entry = Json::Object(parse_definition(entry.clone())?);
                        entry["vhost"] = json!(entry["vhost"].as_str().unwrap_or(vhost));
                        let permission: Permission = parse_definition(entry)?;
                        accounts.rules.extend(permission.to_acls()?);
                        accounts
                            .replaced
                            .extend(permission_acls(&policy, user, &permission.vhost));
                        Ok(())
                    }
                    // Topic permissions are imported below, with the limits.
                    _ => Ok(()),
                });
                outcome.unwrap_or_else(|error| {
                    report.record_rejection(section, index, entry, &error.message);
                });
            }
        }

        let defined_users = BTreeSet::from_iter(
            section_entries(file, "users")
                .iter()
                .map(|entry| string_field(entry, "name")),
        );
        let users_with_permissions = BTreeSet::from_iter(
            section_entries(file, "permissions")
                .iter()
                .map(|entry| string_field(entry, "user")),
        );
        for user in users_with_permissions
            .difference(&defined_users)
            .filter(|name| **name != GUEST_USER && !policy.users().contains_key(**name))
        {
            report.notes.push(format!(
                "there is no user {user}, so its permissions wait for one of that name"
            ));
        }

        if section_entries(file, "users")
            .iter()
            .any(|entry| entry["name"] == GUEST_USER)
        {
            report.notes.push("the user guest is left out with its permissions, because RabbitMQ lets it in only on loopback".to_owned());
        }

        self.import_user_restrictions(file, vhost, &mut accounts, report)
            .await?;
        let mut import_result = self.import_accounts(accounts).await?;
        for (user, password) in new_passwords {
            import_result.added += 1;
            if !is_dry_run {
                self.change_policy(PolicyChange::set_password(
                    user,
                    password,
                    self.gateway().env().random.id(),
                ))
                .await?;
            }
        }

        report.added += import_result.added;
        report.unchanged += import_result.unchanged;
        report.notes.extend(import_result.warnings());
        Ok(())
    }
}

/// Adds the password hash of a user entry and the ACLs for its RabbitMQ tags to `accounts`, with
/// notes on what is not carried over.
fn collect_user(entry: &Json, accounts: &mut Accounts, notes: &mut Vec<String>) -> Result<()> {
    let name = string_field(entry, "name");
    match string_field(entry, "password_hash") {
        // The caller sets a plain-text password, which takes precedence over the hash.
        _ if !string_field(entry, "password").is_empty() => {}
        "" => notes.push(format!(
            "the user {name} has no password, so it needs a certificate or a token with that name"
        )),
        hash => {
            let credential =
                Credential::from_rabbitmq_hash(hash, entry["hashing_algorithm"].as_str());
            accounts.users.push((
                name.to_owned(),
                credential.map_err(|error| Kind::Invalid.error(error))?,
            ));
        }
    }

    for tag in parse_tags(entry) {
        accounts.rules.extend(acls_for_tag(name, tag));
        match tag {
            "administrator" => notes.push(format!("the administrator {name} can change all users and ACLs, also those of other protocols")),
            _ if USER_TAGS.contains(&tag) => {}
            _ => notes.push(format!("the tag {tag} of the user {name} is left out")),
        }
    }
    Ok(())
}

/// Replaces a RabbitMQ topic permission with ACLs that deny the whole exchange, one for each action
/// whose pattern `is_denied` selects. Adds a note with `reason` for each.
fn deny_acls_for(
    permission: &TopicPermissionDefinition,
    is_denied: fn(&str) -> bool,
    reason: &str,
    notes: &mut Vec<String>,
) -> Vec<Acl> {
    let TopicPermissionDefinition {
        user,
        vhost,
        exchange,
        write,
        read,
    } = permission;
    let resource = exchange_resource(vhost, exchange);
    let denied_actions = [(Action::Write, write), (Action::Read, read)]
        .into_iter()
        .filter(|(_, pattern)| is_denied(pattern))
        .map(|(action, _)| action);
    let deny = |action: Action| {
        notes.push(format!("the user {user} may not {} the exchange {exchange} at all, because of its topic permission: {reason}; `walser acl remove` ends that denial", action.name()));
        Acl {
            allows: false,
            ..Acl::allowing(&principal_of(user), action, Resource::topic(&resource))
        }
    };
    denied_actions.map(deny).collect()
}

/// Reports what an import has not carried over: policy keys without effect, unsupported parameters,
/// and unknown sections.
fn report_unsupported(file: &Json, topology: &Topology, report: &mut ImportReport) {
    for entry in section_entries(file, "policies") {
        let Ok(policy) = parse_definition::<PolicyDefinition>(entry.clone())
            .and_then(|definition| definition.to_policy())
        else {
            continue;
        };
        report.notes.extend(policy.unsupported_keys().map(|key| {
            format!(
                "the key {key} of the policy {} has no effect",
                policy.name.local
            )
        }));
        for queue_type in [QueueType::Classic, QueueType::Quorum, QueueType::Stream] {
            let Some(key) = policy.inapplicable_key(queue_type) else {
                continue;
            };
            let queues_of_type = topology
                .queues()
                .filter(|queue| queue.arguments.kind == queue_type);
            let skipped_queue = queues_of_type
                .map(|queue| &queue.declaration.name)
                .find(|name| policy.matches(name));
            report.notes.extend(skipped_queue.map(|queue_name| {
                format!("as in RabbitMQ, the policy {} applies to no {} queue such as {}, because of its key {key}", policy.name.local, queue_type.name(), queue_name.local)
            }));
        }
    }

    let is_supported =
        |entry: &&Json| [OPERATOR_POLICY, VHOST_LIMITS].contains(&string_field(entry, "component"));
    let unsupported_parameters = Vec::from_iter(
        section_entries(file, "parameters")
            .iter()
            .filter(|entry| !is_supported(entry)),
    );
    for entry in &unsupported_parameters {
        report.notes.push(format!(
            "the {} {} is left out",
            string_field(entry, "component"),
            string_field(entry, "name")
        ));
    }
    let is_already_reported = report
        .left_out
        .iter()
        .any(|(section, _)| section == "parameters");
    if !unsupported_parameters.is_empty() && !is_already_reported {
        report
            .left_out
            .push(("parameters".to_owned(), unsupported_parameters.len()));
    }

    let is_known_section = |name: &&String| {
        IMPORT_STEPS.iter().any(|(_, section)| section == *name)
            || ACCOUNT_SECTIONS.contains(&name.as_str())
    };
    let sections = file
        .as_object()
        .into_iter()
        .flat_map(|object| object.keys());
    sections
        .filter(|section| !is_known_section(section) && *section != "walser_notes")
        .for_each(|section| report.record_skipped_section(file, section));
}
