//! The shape inside the crates: no files import each other in a circle, no part gets the whole
//! broker, the connections of protocols other than Kafka reach the cluster only through an agent,
//! and the gateway names no protocol.

use std::collections::{BTreeMap, BTreeSet};

/// In this crate, a module and the files of its folder count as one. Those of `partition` hold the
/// methods of one struct.
const CHECKED_BY_FOLDER: &str = "crates/cluster/replication";

/// The files of `broker` that build the whole, or answer for it.
const OF_THE_WHOLE: [&str; 4] = ["broker.rs", "lib.rs", "messages.rs", "starting.rs"];

/// With one of these, a connection would act with a node's rights.
const AROUND_THE_GATEWAY: [&str; 10] = [
    "Broker",
    "Replicas",
    "Drivers",
    "InternalClient",
    "internal_client",
    "append_with_idempotency_key",
    "Admin",
    "Connection",
    "Pipes",
    "local_node_caller",
];

/// The parts of a protocol or an application that may use its driver. All others only serve
/// connections.
const WITH_DRIVER: [&str; 12] = [
    "driver",
    "session",
    "admin.rs",
    "lib.rs",
    "agent.rs",
    "pulling",
    "calls.rs",
    "catalog.rs",
    "streams.rs",
    "subscriber.rs",
    "sending.rs",
    "users.rs",
];

/// No name in the gateway's code has one of these.
const PROTOCOLS: [&str; 6] = ["amqp", "mqtt", "nats", "rocketmq", "stomp", "ledger::"];

/// Reports violations of the crates' inner structure: import cycles between modules, protocol names
/// in the gateway crate, and code that names an internal type which would give it more access than
/// it needs. Takes the path and the text of every source file.
pub(super) fn check(sources: &[(String, String)]) -> Vec<String> {
    let mut problems = Vec::new();
    let crates = sources
        .iter()
        .filter_map(|(file, _)| Some(file.split_once("/src/")?.0));
    for crate_dir in
        BTreeSet::from_iter(crates.filter(|directory| directory.starts_with("crates/")))
    {
        let root = &format!("{crate_dir}/src/");
        let files = sources
            .iter()
            .filter(|(file, _)| !file.ends_with("tests.rs") && !file.contains("/tests/"));
        let files = files.filter_map(|(file, text)| {
            Some((module_path(file.strip_prefix(root)?), strip_to_code(text)))
        });
        let files = files.collect();
        let mut imports = import_graph(&files);
        if crate_dir == CHECKED_BY_FOLDER {
            imports = merge_submodules(imports);
        }

        if let Some(cycle) = find_cycle(&imports) {
            problems.push(format!(
                "in {root}, these modules import each other: {}",
                cycle.join(" -> ")
            ));
        }
    }

    for (file, text) in sources
        .iter()
        .filter(|source| source.0.starts_with("crates/edge/gateway/src/"))
    {
        let code = strip_to_code(text).to_lowercase();
        let named_protocols = PROTOCOLS.iter().filter(|protocol| code.contains(*protocol));
        problems.extend(
            named_protocols.map(|protocol| {
                format!("{file} names {protocol}; that code belongs to the protocol")
            }),
        );
    }

    for (file, text) in sources {
        let forbidden: &[&str] = match file.strip_prefix("crates/node/broker/src/") {
            Some(name) if !OF_THE_WHOLE.contains(&name) => &["Broker"],
            _ if serves_connections(file) => &AROUND_THE_GATEWAY,
            _ => continue,
        };
        let code = strip_to_code(text);

        // `Scope::Broker` is a variant, and `broker::BrokerProcess` the type.
        let is_named = |path: &str, name: &str| {
            let mut parts = path
                .split("::")
                .skip_while(|segment| segment.starts_with(char::is_lowercase) && *segment != name);
            parts.next() == Some(name)
        };

        for name in forbidden
            .iter()
            .filter(|name| rust_paths(&code).any(|path| is_named(path, name)))
        {
            problems.push(format!(
                "{file} uses {name}; give it the part that it needs, or an operation of the gateway"
            ));
        }
    }
    problems
}

/// Whether `file` serves clients' connections, and so must reach the cluster only through
/// permission checks. That holds for the HTTP crate, and for each protocol or application but
/// Kafka, except for its modules in `WITH_DRIVER`.
fn serves_connections(file: &str) -> bool {
    let Some((crate_dir, relative_path)) = file.split_once("/src/") else {
        return false;
    };
    let is_protocol = ["crates/protocols/", "crates/apps/"].iter().any(|parent| {
        crate_dir
            .strip_prefix(parent)
            .is_some_and(|name| name != "kafka" && !name.contains('/'))
    });
    let top_module = relative_path.split('/').next().unwrap_or_default();
    let may_use_driver = WITH_DRIVER
        .iter()
        .any(|name| *name == top_module || *name == top_module.trim_end_matches(".rs"));
    crate_dir == "crates/http" || (is_protocol && !may_use_driver)
}

/// `queues/load.rs` is `queues::load`, and the root is empty.
fn module_path(file: &str) -> String {
    file.trim_end_matches(".rs")
        .trim_start_matches("lib")
        .replace('/', "::")
}

/// Source text without comments, string literals and the test module.
fn strip_to_code(text: &str) -> String {
    let text = text.split(")]\nmod tests {").next().unwrap_or_default();
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    lines
        .flat_map(|line| line.split('"').step_by(2).chain(["\n"]))
        .collect()
}

fn rust_paths(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':')
        .filter(|path| !path.is_empty())
}

