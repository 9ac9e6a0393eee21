//! Checks a file's descriptor before `prost-reflect` links it.
//!
//! The library panics on some malformed descriptors, and several of its steps take the product of two counts. This pass
//! refuses the first kind, and adds up the second. It also makes sure that every name can be printed as it is.

use std::collections::{HashMap, HashSet};

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use super::literal::{camel_case, escape, float, shown, unescape};
use super::scan::{EDITIONS, is_word};
use crate::limits::proto::{
    DECLARATIONS_MAX, MESSAGE_DEPTH_MAX, NAME_BYTES_MAX, OPTION_PARTS_MAX, WORK_MAX,
};
use crate::outcomes::Invalid;

/// The counts of all files so far.
#[derive(Default)]
pub(super) struct DescriptorChecker {
    declarations: usize,
    work: usize,
    extensions: usize,
    defaults: usize,
    option_bytes: usize,
    ranges_max: usize,
    values_max: usize,
    oneof_fields_max: usize,
}

/// Vets the options of a declaration, whose types share no trait.
macro_rules! options {
    ($vet:expr, $scope:expr, $owner:expr) => {
        if let Some(options) = &$owner.options {
            $vet.options($scope, &options.uninterpreted_option)?;
        }
    };
}

fn refuse<T>(place: &str, problem: &str) -> Result<T, Invalid> {
    Err(Invalid(format!("{}: {problem}", shown(place))))
}

impl DescriptorChecker {
    /// Checks one file, and adds it to the counts. Also rewrites defaults to the one spelling that all clients read.
    ///
    /// `encoded_bytes` is the size of a submitted descriptor. Its custom options are not visible in `file`.
    pub(super) fn file(
        &mut self,
        file: &mut FileDescriptorProto,
        encoded_bytes: usize,
    ) -> Result<(), Invalid> {
        match file.syntax.as_deref() {
            None | Some("proto2" | "proto3") => {}
            Some("editions") => return Err(Invalid(EDITIONS.to_owned())),
            Some(other) => return Err(Invalid(format!("'{}' is no known syntax", shown(other)))),
        }

        self.option_bytes += encoded_bytes.saturating_sub(prost::Message::encoded_len(file));
        let mut package = String::new();
        for part in file.package().split('.').filter(|_| !file.package().is_empty()) {
            package = self.declare(&package, part)?;
        }

        options!(self, &package, file);
        file.message_type.iter_mut().try_for_each(|it| self.message(&package, it, 1))?;
        file.enum_type.iter().try_for_each(|it| self.enumeration(&package, it))?;
        self.extensions += file.extension.len();
        file.extension.iter_mut().try_for_each(|it| self.field(&package, it))?;

        for service in &file.service {
            let scope = self.declare(&package, service.name())?;
            options!(self, &scope, service);
            for method in &service.method {
                let name = self.declare(&scope, method.name())?;
                options!(self, &name, method);
            }
        }
        self.spend(0)
    }

