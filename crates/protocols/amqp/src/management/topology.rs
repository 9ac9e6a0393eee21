//! Virtual hosts, exchanges, bindings, policies and definitions.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use broker::access::{Action, Resource};
use broker::topology::Name;
use http::error::{Code, Result, invalid};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value as Json, json};

use super::request::{
    ManagementRequest, created_or_no_content, json_ok, no_content, not_found, unknown_route,
};
use crate::admin::accounts::Permission;
use crate::admin::definitions::{Arguments, BindingDefinition, ExchangeDefinition, json_to_table};
use crate::admin::import::ImportMode;
use crate::admin::parse_is_quorum;
use crate::driver::traffic::StatsSubject;
use crate::naming::DEFAULT_EXCHANGE_ALIAS;
use crate::session::connection::{BindingChange, DeleteConditions};

const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// The exchange that a part of a path names.
pub(super) fn exchange_name_from_path(name: &str) -> &str {
    if name == DEFAULT_EXCHANGE_ALIAS {
        ""
    } else {
        name
    }
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED_CHARACTERS).to_string()
}

/// Returns RabbitMQ's `properties_key`, which identifies one of the bindings between a source and a
/// destination. For a binding with arguments, it differs from RabbitMQ's own.
fn properties_key(binding: &BindingDefinition) -> String {
    let key = percent_encode(&binding.routing_key).replace("%20", "+");
    match (key.is_empty(), binding.arguments.is_empty()) {
        (true, true) => "~".to_owned(),
        (false, true) => key,
        (_, false) => format!(
            "{key}~{:08x}",
            records::crc::crc32c_parts(&[&json_to_table(&binding.arguments).table().normalized()])
        ),
    }
}

fn binding_to_json(definition: &BindingDefinition) -> Json {
    let mut json = json!(definition);
    json["properties_key"] = json!(properties_key(definition));
    json
}

impl ManagementRequest {
    /// Serves the paths about virtual hosts, exchanges, bindings, policies and definitions.
    pub(super) async fn serve_topology(&self, method: &str, path: &[&str]) -> Result<Response> {
        let agent = &self.agent;
        let vhost = path.get(1).copied();
        let list_bindings = |is_listed: &dyn Fn(&BindingDefinition) -> bool| -> Result<Response> {
            Ok(self.respond_with_sorted_list(
                self.bindings_with_implicit(vhost)?
                    .iter()
                    .filter(|definition| is_listed(definition))
                    .map(binding_to_json)
                    .collect(),
            ))
        };
        let leads_to = |definition: &BindingDefinition, kind: &str, name: &str| {
            definition.destination_type == kind && definition.destination == name
        };

        match (method, path) {
            ("PUT", ["vhosts", name]) => self.put_vhost(name).await,
            ("DELETE", ["vhosts", name]) => self.delete_vhost(name).await,

            ("GET", ["exchanges"] | ["exchanges", _]) => self.respond_with_page(
                self.exchanges_with_stats(&agent.list_exchanges(vhost)?)
                    .await,
            ),
            ("GET", ["exchanges", vhost, name]) => {
                let existing = agent
                    .connect_as_operator(vhost)?
                    .authorized_exchange(exchange_name_from_path(name), Action::Describe)?;
                self.respond_or_not_found(
                    self.exchanges_with_stats(&[(&*existing).into()])
                        .await
                        .pop(),
                )
            }
            ("PUT", ["exchanges", vhost, name]) => Ok(created_or_no_content(
                agent
                    .declare_exchange(&self.parse_body_as_definition(vhost, name)?)
                    .await?,
            )),
            ("DELETE", ["exchanges", vhost, name]) => {
                let connection = agent.connect_as_operator(vhost)?;
                connection.authorized_exchange(name, Action::Delete)?;
                let if_unused = self.query.if_unused == "true";
                let conditions = DeleteConditions {
                    if_unused,
                    ..DeleteConditions::NONE
                };
                connection.delete_exchange(name, conditions).await?;
                Ok(no_content())
            }

            ("GET", ["bindings"] | ["bindings", _]) => list_bindings(&|_| true),
            ("GET", ["queues", _, name, "bindings"]) => {
                list_bindings(&|definition| leads_to(definition, "queue", name))
            }
            ("GET", ["exchanges", _, name, "bindings", "source"]) => {
                list_bindings(&|definition| definition.source == exchange_name_from_path(name))
            }
            ("GET", ["exchanges", _, name, "bindings", "destination"]) => {
                list_bindings(&|definition| leads_to(definition, "exchange", name))
            }
            (
                _,
                [
                    "bindings",
                    vhost,
                    "e",
                    source,
                    kind @ ("q" | "e"),
                    destination,
                    key @ ..,
                ],
            ) if key.len() < 2 => {
                let mut definition_json = self.body.clone();
                definition_json["vhost"] = json!(vhost);
                definition_json["source"] = json!(exchange_name_from_path(source));
                definition_json["destination"] = json!(destination);
                definition_json["destination_type"] =
                    json!(if *kind == "q" { "queue" } else { "exchange" });
                self.serve_binding(
                    method,
                    crate::admin::definitions::parse_definition(definition_json)?,
                    key.first().copied(),
                )
                .await
            }

            ("GET", ["policies"] | ["policies", _]) => {
                Ok(self.respond_with_columns(json!(agent.list_policies(vhost)?)))
            }
            ("GET", ["policies", _, name]) => self.respond_or_not_found(
                agent
                    .list_policies(vhost)?
                    .iter()
                    .find(|policy| policy.name == *name),
            ),
            ("PUT", ["policies", vhost, name]) => {
                let is_new = agent
                    .list_policies(Some(vhost))?
                    .iter()
                    .all(|policy| policy.name != *name);
                Ok(agent
                    .set_policy(&self.parse_body_as_definition(vhost, name)?)
                    .await
                    .map(|_| created_or_no_content(is_new))?)
            }
            ("DELETE", ["policies", vhost, name]) => Ok(agent
                .delete_policy(vhost, name)
                .await
                .map(|()| no_content())?),

            ("GET", ["definitions"] | ["definitions", _]) => {
                Ok(json_ok(agent.export_definitions(vhost)?))
            }
            ("POST", ["definitions"] | ["definitions", _]) => self.import_definitions(vhost).await,
            _ => Err(unknown_route(method, path)),
        }
    }

