//! Translates between Braid's columns and a table's schema. Pure.
//!
//! Invariant: the table decides. Its columns keep their ids, names and order; Braid only adds and widens. An optional column
//! that Braid can't write is in no file, so readers find it null.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_schema::{DEPTH_MAX, Field, Scalar, Schema, Type, widen};
use iceberg::spec::{self, ListType, MapType, NestedField, NestedFieldRef, PrimitiveType, StructType, TableMetadata};
use iceberg::{Error, ErrorKind};
use parquet::basic::{LogicalType, Repetition, TimeUnit};
use parquet::errors::ParquetError;
use parquet::schema::types::{Type as Node, TypePtr};

/// Iceberg has no type for JSON, so this comment marks the strings that hold it.
const JSON_DOC: &str = "JSON";

/// The columns of `schema` that Braid can write. Fails if another one is required.
pub fn from_table(schema: &spec::Schema, table: &TableMetadata) -> Result<Schema, String> {
    let mut history = Vec::from_iter(table.schemas_iter());
    history.sort_by_key(|schema| schema.schema_id());
    // A user may have replaced the comment since.
    let began_as_json = |field: &NestedField| {
        is_json(history.iter().find_map(|schema| schema.field_by_id(field.id)).map_or(field, |first| first))
    };
    let columns = Schema { fields: from_struct(schema.as_struct(), &began_as_json, 0)? };
    columns.check().map(|()| columns)
}

/// The type of a column, with strings in place of JSON. Fails if Braid can't write it.
pub fn column_type(field: &NestedField) -> Result<Type, String> {
    from_field(field, false, &|_| false, 0)
}

/// Tells whether a struct's member holds JSON.
type JsonTest<'a> = &'a dyn Fn(&NestedField) -> bool;

fn from_struct(fields: &StructType, test: JsonTest, depth: usize) -> Result<Vec<Field>, String> {
    let mut columns = Vec::new();
    for field in fields.fields() {
        match from_field(field, test(field), test, depth) {
            Ok(data_type) => columns.push(Field { name: field.name.clone(), data_type }),
            Err(reason) if field.required => return Err(format!("column {:?}: {reason}", field.name)),
            Err(_) => {}
        }
    }
    Ok(columns)
}

fn from_field(field: &NestedField, is_json: bool, test: JsonTest, depth: usize) -> Result<Type, String> {
    let unsupported = || Err(format!("Braid can't write the type {}", field.field_type));
    Ok(match &*field.field_type {
        _ if field.required && depth > 0 => return Err("Braid can't write a required field inside of another".into()),
        _ if depth > DEPTH_MAX => return Err(format!("the limit is {DEPTH_MAX} nested types")),
        spec::Type::Struct(fields) => match from_struct(fields, test, depth + 1)? {
            members if members.is_empty() => return unsupported(),
            members => Type::Struct(members),
        },
        spec::Type::List(list) => Type::Array(from_field(&list.element_field, is_json, test, depth + 1)?.into()),
        spec::Type::Map(map) if *map.key_field.field_type == PrimitiveType::String.into() => {
            Type::Map(from_field(&map.value_field, is_json, test, depth + 1)?.into())
        }
        spec::Type::Primitive(PrimitiveType::String) if is_json => Type::Scalar(Scalar::Json),
        spec::Type::Primitive(primitive) => {
            return to_scalar(primitive).map_or_else(unsupported, |scalar| Ok(Type::Scalar(scalar)));
        }
        _ => return unsupported(),
    })
}

pub fn is_json(field: &NestedField) -> bool {
    field.doc.as_deref() == Some(JSON_DOC)
}

pub fn to_scalar(primitive: &PrimitiveType) -> Option<Scalar> {
    Some(match *primitive {
        PrimitiveType::Boolean => Scalar::Boolean,
        PrimitiveType::Int => Scalar::Int,
        PrimitiveType::Long => Scalar::Bigint,
        PrimitiveType::Double => Scalar::Double,
        PrimitiveType::Decimal { precision: precision @ 1..=38, scale } if scale <= precision => {
            Scalar::Decimal { precision: precision as u8, scale: scale as u8 }
        }
        PrimitiveType::String => Scalar::String,
        PrimitiveType::Date => Scalar::Date,
        PrimitiveType::Timestamp | PrimitiveType::Timestamptz => Scalar::Timestamp,
        _ => return None,
    })
}

