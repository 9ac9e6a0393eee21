//! Every protocol and every internal topic has a way in the contract.

/// Lists the ways, and imports no client.
pub(super) const TABLE: &str = "compat/faults/contract/ways/table.py";
const PROTOCOLS: &str = "crates/cluster/config/src/protocols.rs";
const INTERNAL_TOPICS: &str = "crates/cluster/metadata/src/internal.rs";

/// Takes the text of [`TABLE`], and the path and the text of every source file.
pub(super) fn check(table: &str, sources: &[(String, String)]) -> Vec<String> {
    let (constants, ways) = table.split_once("\nclass Way").unwrap_or((table, ""));
    let mut complaints = Vec::new();
    let mut declared = |file: &str, before: &str| {
        let text = sources.iter().find(|it| it.0 == file).map_or("", |it| &it.1);
        // Tests make up protocols of their own.
        let names = literals_after(text.split("#[cfg(test)]").next().unwrap_or(text), before);
        if names.is_empty() {
            complaints.push(format!("{file} has no `{before}`; correct xtask/src/tidy/ways.rs"));
        }
        names
    };

    let protocols = declared(PROTOCOLS, "Protocol { name: ");
    let topics = declared(INTERNAL_TOPICS, "_TOPIC: &str = ");
    // A name such as `nats.websocket` is a second listener of a protocol.
    let protocols = protocols.iter().filter(|it| !it.contains('.'));
    for protocol in protocols.filter(|it| !ways.contains(&format!(", \"{it}\", "))) {
        complaints.push(format!("the protocol {protocol} has no way in {TABLE}"));
    }

    for topic in topics.iter().filter(|it| it.starts_with("__")) {
        let constant = constants.lines().find_map(|it| it.strip_suffix(&format!(" = \"{topic}\"")));
        if !constant.is_some_and(|it| ways.contains(it)) {
            complaints.push(format!("the internal topic {topic} has no way in {TABLE}"));
        }
    }
    complaints
}

/// The string literal after each `before`.
fn literals_after(text: &str, before: &str) -> Vec<String> {
    let literal = |rest: &str| Some(rest.strip_prefix('"')?.split_once('"')?.0.to_owned());
    text.split(before).skip(1).filter_map(literal).collect()
}