    /// Adds `steps` to the estimated work of linking, and fails if the total exceeds [`WORK_MAX`].
    pub(super) fn spend(&mut self, steps: usize) -> Result<(), Invalid> {
        self.work = self.work.saturating_add(steps);
        let products = [
            (self.extensions, self.ranges_max),
            (self.defaults, self.values_max),
            (self.option_bytes, self.extensions + self.oneof_fields_max),
        ];
        let all = products
            .iter()
            .fold(self.work, |sum, (count, cost)| sum.saturating_add(count.saturating_mul(*cost)));

        if all > WORK_MAX {
            return Err(Invalid(
                "it takes too long to check: use fewer ranges, enum values, options or imports"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Checks and counts the declaration of `name` in `scope`. Returns the full name.
    fn declare(&mut self, scope: &str, name: &str) -> Result<String, Invalid> {
        let full = if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") };
        if !is_name(name) {
            return refuse(
                &full,
                "a name has letters, digits and underscores, and starts with no digit",
            );
        }

        if full.len() > NAME_BYTES_MAX {
            return refuse(&full, &format!("a name has more than {NAME_BYTES_MAX} bytes"));
        }

        self.declarations += 1;
        if self.declarations > DECLARATIONS_MAX {
            return Err(Invalid(format!(
                "it has more than {DECLARATIONS_MAX} declarations with its imports"
            )));
        }

        self.work += lookup_steps(&full);
        Ok(full)
    }

    /// Checks the length of each option's name, and adds the options' size and cost to the counts.
    fn options(&mut self, scope: &str, options: &[UninterpretedOption]) -> Result<(), Invalid> {
        for option in options {
            if option.name.len() > OPTION_PARTS_MAX {
                return refuse(
                    scope,
                    &format!("an option's name has more than {OPTION_PARTS_MAX} parts"),
                );
            }
            self.option_bytes += option.name.len() + option.aggregate_value().len() / 4;
            self.work += option.name.len() * lookup_steps(scope);
        }
        Ok(())
    }

    /// Checks a message and all that is nested in it, and adds them to the counts. `depth` is 1 at the top of a file.
    fn message(
        &mut self,
        scope: &str,
        message: &mut DescriptorProto,
        depth: usize,
    ) -> Result<(), Invalid> {
        let name = self.declare(scope, message.name())?;
        if depth > MESSAGE_DEPTH_MAX {
            return refuse(&name, &format!("messages nest more than {MESSAGE_DEPTH_MAX} deep"));
        }

        // The library would read options with this definition, and panic where it differs from its own.
        if scope == "google.protobuf" && name.ends_with("Options") {
            return refuse(
                &name,
                "it is built in: import google/protobuf/descriptor.proto instead",
            );
        }

        options!(self, &name, message);
        if is_map_entry(message) && !has_entry_fields(message) {
            return refuse(
                &name,
                "a map entry has only a scalar key as field 1 and a value as field 2",
            );
        }

        let reserved = message.reserved_range.iter().map(|it| (it.start(), it.end()));
        let ranges =
            reserved.chain(message.extension_range.iter().map(|it| (it.start(), it.end())));
        let ranges = ranges.map(|(start, end)| (i64::from(start), i64::from(end) - 1));
        self.ranges(&name, ranges.collect(), message.field.len())?;
        check_reserved(&name, &message.reserved_name, message.field.iter().map(|it| it.name()))?;
        check_json_names(&name, &message.field)?;
        for range in &message.extension_range {
            options!(self, &name, range);
        }

        for oneof in &message.oneof_decl {
            let oneof_name = self.declare(&name, oneof.name())?;
            options!(self, &oneof_name, oneof);
        }

        let members =
            message.field.iter().filter(|it| it.oneof_index.is_some() && !it.proto3_optional());
        self.oneof_fields_max = self.oneof_fields_max.max(members.count());
        self.extensions += message.extension.len();
        message
            .field
            .iter_mut()
            .chain(&mut message.extension)
            .try_for_each(|it| self.field(&name, it))?;
        message.enum_type.iter().try_for_each(|it| self.enumeration(&name, it))?;
        message.nested_type.iter_mut().try_for_each(|it| self.message(&name, it, depth + 1))
    }

    /// Checks a field's name and type, and rewrites its default to the spelling that all clients read.
    fn field(&mut self, scope: &str, field: &mut FieldDescriptorProto) -> Result<(), Invalid> {
        let name = self.declare(scope, field.name())?;
        options!(self, &name, field);
        if field.type_name().len().max(field.extendee().len()) > NAME_BYTES_MAX + 1 {
            return refuse(&name, &format!("a name has more than {NAME_BYTES_MAX} bytes"));
        }

        // The library takes an unknown type for `double`.
        if field.type_name().is_empty() && field.r#type.is_none_or(|it| Type::try_from(it).is_err())
        {
            return refuse(&name, "the field has no type");
        }

        if field.default_value.is_some() {
            self.defaults += usize::from(field.type_name.is_some());
            match default(field) {
                Some(value) => field.default_value = Some(value),
                None => return refuse(&name, "the default does not fit the field's type"),
            }
        }
        Ok(())
    }

    /// Checks an enum's values and reservations, and adds them to the counts.
    fn enumeration(
        &mut self,
        scope: &str,
        enumeration: &EnumDescriptorProto,
    ) -> Result<(), Invalid> {
        let name = self.declare(scope, enumeration.name())?;
        options!(self, &name, enumeration);
        let values = &enumeration.value;
        let ranges =
            enumeration.reserved_range.iter().map(|it| (it.start().into(), it.end().into()));
        self.ranges(&name, ranges.collect(), values.len())?;
        check_reserved(&name, &enumeration.reserved_name, values.iter().map(|it| it.name()))?;
        self.values_max = self.values_max.max(values.len());
        for value in values {
            let value_name = self.declare(scope, value.name())?;
            options!(self, &value_name, value);
        }
        // The library inserts each value into a sorted array.
        self.spend(values.len() * (values.len() / 32))
    }

    /// Checks that the inclusive `ranges` are not empty and do not overlap, and counts their cost: the library compares each of
    /// `members` with each range, and keeps an error for each hit.
    fn ranges(
        &mut self,
        place: &str,
        mut ranges: Vec<(i64, i64)>,
        members: usize,
    ) -> Result<(), Invalid> {
        ranges.sort_unstable();
        let mut last = i64::MIN;
        for &(start, end) in &ranges {
            if start <= last || end < start {
                return refuse(
                    place,
                    &format!("the range {start} to {end} is empty or overlaps another"),
                );
            }
            last = end;
        }

        self.ranges_max = self.ranges_max.max(ranges.len());
        self.spend(ranges.len().saturating_mul(members))
    }
}

/// The estimated work of looking up a name in `scope`. The library builds and hashes one candidate for each enclosing scope.
fn lookup_steps(scope: &str) -> usize {
    scope.split('.').count() * (16 + scope.len() / 4)
}

fn is_name(name: &str) -> bool {
    name.starts_with(|it: char| !it.is_ascii_digit()) && name.chars().all(is_word)
}

fn check_reserved<'a>(
    place: &str,
    reserved: &[String],
    mut used: impl Iterator<Item = &'a str>,
) -> Result<(), Invalid> {
    let reserved: HashSet<&str> = reserved.iter().map(String::as_str).collect();
    match used.find(|it| reserved.contains(it)) {
        Some(name) => refuse(place, &format!("the name '{}' is reserved", shown(name))),
        None => Ok(()),
    }
}

/// Fails if two fields have the same JSON name. The library refuses that too, but its message names neither field.
fn check_json_names(place: &str, fields: &[FieldDescriptorProto]) -> Result<(), Invalid> {
    let mut owners = HashMap::new();
    for field in fields {
        let json_name = field.json_name.clone().unwrap_or_else(|| camel_case(field.name()));
        if let Some(other) = owners.insert(json_name, field.name()).filter(|it| *it != field.name())
        {
            let both = format!("{} and {}", shown(other), shown(field.name()));
            return refuse(
                place,
                &format!("the fields {both} have the same name in JSON: give one a json_name"),
            );
        }
    }
    Ok(())
}

/// Whether a message has the option `map_entry`. Confluent's Java client writes a map in that form.
fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| {
        options.map_entry()
            || options.uninterpreted_option.iter().any(|it| {
                it.identifier_value() == "true"
                    && matches!(&*it.name, [part] if part.name_part == "map_entry" && !part.is_extension)
            })
    })
}

fn has_entry_fields(message: &DescriptorProto) -> bool {
    let [key, value] = &*message.field else { return false };
    (key.number(), value.number()) == (1, 2)
        && message.field.iter().all(|it| it.label() == Label::Optional)
        && key.type_name.is_none()
        && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes)
}

/// The field's default as a descriptor holds it. `None` if it has none, or a malformed one.
pub(super) fn default(field: &FieldDescriptorProto) -> Option<String> {
    let value = field.default_value.as_deref()?;
    match field.r#type() {
        _ if !field.type_name().is_empty() => Some(value.to_owned()),
        Type::Bytes => unescape(value).map(|it| escape(&it)),
        Type::Float => value.parse::<f32>().ok().map(float),
        Type::Double => value.parse::<f64>().ok().map(float),
        Type::String | Type::Bool => Some(value.to_owned()),
        _ => value.parse::<i128>().ok().map(|it| it.to_string()),
    }
}
