//! Whether one schema reads what another writes, by the rules of Confluent's registry.
//!
//! Messages match by name and fields by number. Imported messages count where a field uses them.

use std::collections::{HashSet, VecDeque};

use prost_reflect::{
    Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor, Syntax,
};

use super::field_info::{FieldInfo, real_oneof};
use super::messages::local_name;
use super::schema::Schema;
use crate::limits::BREAKS_MAX;
use crate::outcomes::{BudgetExceeded, Incompatibility, WorkBudget};

/// Lists why `reader` cannot read what `writer` writes. Empty if they are compatible.
pub(super) fn find_incompatibilities(
    reader: &Schema,
    writer: &Schema,
    budget: &mut WorkBudget,
) -> Result<Vec<Incompatibility>, BudgetExceeded> {
    let mut comparison = Comparison {
        reader,
        writer,
        incompatibilities: Vec::new(),
        pending: VecDeque::new(),
        seen: HashSet::new(),
    };

    let reader_package = reader.linked.file.package_name();
    let writer_package = writer.linked.file.package_name();
    if reader_package != writer_package {
        let problem = format!(
            "the reader's package is \"{reader_package}\", and the writer's is \"{writer_package}\""
        );
        comparison.report(
            "PACKAGE_CHANGED",
            "",
            problem,
            "Keep the package, or use another subject",
        );
    }

    for writer_message in writer.messages.iter() {
        budget.spend(1)?;
        let name = local_name(writer_message);
        let reader_message = reader
            .linked
            .file
            .parent_pool()
            .get_message_by_name(&format!("{reader_package}.{name}"));
        match reader_message.filter(|message| message.parent_file() == reader.linked.file) {
            Some(reader_message) => comparison.queue(&reader_message, writer_message),
            None => comparison.report(
                "MESSAGE_REMOVED",
                name,
                "the writer has this message, and the reader does not".to_owned(),
                "Keep the message in both versions, even if no field uses it",
            ),
        }
    }

    while comparison.incompatibilities.len() < BREAKS_MAX
        && let Some((reader_message, writer_message)) = comparison.pending.pop_front()
    {
        budget.spend(1 + reader_message.fields().len() + writer_message.fields().len())?;
        comparison.compare_messages(&reader_message, &writer_message);
    }
    Ok(comparison.incompatibilities)
}

struct Comparison<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    incompatibilities: Vec<Incompatibility>,
    /// The reader's and the writer's message. A queue keeps long chains of types off the stack.
    pending: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: HashSet<(String, String)>,
}

const FIX_NEW_FIELD_NUMBER: &str =
    "Keep the type, or reserve this number and add a field with a new one";

