//! Whether one schema reads what another writes, by the rules of Confluent's registry.
//!
//! Messages match by name and fields by number. Imported messages count where a field uses them.

use std::collections::{HashSet, VecDeque};

use prost_reflect::{
    Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor, Syntax,
};

use super::messages::local_name;
use super::schema::Schema;
use super::slot::{FieldInfo, real_oneof};
use crate::limits::BREAKS_MAX;
use crate::outcomes::{Break, Budget, TooMuchWork};

/// Lists why `reader` cannot read what `writer` writes. Empty if they are compatible.
pub(super) fn breaks(
    reader: &Schema,
    writer: &Schema,
    budget: &mut Budget,
) -> Result<Vec<Break>, TooMuchWork> {
    let mut check = Comparison {
        reader,
        writer,
        found: Vec::new(),
        due: VecDeque::new(),
        seen: HashSet::new(),
    };

    let ours = reader.linked.file.package_name();
    let theirs = writer.linked.file.package_name();
    if ours != theirs {
        let problem =
            format!("the reader's package is \"{ours}\", and the writer's is \"{theirs}\"");
        check.report("PACKAGE_CHANGED", "", problem, "Keep the package, or use another subject");
    }

    for written in writer.messages.iter() {
        budget.spend(1)?;
        let name = local_name(written);
        let read = reader.linked.file.parent_pool().get_message_by_name(&format!("{ours}.{name}"));
        match read.filter(|it| it.parent_file() == reader.linked.file) {
            Some(read) => check.queue(&read, written),
            None => check.report(
                "MESSAGE_REMOVED",
                name,
                "the writer has this message, and the reader does not".to_owned(),
                "Keep the message in both versions, even if no field uses it",
            ),
        }
    }

    while check.found.len() < BREAKS_MAX
        && let Some((read, written)) = check.due.pop_front()
    {
        budget.spend(1 + read.fields().len() + written.fields().len())?;
        check.message(&read, &written);
    }
    Ok(check.found)
}

struct Comparison<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    found: Vec<Break>,
    /// The reader's and the writer's message. A queue keeps long chains of types off the stack.
    due: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: HashSet<(String, String)>,
}

const NEW_NUMBER: &str = "Keep the type, or reserve this number and add a field with a new one";