    /// Describes exchanges in RabbitMQ's JSON, with their message statistics.
    async fn exchanges_with_stats(&self, definitions: &[ExchangeDefinition]) -> Vec<Json> {
        let mut entries = Vec::from_iter(
            definitions
                .iter()
                .map(|definition| self.exchange_to_json(definition)),
        );
        let subjects = definitions.iter().map(|definition| {
            StatsSubject::Exchange(Name::new(&*definition.vhost, &*definition.name))
        });
        self.add_message_stats(&mut entries, &Vec::from_iter(subjects))
            .await;
        entries
    }

    /// Describes an exchange in RabbitMQ's JSON, with the name of its policy.
    fn exchange_to_json(&self, definition: &ExchangeDefinition) -> Json {
        let mut json = json!(definition);
        let image = self.agent.gateway().image();
        let exchange = image
            .topology()
            .exchange(&definition.vhost, &definition.name);
        if let Some(policy) = exchange.and_then(|exchange| exchange.policy.as_ref()) {
            json["policy"] = json!(*policy.name.local);
        }
        json
    }

    /// The bindings of a virtual host, or of all. They include the implicit binding from the
    /// default exchange to each queue.
    fn bindings_with_implicit(&self, vhost: Option<&str>) -> Result<Vec<BindingDefinition>> {
        let implicit_bindings =
            self.visible_queues(vhost)?
                .into_iter()
                .map(|queue| BindingDefinition {
                    vhost: queue.declaration.name.host.to_string(),
                    source: String::new(),
                    destination: queue.declaration.name.local.to_string(),
                    destination_type: "queue".to_owned(),
                    routing_key: queue.declaration.name.local.to_string(),
                    arguments: Arguments::new(),
                });
        Ok(implicit_bindings
            .chain(self.agent.list_bindings(vhost)?)
            .collect())
    }

    /// Lists, shows, adds or deletes the bindings between the source and the destination of
    /// `requested`. `key` is RabbitMQ's `properties_key`, which names one of them.
    async fn serve_binding(
        &self,
        method: &str,
        requested: BindingDefinition,
        key: Option<&str>,
    ) -> Result<Response> {
        let endpoints = |definition: &BindingDefinition| {
            [
                &definition.source,
                &definition.destination_type,
                &definition.destination,
            ]
            .map(String::clone)
        };
        let mut candidates = self.bindings_with_implicit(Some(&requested.vhost))?;
        candidates.retain(|definition| endpoints(definition) == endpoints(&requested));

        // Some tools escape the key once more for the path, and some do not.
        let has_properties_key =
            |definition: &&BindingDefinition| key == Some(&properties_key(definition));
        let has_plain_key = |definition: &&BindingDefinition| {
            key == Some(&definition.routing_key) && definition.arguments.is_empty()
        };
        let named_binding = candidates
            .iter()
            .find(has_properties_key)
            .or_else(|| candidates.iter().find(has_plain_key));
        match (method, key) {
            ("GET", None) => Ok(json_ok(Vec::from_iter(
                candidates.iter().map(binding_to_json),
            ))),
            ("GET", Some(_)) => self.respond_or_not_found(named_binding.map(binding_to_json)),
            ("POST", None) => {
                self.agent
                    .set_binding(&requested, BindingChange::Bind)
                    .await?;
                let mut response = StatusCode::CREATED.into_response();
                let key = percent_encode(&properties_key(&requested)).replace("%7E", "~");
                http::response::set_header(
                    &mut response,
                    "location",
                    &format!("{}/{key}", percent_encode(&requested.destination)),
                );
                Ok(response)
            }
            ("DELETE", Some(_)) => {
                let named_binding = named_binding.ok_or_else(not_found)?;
                Ok(self
                    .agent
                    .set_binding(named_binding, BindingChange::Unbind)
                    .await
                    .map(|_| no_content())?)
            }
            _ => Err(Code::WrongMethod.with_message("The route has no such method.")),
        }
    }

