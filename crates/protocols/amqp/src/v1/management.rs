//! The requests that RabbitMQ's clients send to the address `/management`: HTTP's methods and
//! paths, with AMQP values as bodies.
//!
//! They declare, bind, purge and delete with the permissions of their connection, like the methods
//! of AMQP 0-9-1.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use broker::access::Action;
use broker::topology::{self, Binding, Queue, Target};
use fields::TableBuilder;
use gateway::{Error, Kind, Result};

use super::address::{encode_for_address, percent_decode};
use super::message::{field_to_value, value_to_field};
use super::types::Value;
use crate::driver::rpc::Depth;
use crate::session::connection::{
    BindingChange, DeleteConditions, NewExchange, NewQueue, VhostConnection,
};

/// The address of both links.
pub(super) const ADDRESS: &str = "/management";

/// A response: its status, and the encoded value of its body.
pub(super) struct Response {
    pub(super) status: &'static str,
    pub(super) body: Vec<u8>,
}

impl Response {
    fn new(status: &'static str, body: &Value<'_>) -> Response {
        let mut encoded = Vec::new();
        body.write(&mut encoded);
        Response {
            status,
            body: encoded,
        }
    }

    fn empty() -> Response {
        Response::new("204", &Value::Null)
    }

    fn message_count(count: i64) -> Response {
        Response::new(
            "200",
            &text_keyed_map([("message_count", Value::Unsigned(count.unsigned_abs(), 8))]),
        )
    }

    /// Converts an error to the response with which RabbitMQ rejects a request. Errors that end the
    /// connection there come back as `Err`.
    fn from_error(error: Error) -> Result<Response> {
        let status = match error.kind {
            Kind::NotFound | Kind::NoTopic => "404",
            Kind::Conflict => "409",
            Kind::Invalid | Kind::BadFilter | Kind::NotHeld | Kind::TooLarge => "400",
            Kind::Busy | Kind::Denied => "403",
            _ => return Err(error),
        };
        Ok(Response::new(status, &Value::Text(&error.message)))
    }
}

fn text_keyed_map<'a>(entries: impl IntoIterator<Item = (&'a str, Value<'a>)>) -> Value<'a> {
    Value::Map(
        entries
            .into_iter()
            .flat_map(|(name, value)| [Value::Text(name), value])
            .collect(),
    )
}

/// Carries out one request to RabbitMQ's `/management` address, and turns its error into a response
/// where possible.
pub(super) async fn handle_request(
    connection: &VhostConnection,
    method: &str,
    target: &str,
    body: &Value<'_>,
) -> Result<Response> {
    dispatch_request(connection, method, target, body)
        .await
        .or_else(Response::from_error)
}

/// Passes a request to RabbitMQ's `/management` address to its handler, by the HTTP-like `method`
/// and the path in `target`.
async fn dispatch_request(
    connection: &VhostConnection,
    method: &str,
    target: &str,
    body: &Value<'_>,
) -> Result<Response> {
    if matches!(method, "PUT" | "POST") && !matches!(body, Value::Map(_)) {
        return Err(Kind::Invalid.error("the body of the request is no map of at most 64 KiB"));
    }

    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    match (method, &*Vec::from_iter(path.split('/').skip(1))) {
        ("GET", ["queues", name]) => {
            let queue = connection.authorized_queue(&decode_name(name)?, Action::Describe)?;
            Ok(queue_response(
                connection,
                "200",
                &queue,
                &connection.count_messages(&queue).await?,
            ))
        }
        ("PUT", ["queues", name]) => declare_queue(connection, &decode_name(name)?, body).await,
        ("DELETE", ["queues", name]) => connection
            .delete_queue_with(&decode_name(name)?, DeleteConditions::NONE)
            .await
            .map(Response::message_count),
        ("DELETE", ["queues", name, "messages"]) => connection
            .purge_queue(&decode_name(name)?)
            .await
            .map(Response::message_count),
        ("PUT", ["exchanges", name]) => {
            declare_exchange(connection, &decode_name(name)?, body).await
        }
        ("DELETE", ["exchanges", name]) => connection
            .delete_exchange(&decode_name(name)?, DeleteConditions::NONE)
            .await
            .map(|()| Response::empty()),
        ("POST", ["bindings"]) => bind(connection, body).await,
        ("GET", ["bindings"]) => {
            // In a query, unlike in a path, `+` stands for a space.
            list_bindings(
                connection,
                &BindingName::parse(&query.replace('+', "%20"), '&')?,
            )
        }
        ("DELETE", ["bindings", name]) => unbind(connection, &BindingName::parse(name, ';')?).await,
        _ => Err(Kind::Invalid.error(format_args!(
            "Walser does not serve {method:.10} {path:.200}"
        ))),
    }
}