fn to_primitive(scalar: Scalar) -> PrimitiveType {
    match scalar {
        Scalar::Boolean => PrimitiveType::Boolean,
        Scalar::Int => PrimitiveType::Int,
        Scalar::Bigint => PrimitiveType::Long,
        Scalar::Double => PrimitiveType::Double,
        Scalar::Decimal { precision, scale } => {
            PrimitiveType::Decimal { precision: precision.into(), scale: scale.into() }
        }
        Scalar::String | Scalar::Json | Scalar::Null => PrimitiveType::String,
        Scalar::Date => PrimitiveType::Date,
        Scalar::Timestamp => PrimitiveType::Timestamptz,
    }
}

/// Adds the given columns to the table's, and widens those as far as Iceberg allows.
pub fn reconcile(columns: &mut Vec<Field>, given: &[Field]) -> Result<(), String> {
    for field in given {
        match widen::position(columns, &field.name) {
            Some(index) => promote(&mut columns[index].data_type, &field.data_type)
                .map_err(|reason| format!("column {:?}: {reason}", field.name))?,
            None => columns.push(field.clone()),
        }
    }
    Ok(())
}

/// Fails unless Iceberg can widen the column until it holds all values of the given type.
pub fn promote(column: &mut Type, given: &Type) -> Result<(), String> {
    match (&mut *column, given) {
        (Type::Struct(columns), Type::Struct(given)) => reconcile(columns, given)?,
        (Type::Array(element), Type::Array(given)) | (Type::Map(element), Type::Map(given)) => promote(element, given)?,
        (
            Type::Scalar(Scalar::Decimal { precision, scale }),
            Type::Scalar(Scalar::Decimal { precision: wanted, scale: same }),
        ) if scale == same => *precision = (*precision).max(*wanted),
        (Type::Scalar(Scalar::Int), Type::Scalar(Scalar::Bigint)) => *column = given.clone(),
        (Type::Scalar(Scalar::Bigint), Type::Scalar(Scalar::Int)) => {}
        (stored, _) if stored == given => {}
        (stored, _) => {
            return Err(format!(
                "Iceberg can't change {stored} to {given}: declare {stored} again, or rename the column with another tool"
            ));
        }
    }
    Ok(())
}

/// The table's schema with these columns, which must begin with its writable ones. New ones get ids after `last_id`. Of those, the
/// timestamps whose dotted paths are in `zoneless` have no time zone.
pub fn to_table(
    columns: &Schema,
    old: Option<&spec::Schema>,
    last_id: i32,
    zoneless: &BTreeSet<String>,
) -> iceberg::Result<spec::Schema> {
    let old_fields = old.map_or(&[][..], |old| old.as_struct().fields());
    let fields = FieldMaker { last_id, zoneless }.members("", &columns.fields, old_fields);
    with_fields(fields.map_err(|reason| Error::new(ErrorKind::FeatureUnsupported, reason))?, old)
}

pub fn with_fields(fields: Vec<NestedFieldRef>, old: Option<&spec::Schema>) -> iceberg::Result<spec::Schema> {
    spec::Schema::builder()
        .with_fields(fields)
        .with_identifier_field_ids(old.into_iter().flat_map(spec::Schema::identifier_field_ids))
        .build()
}

/// Makes the fields of a table's next schema.
pub struct FieldMaker<'a> {
    pub last_id: i32,
    pub zoneless: &'a BTreeSet<String>,
}