    /// Creates or updates a virtual host. As in RabbitMQ, the user who adds a virtual host gets all
    /// permissions in it.
    async fn put_vhost(&self, host: &str) -> Result<Response> {
        let agent = &self.agent;
        let queue_type = self.body["default_queue_type"].as_str();
        agent.require(Action::Alter, Resource::CLUSTER)?;
        // An invalid type has to fail before the virtual host is added.
        queue_type.map(parse_is_quorum).transpose()?;

        let is_new = agent.add_vhost(host).await?;
        if let Some(queue_type) = queue_type {
            agent.set_default_queue_type(host, queue_type).await?;
        }

        if is_new && agent.caller().is_user() && !agent.is_super_user(agent.caller().name()) {
            let [user, vhost, configure, write, read] =
                [agent.caller().name(), host, ".*", ".*", ".*"].map(str::to_owned);
            self.set_permission(&Permission {
                user,
                vhost,
                configure,
                write,
                read,
            })
            .await?;
        }

        if let Some(description) = agent.changed_description(host, &self.body) {
            agent.set_parameter(description).await?;
        }
        Ok(created_or_no_content(is_new))
    }

    /// Deletes a virtual host with its queues and permissions.
    async fn delete_vhost(&self, vhost: &str) -> Result<Response> {
        let permissions = self.agent.rabbitmq_permissions()?;
        if vhost == broker::topology::DEFAULT_HOST {
            return Err(invalid("vhost '/' cannot be deleted"));
        }

        for queue in self.visible_queues(Some(vhost))? {
            self.agent
                .delete_queue(vhost, &queue.declaration.name.local)
                .await?;
        }

        self.agent.delete_vhost(vhost).await?;
        for permission in permissions
            .iter()
            .filter(|permission| permission.vhost == vhost)
        {
            self.clear_permission(&permission.user, vhost).await?;
        }

        self.remove_unneeded_topic_permissions(self.topic_permissions_of("vhosts", vhost)?)
            .await?;
        Ok(no_content())
    }

    /// Imports the RabbitMQ definitions in the body. The API cannot ask the caller how to go on, so
    /// a dry run comes first, and any rejected entry in it stops the whole import.
    async fn import_definitions(&self, vhost: Option<&str>) -> Result<Response> {
        self.agent.require_vhost_exists(vhost)?;
        let mut file = self.body.clone();
        // If the path names a virtual host, every entry goes into it, and no user or other host
        // changes.
        if vhost.is_some()
            && let Some(sections) = file.as_object_mut()
        {
            sections.retain(|name, _| {
                ["parameters", "policies", "exchanges", "queues", "bindings"].contains(&&**name)
            });
            let entries = sections
                .values_mut()
                .filter_map(Json::as_array_mut)
                .flatten();
            entries
                .filter_map(Json::as_object_mut)
                .for_each(|entry| _ = entry.remove("vhost"));
        }

        let vhost = vhost.unwrap_or(broker::topology::DEFAULT_HOST);
        for mode in [ImportMode::DryRun, ImportMode::Apply] {
            let is_dry_run = mode == ImportMode::DryRun;
            let report = Box::pin(self.agent.import_definitions(&file, vhost, mode)).await?;
            if !report.refused.is_empty() {
                let outcome = if is_dry_run {
                    "Nothing was imported"
                } else {
                    "The rest was imported"
                };
                return Err(invalid(format_args!(
                    "{outcome}. Refused: {}",
                    report.refused.join("; ")
                )));
            }
            if !is_dry_run {
                for note in &report.notes {
                    tracing::warn!(note, "definitions were imported");
                }
            }
        }
        Ok(no_content())
    }
}