impl Comparison<'_> {
    fn report(&mut self, rule: &'static str, path: &str, problem: String, fix: &str) {
        if self.found.len() < BREAKS_MAX {
            self.found.push(Break { rule, path: path.to_owned(), problem, fix: fix.to_owned() });
        }
    }

    fn queue(&mut self, read: &MessageDescriptor, written: &MessageDescriptor) {
        if self.seen.insert((read.full_name().to_owned(), written.full_name().to_owned())) {
            self.due.push_back((read.clone(), written.clone()));
        }
    }

    /// Compares the fields and oneofs of the reader's message `read` with those of the writer's message `written`.
    fn message(&mut self, read: &MessageDescriptor, written: &MessageDescriptor) {
        let is_own = read.parent_file() == self.reader.linked.file;
        let scope = if is_own { local_name(read) } else { read.full_name() };
        let path = |name: &str| format!("{scope}.{name}");
        let oneofs: HashSet<_> = read.fields().filter_map(|it| oneof_name(&it)).collect();
        for theirs in written.fields() {
            let ours = read.get_field(theirs.number());
            let number = theirs.number();
            if let Some(oneof) = oneof_name(&theirs).filter(|it| oneofs.contains(it))
                && ours.as_ref().and_then(oneof_name).as_ref() != Some(&oneof)
            {
                let problem = format!(
                    "field {number} is in the writer's oneof {oneof}, but not in the reader's"
                );
                let fix = "Keep the field in the oneof in both versions, and mark it as deprecated if it is unused";
                self.report("ONEOF_FIELD_REMOVED", &path(theirs.name()), problem, fix);
            }

            match ours {
                Some(ours) => self.field(&path(ours.name()), &ours, &theirs),
                None if theirs.cardinality() == Cardinality::Required => {
                    let problem = format!(
                        "the writer requires field {number}, and the reader does not have it"
                    );
                    let fix =
                        "Keep a required field in both versions, and make new fields optional";
                    self.report("REQUIRED_FIELD_REMOVED", &path(theirs.name()), problem, fix);
                }
                None => {}
            }
        }

        for ours in read.fields().filter(|it| it.cardinality() == Cardinality::Required) {
            if written.get_field(ours.number()).is_none() {
                let problem = format!(
                    "the reader requires field {}, and the writer does not have it",
                    ours.number()
                );
                let fix = "Make new fields optional, and keep a required field in both versions";
                self.report("REQUIRED_FIELD_ADDED", &path(ours.name()), problem, fix);
            }
        }

        for oneof in read.oneofs() {
            self.oneof(&path(oneof.name()), &oneof, written);
        }
    }

    /// Reports a oneof of the reader in which the writer can set several fields, because the reader would keep only one of them.
    fn oneof(&mut self, path: &str, oneof: &OneofDescriptor, written: &MessageDescriptor) {
        let written_fields: Vec<_> =
            oneof.fields().filter_map(|it| written.get_field(it.number())).collect();
        let outside_oneofs = written_fields.iter().filter(|it| real_oneof(it).is_none()).count();
        let oneofs: HashSet<_> = written_fields.iter().filter_map(oneof_name).collect();
        if outside_oneofs + oneofs.len() > 1 {
            let rule = if outside_oneofs > 1 {
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF"
            } else {
                "FIELD_MOVED_TO_EXISTING_ONEOF"
            };
            let names: Vec<_> = written_fields.iter().take(10).map(FieldDescriptor::name).collect();
            let problem = format!(
                "the writer can set several of {}, and the reader keeps only one",
                names.join(", ")
            );
            self.report(
                rule,
                path,
                problem,
                "Leave existing fields where they are, and give the oneof new ones",
            );
        }
    }

    /// Compares the types of the reader's field `ours` and the writer's field `theirs`. Queues their messages for a later comparison.
    fn field(&mut self, path: &str, ours: &FieldDescriptor, theirs: &FieldDescriptor) {
        let read = FieldInfo::from(ours);
        let written = FieldInfo::from(theirs);
        let rule = match (&read.entry, &written.entry, &read.kind, &written.kind) {
            // Keys and values are no maps, so this recurses once.
            (Some(ours), Some(theirs), ..) => {
                self.field(&format!("{path}.key"), &ours.0, &theirs.0);
                return self.field(&format!("{path}.value"), &ours.1, &theirs.1);
            }
            (Some(_), ..) | (_, Some(_), ..) => "FIELD_KIND_CHANGED",
            _ if read.is_group != written.is_group => "FIELD_KIND_CHANGED",
            (.., Kind::Message(read), Kind::Message(written)) => {
                let are_own = read.parent_file() == self.reader.linked.file
                    && written.parent_file() == self.writer.linked.file;
                if read.full_name() == written.full_name()
                    || (are_own && local_name(read) == local_name(written))
                {
                    return self.queue(read, written);
                }
                "FIELD_NAMED_TYPE_CHANGED"
            }
            (.., Kind::Message(_), _) | (.., Kind::Message(_)) => "FIELD_KIND_CHANGED",
            (.., read, written) if family(read) != family(written) => "FIELD_SCALAR_KIND_CHANGED",
            (.., Kind::String | Kind::Bytes, _) => return,
            _ => return self.labels(path, ours, theirs),
        };

        let number = ours.number();
        let read = type_name(&read);
        let written = type_name(&written);
        let problem =
            format!("field {number} is {read} for the reader, and {written} for the writer");
        self.report(rule, path, problem, NEW_NUMBER);
    }

    /// Reports a numeric field whose explicit label differs between the reader and the writer.
    fn labels(&mut self, path: &str, ours: &FieldDescriptor, theirs: &FieldDescriptor) {
        if let Some((read, written)) = label(ours).zip(label(theirs)).filter(|it| it.0 != it.1) {
            let problem = format!(
                "field {} is {read} for the reader, and {written} for the writer",
                ours.number()
            );
            let fix = "Keep the label, or reserve this number and add a field with a new one";
            self.report("FIELD_NUMERIC_LABEL_CHANGED", path, problem, fix);
        }
    }
}

fn oneof_name(field: &FieldDescriptor) -> Option<String> {
    real_oneof(field).map(|it| it.name().to_owned())
}

/// The label that a field has in `.proto` text, if any.
fn label(field: &FieldDescriptor) -> Option<&'static str> {
    match field.cardinality() {
        Cardinality::Repeated => Some("repeated"),
        Cardinality::Required => Some("required"),
        Cardinality::Optional => {
            let is_proto2 = field.parent_file().syntax() == Syntax::Proto2;
            let is_written = is_proto2 && field.containing_oneof().is_none();
            (is_written || field.field_descriptor_proto().proto3_optional()).then_some("optional")
        }
    }
}

/// Maps all scalar types that can read each other's bytes to the same one.
fn family(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::String => Kind::Bytes,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        other => other.clone(),
    }
}

fn type_name(slot: &FieldInfo) -> String {
    match &slot.kind {
        _ if slot.entry.is_some() => "a map".to_owned(),
        kind if slot.is_group => format!("the group {kind:?}"),
        kind => format!("{kind:?}"),
    }
}