/// Decodes the name of a queue or an exchange from a segment of a path.
fn decode_name(segment: &str) -> Result<String> {
    let name = percent_decode(segment).filter(|name| {
        !name.is_empty() && name.len() <= u8::MAX.into() && !name.contains(['\r', '\n'])
    });
    name.ok_or_else(|| {
        Kind::Invalid.error("a name has 1 to 255 percent-encoded bytes, without line breaks")
    })
}

fn parse_arguments(body: &Value<'_>) -> Result<TableBuilder> {
    map_to_table(body.get("arguments"))
        .ok_or_else(|| Kind::Invalid.error("an argument has an unsupported type"))
}

/// Converts an AMQP 1.0 map to a field table of AMQP 0-9-1. `None` if a name or a value has no
/// equivalent.
fn map_to_table(map: &Value<'_>) -> Option<TableBuilder> {
    let mut table = TableBuilder::default();
    for [name, value] in map.entries() {
        let name = name.text().filter(|name| name.len() <= u8::MAX.into())?;
        with_field(value, &mut |field| _ = table.put(name, field))?;
    }
    Some(table)
}

/// Converts an AMQP 1.0 value to a field of AMQP 0-9-1, and passes that to `put`, because a nested
/// field borrows its encoding. `None` if there is no equivalent.
fn with_field(argument: &Value<'_>, put: &mut dyn FnMut(fields::Value<'_>)) -> Option<()> {
    match argument {
        Value::List(items) | Value::Array(items) => {
            let mut array = TableBuilder::default();
            for item in items {
                with_field(item, &mut |field| _ = array.push(field))?;
            }
            put(array.array());
        }
        Value::Map(_) => put(fields::Value::Table(map_to_table(argument)?.table())),
        scalar => put(value_to_field(scalar)?),
    }
    Some(())
}

/// Converts the encoded arguments of a queue or a binding to an AMQP 1.0 map, without those that
/// the broker has added for itself.
fn arguments_to_map(table: &[u8]) -> Value<'_> {
    let visible = topology::parse_table(table).filter(|(name, _)| {
        topology::INTERNAL_ARGUMENTS
            .iter()
            .all(|internal| *name != internal.as_bytes())
    });
    table_to_map(visible)
}

/// Converts the entries of a table to a map, without those that have no equivalent.
fn table_to_map<'a>(entries: impl Iterator<Item = (&'a [u8], fields::Value<'a>)>) -> Value<'a> {
    text_keyed_map(
        entries.filter_map(|(name, field)| str::from_utf8(name).ok().zip(field_to_argument(field))),
    )
}