impl FieldMaker<'_> {
    /// `prefix` is empty, or ends with a dot.
    fn members(
        &mut self,
        prefix: &str,
        fields: &[Field],
        old: &[NestedFieldRef],
    ) -> Result<Vec<NestedFieldRef>, String> {
        let mut members = Vec::new();
        let mut fields = fields.iter().peekable();
        for old in old {
            members.push(match fields.next_if(|field| field.name == old.name) {
                Some(field) => self.field(prefix, &field.name, &field.data_type, Some(old))?.into(),
                None => old.clone(),
            });
        }
        for Field { name, data_type } in fields {
            if let Some(unwritable) = old.iter().find(|old| old.name.eq_ignore_ascii_case(name)) {
                return Err(unwritable_reason(unwritable));
            }
            let field = self.field(prefix, name, data_type, None)?;
            members.push(Arc::new(if holds_json(data_type) { field.with_doc(JSON_DOC) } else { field }));
        }
        Ok(members)
    }

    /// A new field, or the old one with a wider type.
    pub fn field(
        &mut self,
        prefix: &str,
        name: &str,
        data_type: &Type,
        old: Option<&NestedFieldRef>,
    ) -> Result<NestedField, String> {
        if let Some(old) = old.filter(|old| column_type(old).is_err()) {
            return Err(unwritable_reason(old));
        }
        self.last_id += i32::from(old.is_none());
        let id = self.last_id;
        let path = format!("{prefix}{name}");
        let inner = format!("{path}.");
        let children = old.map(|old| children(old)).unwrap_or_default();
        let field_type = match (data_type, old) {
            (Type::Scalar(Scalar::Timestamp), Some(old)) => (*old.field_type).clone(),
            (Type::Scalar(Scalar::Timestamp), None) if self.zoneless.contains(&path) => PrimitiveType::Timestamp.into(),
            (Type::Scalar(scalar), _) => to_primitive(*scalar).into(),
            (Type::Struct(fields), _) => StructType::new(self.members(&inner, fields, &children)?).into(),
            (Type::Array(element), _) => {
                ListType::new(self.field(&inner, "element", element, children.first())?.into()).into()
            }
            (Type::Map(value), _) => {
                let key = self.field(&inner, "key", &Type::Scalar(Scalar::String), children.first())?;
                let value = self.field(&inner, "value", value, children.get(1))?;
                MapType::new(NestedField { required: true, ..key }.into(), value.into()).into()
            }
        };
        Ok(match old {
            Some(old) => NestedField { field_type: Box::new(field_type), ..(**old).clone() },
            None => NestedField::optional(id, name, field_type),
        })
    }
}

fn unwritable_reason(field: &NestedField) -> String {
    format!("Braid can't write the table's column {:?}, whose type is {}", field.name, field.field_type)
}

fn holds_json(data_type: &Type) -> bool {
    match data_type {
        Type::Array(element) | Type::Map(element) => holds_json(element),
        other => *other == Type::Scalar(Scalar::Json),
    }
}

fn children(field: &NestedField) -> Vec<NestedFieldRef> {
    match &*field.field_type {
        spec::Type::Struct(fields) => fields.fields().to_vec(),
        spec::Type::List(list) => vec![list.element_field.clone()],
        spec::Type::Map(map) => vec![map.key_field.clone(), map.value_field.clone()],
        _ => Vec::new(),
    }
}

/// Gives a Parquet group the ids and the logical types of the table's fields. Readers find columns by those ids.
pub fn annotate(group: &Node, id: Option<i32>, fields: &[NestedFieldRef]) -> Result<TypePtr, ParquetError> {
    let (info, nodes) = (group.get_basic_info(), group.get_fields());
    // The nodes are in the order of the fields, but lack those that Braid can't write.
    let mut remaining = fields.iter();
    let is_element = info.has_repetition() && info.repetition() == Repetition::REPEATED;
    let convert = |node: &TypePtr| {
        let field = remaining.find(|field| is_element || field.name == node.name()).expect("it was made of a field");
        if node.is_group() { annotate(node, Some(field.id), &children(field)) } else { annotate_leaf(node, field) }
    };
    let nodes = match info.logical_type_ref() {
        // Parquet has a repeated group in between.
        Some(LogicalType::List | LogicalType::Map) => vec![annotate(&nodes[0], None, fields)?],
        _ => nodes.iter().map(convert).collect::<Result<_, _>>()?,
    };
    let builder = Node::group_type_builder(info.name())
        .with_logical_type(info.logical_type_ref().cloned())
        .with_id(id)
        .with_fields(nodes);
    if info.has_repetition() { builder.with_repetition(info.repetition()) } else { builder }.build().map(Arc::new)
}

fn annotate_leaf(leaf: &Node, field: &NestedField) -> Result<TypePtr, ParquetError> {
    let Node::PrimitiveType { basic_info, physical_type, type_length, scale, precision } = leaf else {
        unreachable!("it is no group")
    };
    let logical = match field.field_type.as_primitive_type() {
        Some(PrimitiveType::String) => Some(LogicalType::String),
        Some(PrimitiveType::Timestamp) => {
            Some(LogicalType::Timestamp { is_adjusted_to_u_t_c: false, unit: TimeUnit::MICROS })
        }
        _ => basic_info.logical_type_ref().cloned(),
    };
    let builder = Node::primitive_type_builder(basic_info.name(), *physical_type)
        .with_repetition(basic_info.repetition())
        .with_id(Some(field.id));
    builder
        .with_logical_type(logical)
        .with_length(*type_length)
        .with_scale(*scale)
        .with_precision(*precision)
        .build()
        .map(Arc::new)
}