/// Writes `a::{b, c}` as `a::b, a::c`. Our imports have no group inside a group.
fn expand_import_groups(code: &str) -> String {
    let mut text = String::new();
    let mut rest = code;
    while let Some((before, after)) = rest.split_once("::{") {
        let (group, after) = after.split_once('}').unwrap_or((after, ""));
        let prefix = rust_paths(before).last().unwrap_or_default();
        text.push_str(before.strip_suffix(prefix).unwrap_or(before));
        text.extend(rust_paths(group).map(|member| format!("{prefix}::{member}, ")));
        rest = after;
    }
    text + rest
}

/// Maps each module of a crate to the modules that its paths refer to. `files` maps each module's
/// path to its code.
fn import_graph(files: &BTreeMap<String, String>) -> BTreeMap<&str, BTreeSet<&str>> {
    let imports_of = |importer: &str, code: &str| {
        let code = expand_import_groups(code);
        let targets = rust_paths(&code)
            .filter(|path| path.contains("::"))
            .filter_map(|path| {
                let mut parts: Vec<&str> = importer
                    .split("::")
                    .filter(|segment| !segment.is_empty())
                    .collect();
                for (index, part) in path.split("::").enumerate() {
                    match part {
                        "crate" => parts.clear(),
                        "super" => drop(parts.pop()),
                        "self" => {}
                        // A child can be named without `self`.
                        _ if index == 0 && !files.contains_key(&format!("{importer}::{part}")) => {
                            return None;
                        }
                        _ => parts.push(part),
                    }
                }

                let module_with_prefix = |len| files.get_key_value(&parts[..len].join("::"));
                (0..=parts.len())
                    .rev()
                    .find_map(module_with_prefix)
                    .map(|entry| entry.0.as_str())
            });

        let mut targets: BTreeSet<&str> = targets.filter(|target| *target != importer).collect();
        // The root imports everything, so an import from it closes a cycle.
        targets.extend(
            files
                .keys()
                .map(String::as_str)
                .filter(|module| importer.is_empty() && !module.is_empty()),
        );
        targets
    };
    files
        .iter()
        .map(|(importer, code)| (importer.as_str(), imports_of(importer, code)))
        .collect()
}

/// Merges each module of an import graph into its top-level module, and drops the imports within
/// one.
fn merge_submodules<'a>(
    imports: BTreeMap<&'a str, BTreeSet<&'a str>>,
) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let top_module = |module: &'a str| module.split("::").next().unwrap_or_default();
    let mut merged: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (importer, targets) in imports {
        merged.entry(top_module(importer)).or_default().extend(
            targets
                .into_iter()
                .map(top_module)
                .filter(|target| *target != top_module(importer)),
        );
    }
    merged
}

/// Finds a cycle in an import graph. Returns its modules, with the first repeated at the end.
fn find_cycle<'a>(imports: &BTreeMap<&'a str, BTreeSet<&'a str>>) -> Option<Vec<&'a str>> {
    // After removing all modules that import nothing, each remaining one leads into a cycle.
    let mut remaining = imports.clone();
    while let Some(leaf) = remaining
        .iter()
        .find(|(_, targets)| targets.iter().all(|target| !remaining.contains_key(target)))
        .map(|entry| *entry.0)
    {
        remaining.remove(leaf);
    }

    let mut path = vec![*remaining.keys().next_back()?];
    loop {
        let next = *remaining
            .get(path.last()?)?
            .iter()
            .find(|target| remaining.contains_key(*target))?;
        let earlier_index = path.iter().position(|module| *module == next);
        path.push(next);
        if let Some(cycle_start) = earlier_index {
            return Some(path.split_off(cycle_start));
        }
    }
}

#[cfg(test)]
mod tests {
    fn check(files: &[(&str, &str)]) -> String {
        let sources: Vec<_> = files
            .iter()
            .map(|(file, text)| (format!("crates/{file}"), text.to_string()))
            .collect();
        super::check(&sources).join("\n")
    }

    #[test]
    fn a_planted_circle_is_found() {
        let parent = ("node/drivers/src/a.rs", "mod b;\nuse self::b::B;");
        let other = "node/drivers/src/c.rs";
        let child = ("node/drivers/src/a/b.rs", "fn f() { crate::c::g() }");
        assert_eq!(check(&[parent, child, (other, "// crate::a::A")]), "");
        assert!(
            check(&[parent, child, (other, "use super::a::{A, B};")])
                .ends_with("c -> a -> a::b -> c")
        );
    }

    #[test]
    fn a_group_of_imports_names_its_members() {
        let files = |group| {
            [
                ("http/src/lib.rs", ""),
                ("http/src/a.rs", group),
                ("http/src/b.rs", "use crate::a::A;"),
                ("http/src/c.rs", ""),
            ]
        };
        assert_eq!(check(&files("use crate::{c};")), "");
        assert!(check(&files("use crate::{b, c};")).contains("b -> a -> b"));
    }

    #[test]
    fn a_way_around_the_gateway_is_found() {
        assert_eq!(
            check(&[(
                "protocols/mqtt/src/a.rs",
                "use broker::BrokerImage; Scope::Broker"
            )]),
            ""
        );
        assert!(
            check(&[("protocols/mqtt/src/a.rs", "use broker::{Broker, Image};")])
                .contains("uses Broker")
        );
        assert!(
            check(&[("protocols/mqtt/src/a.rs", "client::Admin::new(x)")]).contains("uses Admin")
        );

        let driver = "agent.gateway().internal_client().spawn(x)";
        assert!(
            check(&[("protocols/mqtt/src/connection.rs", driver)]).contains("uses internal_client")
        );
        assert_eq!(check(&[("protocols/mqtt/src/driver/a.rs", driver)]), "");
        assert!(check(&[("edge/gateway/src/a.rs", "struct MqttSession;")]).contains("names mqtt"));
        assert!(check(&[("node/broker/src/part.rs", "impl Broker {}")]).contains("uses Broker"));
    }
}