/// Converts a field of AMQP 0-9-1, which may be an array or a table, to a value of AMQP 1.0. `None`
/// if there is no equivalent.
fn field_to_argument(field: fields::Value<'_>) -> Option<Value<'_>> {
    match field {
        fields::Value::Array(items) => {
            Some(Value::List(items.filter_map(field_to_argument).collect()))
        }
        fields::Value::Table(table) => Some(table_to_map(table)),
        scalar => field_to_value(scalar),
    }
}

fn is_durable(body: &Value<'_>) -> bool {
    *body.get("durable") != Value::Bool(false)
}

/// Handles `PUT /queues/NAME`: declares a queue, and describes it. The status is 201 if it is new.
async fn declare_queue(
    connection: &VhostConnection,
    name: &str,
    body: &Value<'_>,
) -> Result<Response> {
    let arguments = parse_arguments(body)?;
    let new_queue = NewQueue {
        name,
        is_durable: is_durable(body),
        is_exclusive: body.get("exclusive").is_true(),
        is_auto_delete: body.get("auto_delete").is_true(),
        arguments: arguments.table(),
    };

    let (queue, is_new) = connection.declare_queue(new_queue).await?;
    // A new queue on an existing topic may have messages already.
    let depth = if is_new && queue.owns_topic {
        Depth::default()
    } else {
        connection.count_messages(&queue).await?
    };
    Ok(queue_response(
        connection,
        if is_new { "201" } else { "200" },
        &queue,
        &depth,
    ))
}

/// Builds the response that describes a queue to RabbitMQ's AMQP 1.0 clients, with the leader and
/// the replicas of its first partition.
fn queue_response(
    connection: &VhostConnection,
    status: &'static str,
    queue: &Queue,
    depth: &Depth,
) -> Response {
    let image = connection.agent().gateway().image();
    let partition = image
        .topic_by_id(queue.topic)
        .and_then(|topic| topic.partition(0));
    let leader = partition
        .and_then(|partition| partition.leader)
        .map(crate::naming::node_name)
        .unwrap_or_default();
    let replicas = Vec::from_iter(
        partition
            .iter()
            .flat_map(|partition| partition.replicas.iter().copied())
            .map(crate::naming::node_name),
    );

    let declaration = &queue.declaration;
    let body = text_keyed_map([
        ("name", Value::Text(&declaration.name.local)),
        ("vhost", Value::Text(&declaration.name.host)),
        ("durable", Value::Bool(declaration.is_durable)),
        ("auto_delete", Value::Bool(declaration.is_auto_delete)),
        ("exclusive", Value::Bool(declaration.owner.is_some())),
        ("type", Value::Text(queue.arguments.kind.name())),
        ("arguments", arguments_to_map(&declaration.arguments)),
        ("leader", Value::Text(&leader)),
        (
            "replicas",
            Value::Array(
                replicas
                    .iter()
                    .map(|replica| Value::Text(replica))
                    .collect(),
            ),
        ),
        (
            "message_count",
            Value::Unsigned(depth.ready.unsigned_abs(), 8),
        ),
        (
            "consumer_count",
            Value::uint(depth.consumers.len().try_into().unwrap_or(u32::MAX)),
        ),
    ]);
    Response::new(status, &body)
}

/// Handles `PUT /exchanges/NAME`, which declares an exchange.
async fn declare_exchange(
    connection: &VhostConnection,
    name: &str,
    body: &Value<'_>,
) -> Result<Response> {
    let arguments = parse_arguments(body)?;
    let new_exchange = NewExchange {
        name,
        kind: body.get("type").text().unwrap_or("direct"),
        is_durable: is_durable(body),
        is_auto_delete: body.get("auto_delete").is_true(),
        is_internal: body.get("internal").is_true(),
        arguments: arguments.table(),
    };
    connection
        .declare_exchange(new_exchange)
        .await
        .map(|_| Response::empty())
}

/// Handles `POST /bindings`, which binds a queue or an exchange to an exchange.
async fn bind(connection: &VhostConnection, body: &Value<'_>) -> Result<Response> {
    let short_string = |name| {
        body.get(name)
            .text()
            .filter(|value| value.len() <= u8::MAX.into())
    };
    let queue = short_string("destination_queue").map(|name| Target::Queue(name.into()));
    let target = queue
        .or_else(|| short_string("destination_exchange").map(|name| Target::Exchange(name.into())));
    let ((source, key), target) = short_string("source")
        .zip(short_string("binding_key"))
        .zip(target)
        .ok_or_else(|| {
            Kind::Invalid.error(
                "a binding needs a source, a key and a destination of at most 255 bytes each",
            )
        })?;
    connection
        .set_binding(
            source,
            key,
            target,
            parse_arguments(body)?.table(),
            BindingChange::Bind,
        )
        .await
        .map(|_| Response::empty())
}

/// A binding as a path or a query names it.
struct BindingName {
    source: String,
    key: String,
    target: Target,
    /// Tells bindings apart that differ only in their arguments; see [`arguments_digest`].
    digest: String,
}

impl BindingName {
    /// Parses RabbitMQ's form `src=…;dstq=…;key=…;args=…`, where `dste` in place of `dstq` names an
    /// exchange. A query has `&` as its `separator`.
    fn parse(text: &str, separator: char) -> Result<BindingName> {
        let field = |name| {
            percent_decode(
                text.split(separator)
                    .find_map(|pair| pair.strip_prefix(name))?,
            )
        };
        let parse = || {
            let queue = field("dstq=").map(|name| Target::Queue(name.into()));
            Some(BindingName {
                source: field("src=")?,
                key: field("key=")?,
                target: queue
                    .or_else(|| field("dste=").map(|name| Target::Exchange(name.into())))?,
                digest: field("args=").unwrap_or_default(),
            })
        };
        parse()
            .ok_or_else(|| Kind::Invalid.error("a binding is named by src, dstq or dste, and key"))
    }

    /// The bindings with this name, whatever their arguments.
    fn find_bindings(&self, connection: &VhostConnection) -> Vec<std::sync::Arc<Binding>> {
        let image = connection.agent().gateway().image();
        let bindings = image
            .topology()
            .bindings_to(connection.vhost(), &self.target);
        bindings
            .filter(|binding| *binding.source.local == self.source && *binding.key == self.key)
            .cloned()
            .collect()
    }
}

/// Returns a short checksum of a binding's arguments, for its path. It is empty without arguments,
/// because clients build that path themselves.
fn arguments_digest(binding: &Binding) -> String {
    match &*binding.arguments {
        [] => String::new(),
        arguments => BASE64_URL_SAFE_NO_PAD.encode(records::crc::crc32c(arguments).to_be_bytes()),
    }
}

/// Handles `GET /bindings`: lists the bindings with this source, destination and key, each with the
/// path that deletes it.
fn list_bindings(connection: &VhostConnection, name: &BindingName) -> Result<Response> {
    connection.require_on_exchange(Action::Describe, &name.source)?;
    let (field, kind_letter, destination) = match &name.target {
        Target::Queue(queue) => ("destination_queue", 'q', queue),
        Target::Exchange(exchange) => ("destination_exchange", 'e', exchange),
    };
    let path = format!(
        "/bindings/src={};dst{kind_letter}={};key={}",
        encode_for_address(&name.source),
        encode_for_address(destination),
        encode_for_address(&name.key)
    );

    let bindings = name.find_bindings(connection);
    let locations = Vec::from_iter(
        bindings
            .iter()
            .map(|binding| format!("{path};args={}", arguments_digest(binding))),
    );
    let entries = bindings.iter().zip(&locations).map(|(binding, location)| {
        text_keyed_map([
            ("source", Value::Text(&name.source)),
            (field, Value::Text(destination)),
            ("binding_key", Value::Text(&name.key)),
            ("arguments", arguments_to_map(&binding.arguments)),
            ("location", Value::Text(location)),
        ])
    });
    Ok(Response::new("200", &Value::List(entries.collect())))
}

/// Handles `DELETE /bindings/NAME`. A missing binding is no error.
async fn unbind(connection: &VhostConnection, name: &BindingName) -> Result<Response> {
    let binding = name
        .find_bindings(connection)
        .into_iter()
        .find(|binding| arguments_digest(binding) == name.digest);
    // The removal checks the permissions also for a binding that is gone, and then changes nothing.
    let arguments = match &binding {
        Some(binding) => &*binding.arguments,
        None if name.digest.is_empty() => &[],
        None => return Ok(Response::empty()),
    };
    connection
        .set_binding(
            &name.source,
            &name.key,
            name.target.clone(),
            topology::parse_table(arguments),
            BindingChange::Unbind,
        )
        .await
        .map(|_| Response::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_arguments_come_back_as_they_were_declared() {
        let keys = Value::List(vec![Value::Text("a"), Value::Signed(7, 8)]);
        let arguments = text_keyed_map([
            ("keys", keys),
            ("nested", text_keyed_map([("on", Value::Bool(true))])),
        ]);
        let table = parse_arguments(&text_keyed_map([("arguments", arguments.clone())])).unwrap();
        assert_eq!(arguments_to_map(table.table().encoded()), arguments);
    }
}