impl Comparison<'_> {
    /// Records a violation of the compatibility `rule` at the field `path`, unless [`BREAKS_MAX`]
    /// are recorded already.
    fn report(&mut self, rule: &'static str, path: &str, problem: String, fix: &str) {
        if self.incompatibilities.len() < BREAKS_MAX {
            self.incompatibilities.push(Incompatibility {
                rule,
                path: path.to_owned(),
                problem,
                fix: fix.to_owned(),
            });
        }
    }

    /// Queues a pair of messages for comparison, unless it was queued before. That ends the
    /// recursion of recursive messages.
    fn queue(&mut self, reader_message: &MessageDescriptor, writer_message: &MessageDescriptor) {
        if self.seen.insert((
            reader_message.full_name().to_owned(),
            writer_message.full_name().to_owned(),
        )) {
            self.pending
                .push_back((reader_message.clone(), writer_message.clone()));
        }
    }

    /// Compares the fields and oneofs of the reader's Protobuf message with those of the writer's.
    /// Fields match by number.
    fn compare_messages(
        &mut self,
        reader_message: &MessageDescriptor,
        writer_message: &MessageDescriptor,
    ) {
        let is_in_root_file = reader_message.parent_file() == self.reader.linked.file;
        let scope = if is_in_root_file {
            local_name(reader_message)
        } else {
            reader_message.full_name()
        };
        let path = |name: &str| format!("{scope}.{name}");
        let reader_oneofs: HashSet<_> = reader_message
            .fields()
            .filter_map(|field| oneof_name(&field))
            .collect();
        for writer_field in writer_message.fields() {
            let reader_field = reader_message.get_field(writer_field.number());
            let number = writer_field.number();
            if let Some(oneof) =
                oneof_name(&writer_field).filter(|name| reader_oneofs.contains(name))
                && reader_field.as_ref().and_then(oneof_name).as_ref() != Some(&oneof)
            {
                let problem = format!(
                    "field {number} is in the writer's oneof {oneof}, but not in the reader's"
                );
                let fix = "Keep the field in the oneof in both versions, and mark it as deprecated if it is unused";
                self.report(
                    "ONEOF_FIELD_REMOVED",
                    &path(writer_field.name()),
                    problem,
                    fix,
                );
            }

            match reader_field {
                Some(reader_field) => {
                    self.compare_fields(&path(reader_field.name()), &reader_field, &writer_field);
                }
                None if writer_field.cardinality() == Cardinality::Required => {
                    let problem = format!(
                        "the writer requires field {number}, and the reader does not have it"
                    );
                    let fix =
                        "Keep a required field in both versions, and make new fields optional";
                    self.report(
                        "REQUIRED_FIELD_REMOVED",
                        &path(writer_field.name()),
                        problem,
                        fix,
                    );
                }
                None => {}
            }
        }

        for reader_field in reader_message
            .fields()
            .filter(|field| field.cardinality() == Cardinality::Required)
        {
            if writer_message.get_field(reader_field.number()).is_none() {
                let problem = format!(
                    "the reader requires field {}, and the writer does not have it",
                    reader_field.number()
                );
                let fix = "Make new fields optional, and keep a required field in both versions";
                self.report(
                    "REQUIRED_FIELD_ADDED",
                    &path(reader_field.name()),
                    problem,
                    fix,
                );
            }
        }

        for oneof in reader_message.oneofs() {
            self.check_oneof(&path(oneof.name()), &oneof, writer_message);
        }
    }

    /// Reports a oneof of the reader in which the writer can set several fields, because the reader
    /// would keep only one of them.
    fn check_oneof(
        &mut self,
        path: &str,
        oneof: &OneofDescriptor,
        writer_message: &MessageDescriptor,
    ) {
        let writer_fields: Vec<_> = oneof
            .fields()
            .filter_map(|field| writer_message.get_field(field.number()))
            .collect();
        let outside_oneofs = writer_fields
            .iter()
            .filter(|field| real_oneof(field).is_none())
            .count();
        let writer_oneofs: HashSet<_> = writer_fields.iter().filter_map(oneof_name).collect();
        if outside_oneofs + writer_oneofs.len() > 1 {
            let rule = if outside_oneofs > 1 {
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF"
            } else {
                "FIELD_MOVED_TO_EXISTING_ONEOF"
            };
            // The error names at most ten fields.
            let names: Vec<_> = writer_fields
                .iter()
                .take(10)
                .map(FieldDescriptor::name)
                .collect();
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

    /// Compares the types of the reader's and the writer's Protobuf field with the same number.
    /// Queues their messages for a later comparison.
    fn compare_fields(
        &mut self,
        path: &str,
        reader_field: &FieldDescriptor,
        writer_field: &FieldDescriptor,
    ) {
        let reader_type = FieldInfo::from(reader_field);
        let writer_type = FieldInfo::from(writer_field);
        let rule = match (
            &reader_type.map_entry,
            &writer_type.map_entry,
            &reader_type.kind,
            &writer_type.kind,
        ) {
            // Keys and values are no maps, so this recurses once.
            (Some((reader_key, reader_value)), Some((writer_key, writer_value)), ..) => {
                self.compare_fields(&format!("{path}.key"), reader_key, writer_key);
                return self.compare_fields(&format!("{path}.value"), reader_value, writer_value);
            }
            (Some(_), ..) | (_, Some(_), ..) => "FIELD_KIND_CHANGED",
            _ if reader_type.is_group != writer_type.is_group => "FIELD_KIND_CHANGED",
            (.., Kind::Message(reader_type), Kind::Message(writer_type)) => {
                let are_in_root_files = reader_type.parent_file() == self.reader.linked.file
                    && writer_type.parent_file() == self.writer.linked.file;
                if reader_type.full_name() == writer_type.full_name()
                    || (are_in_root_files && local_name(reader_type) == local_name(writer_type))
                {
                    return self.queue(reader_type, writer_type);
                }
                "FIELD_NAMED_TYPE_CHANGED"
            }
            (.., Kind::Message(_), _) | (.., Kind::Message(_)) => "FIELD_KIND_CHANGED",
            (.., reader_type, writer_type)
                if wire_compatible_kind(reader_type) != wire_compatible_kind(writer_type) =>
            {
                "FIELD_SCALAR_KIND_CHANGED"
            }
            // Strings and bytes are never packed, so their label does not change the encoding.
            (.., Kind::String | Kind::Bytes, _) => return,
            _ => return self.compare_labels(path, reader_field, writer_field),
        };

        let number = reader_field.number();
        let reader_type = type_name(&reader_type);
        let writer_type = type_name(&writer_type);
        let problem = format!(
            "field {number} is {reader_type} for the reader, and {writer_type} for the writer"
        );
        self.report(rule, path, problem, FIX_NEW_FIELD_NUMBER);
    }

    /// Reports a numeric field whose explicit label differs between the reader and the writer.
    fn compare_labels(
        &mut self,
        path: &str,
        reader_field: &FieldDescriptor,
        writer_field: &FieldDescriptor,
    ) {
        if let Some((reader_label, writer_label)) = label(reader_field)
            .zip(label(writer_field))
            .filter(|(one, other)| one != other)
        {
            let problem = format!(
                "field {} is {reader_label} for the reader, and {writer_label} for the writer",
                reader_field.number()
            );
            let fix = "Keep the label, or reserve this number and add a field with a new one";
            self.report("FIELD_NUMERIC_LABEL_CHANGED", path, problem, fix);
        }
    }
}

fn oneof_name(field: &FieldDescriptor) -> Option<String> {
    real_oneof(field).map(|oneof| oneof.name().to_owned())
}

/// The label that a field has in `.proto` text, if any.
fn label(field: &FieldDescriptor) -> Option<&'static str> {
    match field.cardinality() {
        Cardinality::Repeated => Some("repeated"),
        Cardinality::Required => Some("required"),
        Cardinality::Optional => {
            let is_proto2 = field.parent_file().syntax() == Syntax::Proto2;
            let is_explicit = is_proto2 && field.containing_oneof().is_none();
            (is_explicit || field.field_descriptor_proto().proto3_optional()).then_some("optional")
        }
    }
}

/// Maps all scalar types that can read each other's bytes to the same one.
fn wire_compatible_kind(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::String => Kind::Bytes,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        other => other.clone(),
    }
}

fn type_name(field_info: &FieldInfo) -> String {
    match &field_info.kind {
        _ if field_info.map_entry.is_some() => "a map".to_owned(),
        kind if field_info.is_group => format!("the group {kind:?}"),
        kind => format!("{kind:?}"),
    }
}
