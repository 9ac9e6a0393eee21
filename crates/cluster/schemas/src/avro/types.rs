//! A parsed Avro schema: a list of types that refer to each other by position, so recursion needs
//! no pointers.

use std::collections::HashMap;

use serde_json::{Map, Value};

use crate::values::excerpt;

/// A position in [`TypeSet`]. Only the parser makes one, so it is always valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TypeId(pub(super) usize);

#[derive(Debug, Default)]
pub(super) struct Types(Vec<Type>);

#[derive(Debug)]
pub(super) struct Type {
    pub(super) kind: TypeKind,
    /// Records, enums and fixed types have one.
    pub(super) named: Option<Box<TypeName>>,
    pub(super) properties: Map<String, Value>,
    pub(super) logical: Option<LogicalType>,
}

#[derive(Debug)]
pub(super) enum TypeKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Box<Record>),
    Enum(Box<Enum>),
    Fixed(usize),
    /// A full name that was used before its definition ended. No type refers to one after parsing.
    ForwardRef(String),
}

#[derive(Debug)]
pub(super) struct TypeName {
    pub(super) name: Name,
    pub(super) doc: Option<String>,
    pub(super) aliases: Vec<Name>,
}

/// A full name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Name(pub(super) String);

#[derive(Debug)]
pub(super) struct Record {
    pub(super) is_error: bool,
    /// The types from this position up to the record's own are defined inside it.
    pub(super) first_nested_type: TypeId,
    pub(super) fields: Vec<Field>,
    pub(super) positions: HashMap<String, usize>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) type_id: TypeId,
    pub(super) doc: Option<String>,
    pub(super) default: Option<Value>,
    /// `None` is ascending.
    pub(super) order: Option<&'static str>,
    pub(super) aliases: Vec<String>,
    pub(super) properties: Map<String, Value>,
}

#[derive(Debug)]
pub(super) struct Enum {
    pub(super) symbols: Vec<String>,
    pub(super) positions: HashMap<String, usize>,
    pub(super) default: Option<String>,
}

impl Types {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, new: Type) -> TypeId {
        self.0.push(new);
        TypeId(self.0.len() - 1)
    }

    pub(super) fn get(&self, id: TypeId) -> &Type {
        &self.0[id.0]
    }

    pub(super) fn kind(&self, id: TypeId) -> &TypeKind {
        &self.get(id).kind
    }

    /// In the types from position `first` on, replaces each reference to a key of `targets` with
    /// its value.
    pub(super) fn replace_references(&mut self, first: usize, targets: &HashMap<TypeId, TypeId>) {
        let redirect = |id: &mut TypeId| *id = targets.get(id).copied().unwrap_or(*id);
        for ty in self.0.iter_mut().skip(first) {
            match &mut ty.kind {
                TypeKind::Array(id) | TypeKind::Map(id) => redirect(id),
                TypeKind::Union(branches) => branches.iter_mut().for_each(redirect),
                TypeKind::Record(record) => {
                    record
                        .fields
                        .iter_mut()
                        .for_each(|field| redirect(&mut field.type_id));
                }
                _ => {}
            }
        }
    }
}

impl Type {
    pub(super) fn plain(kind: TypeKind) -> Type {
        Type {
            kind,
            named: None,
            properties: Map::new(),
            logical: None,
        }
    }

    /// What tells the branches of a union apart.
    pub(super) fn full_name(&self) -> &str {
        self.named
            .as_ref()
            .map_or(self.kind.type_name(), |named| &named.name.0)
    }

    pub(super) fn short_name(&self) -> &str {
        self.named
            .as_ref()
            .map_or(self.kind.type_name(), |named| named.name.simple_name())
    }

    /// For a message, such as `int` or `record shop.Order`.
    pub(super) fn describe(&self) -> String {
        match &self.named {
            Some(named) => format!("{} {}", self.kind.type_name(), excerpt(&named.name.0)),
            None => self.kind.type_name().to_owned(),
        }
    }
}

impl TypeKind {
    pub(super) fn primitive_from_name(name: &str) -> Option<TypeKind> {
        use TypeKind::{Boolean, Bytes, Double, Float, Int, Long, Null, String};
        let all = [Null, Boolean, Int, Long, Float, Double, Bytes, String];
        all.into_iter().find(|kind| kind.type_name() == name)
    }

    /// The name of this kind of type in an Avro schema.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            TypeKind::Null => "null",
            TypeKind::Boolean => "boolean",
            TypeKind::Int => "int",
            TypeKind::Long => "long",
            TypeKind::Float => "float",
            TypeKind::Double => "double",
            TypeKind::Bytes => "bytes",
            TypeKind::String => "string",
            TypeKind::Array(_) => "array",
            TypeKind::Map(_) => "map",
            TypeKind::Union(_) => "union",
            TypeKind::Record(_) | TypeKind::ForwardRef(_) => "record",
            TypeKind::Enum(_) => "enum",
            TypeKind::Fixed(_) => "fixed",
        }
    }

    pub(super) fn is_composite(&self) -> bool {
        matches!(
            self,
            TypeKind::Array(_) | TypeKind::Map(_) | TypeKind::Union(_) | TypeKind::Record(_)
        )
    }
}

impl Name {
    pub(super) fn simple_name(&self) -> &str {
        self.0.rsplit_once('.').map_or(&self.0, |(_, name)| name)
    }

    /// Empty if the name has no namespace.
    pub(super) fn namespace(&self) -> &str {
        self.0
            .rsplit_once('.')
            .map_or("", |(namespace, _)| namespace)
    }
}

impl Record {
    pub(super) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.get(*self.positions.get(name)?)
    }
}

/// The numbers are the unit in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogicalType {
    Decimal(Decimal),
    /// On 16 fixed bytes. On a string it needs no conversion.
    Uuid,
    Date,
    Time(i64),
    Timestamp(i64),
    LocalTimestamp(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    pub(super) precision: usize,
    pub(super) scale: usize,
}
