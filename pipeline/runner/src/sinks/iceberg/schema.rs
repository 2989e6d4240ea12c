//! Translates between Braid's columns and a table's schema. Pure.
//!
//! Invariant: the table decides. Its columns keep their ids, names and order; Braid only adds and widens.

use std::sync::Arc;

use braid_schema::{DEPTH_MAX, Field, Scalar, Schema, Type, widen};
use iceberg::spec::{self, ListType, MapType, NestedField, NestedFieldRef, PrimitiveType, StructType};
use parquet::basic::{LogicalType, TimeUnit};
use parquet::errors::ParquetError;
use parquet::schema::types::{Type as Node, TypePtr};

/// Iceberg has no type for JSON, so this comment marks the strings that hold it.
const JSON_DOC: &str = "JSON";

/// Fails for a column that Braid can't write.
pub fn from_table(schema: &spec::Schema) -> Result<Schema, String> {
    let columns = Schema { fields: from_struct(schema.as_struct(), 0)? };
    columns.check().map(|()| columns)
}

fn from_struct(fields: &StructType, depth: usize) -> Result<Vec<Field>, String> {
    let convert = |field: &NestedFieldRef| {
        let data_type = from_field(field, is_json(field), depth);
        Ok(Field {
            name: field.name.clone(),
            data_type: data_type.map_err(|reason| format!("column {:?}: {reason}", field.name))?,
        })
    };
    fields.fields().iter().map(convert).collect()
}

fn from_field(field: &NestedField, is_json: bool, depth: usize) -> Result<Type, String> {
    let unsupported = || Err(format!("Braid can't write the type {}", field.field_type));
    Ok(match &*field.field_type {
        _ if field.required && depth > 0 => return Err("Braid can't write a required field inside of another".into()),
        _ if depth > DEPTH_MAX => return Err(format!("the limit is {DEPTH_MAX} nested types")),
        spec::Type::Struct(fields) if !fields.fields().is_empty() => Type::Struct(from_struct(fields, depth + 1)?),
        spec::Type::List(list) => Type::Array(from_field(&list.element_field, is_json, depth + 1)?.into()),
        spec::Type::Map(map) if *map.key_field.field_type == PrimitiveType::String.into() => {
            Type::Map(from_field(&map.value_field, is_json, depth + 1)?.into())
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

fn promote(column: &mut Type, given: &Type) -> Result<(), String> {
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

/// The table's schema with these columns, which must begin with its own. New ones get ids after `last_id`.
pub fn to_table(columns: &Schema, old: Option<&spec::Schema>, mut last_id: i32) -> iceberg::Result<spec::Schema> {
    let fields = to_struct(&columns.fields, old.map_or(&[], |old| old.as_struct().fields()), &mut last_id);
    spec::Schema::builder()
        .with_fields(fields)
        .with_identifier_field_ids(old.into_iter().flat_map(spec::Schema::identifier_field_ids))
        .build()
}

fn to_struct(fields: &[Field], old: &[NestedFieldRef], last_id: &mut i32) -> Vec<NestedFieldRef> {
    let convert = |(index, Field { name, data_type }): (usize, &Field)| {
        let field = to_field(name, data_type, old.get(index), last_id);
        Arc::new(if index >= old.len() && holds_json(data_type) { field.with_doc(JSON_DOC) } else { field })
    };
    fields.iter().enumerate().map(convert).collect()
}

fn to_field(name: &str, data_type: &Type, old: Option<&NestedFieldRef>, last_id: &mut i32) -> NestedField {
    *last_id += i32::from(old.is_none());
    let (id, old_children) = (*last_id, old.map(|old| children(old)).unwrap_or_default());
    let mut child = |index: usize, name, data_type| to_field(name, data_type, old_children.get(index), last_id);
    let field_type = match (data_type, old) {
        // It may be a timestamp without a zone.
        (Type::Scalar(Scalar::Timestamp), Some(old)) => (*old.field_type).clone(),
        (Type::Scalar(scalar), _) => to_primitive(*scalar).into(),
        (Type::Struct(fields), _) => StructType::new(to_struct(fields, &old_children, last_id)).into(),
        (Type::Array(element), _) => ListType::new(child(0, "element", element).into()).into(),
        (Type::Map(value), _) => {
            let key = NestedField { required: true, ..child(0, "key", &Type::Scalar(Scalar::String)) };
            MapType::new(key.into(), child(1, "value", value).into()).into()
        }
    };
    match old {
        Some(old) => NestedField { field_type: Box::new(field_type), ..(**old).clone() },
        None => NestedField::optional(id, name, field_type),
    }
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
    let convert = |(node, field): (&TypePtr, &NestedFieldRef)| {
        if node.is_group() { annotate(node, Some(field.id), &children(field)) } else { annotate_leaf(node, field) }
    };
    let nodes = match info.logical_type_ref() {
        // Parquet has a repeated group in between.
        Some(LogicalType::List | LogicalType::Map) => vec![annotate(&nodes[0], None, fields)?],
        _ => nodes.iter().zip(fields).map(convert).collect::<Result<_, _>>()?,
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
