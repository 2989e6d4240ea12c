//! Protobuf by a descriptor: a message's columns, and its values as in Protobuf's JSON mapping.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};

use crate::{COLUMNS_MAX, DEPTH_MAX, Declaration, Field, Format, Scalar, Schema, Type};

/// An empty message takes two bytes, and its JSON has every field.
const ROW_BYTES_MAX: usize = 16 << 20;

impl Declaration {
    /// For a message of a `FileDescriptorSet`, which needs no name if it is the only one.
    pub fn for_protobuf(descriptor: &[u8], name: Option<&str>) -> Result<Declaration, String> {
        let mut set = FileDescriptorSet::decode(descriptor).map_err(not_a_descriptor)?;
        set.file.retain(|file| DescriptorPool::global().get_file_by_name(file.name()).is_none());
        set.file.iter_mut().for_each(|file| file.source_code_info = None);
        let descriptor = set.encode_to_vec();
        let message = find(&descriptor, name)?;
        let schema = Schema { fields: fields(&message, &mut Vec::new(), &mut 0) };
        Ok(Declaration {
            format: Format::Protobuf,
            columns: schema.to_string(),
            message: Some(message.full_name().into()),
            descriptor: Some(BASE64_STANDARD.encode(descriptor)),
            ..Declaration::default()
        })
    }
}

pub fn message(declaration: &Declaration) -> Result<Option<MessageDescriptor>, String> {
    let Some(descriptor) = &declaration.descriptor else { return Ok(None) };
    find(&BASE64_STANDARD.decode(descriptor).map_err(not_a_descriptor)?, declaration.message.as_deref()).map(Some)
}

pub fn to_json(descriptor: &MessageDescriptor, data: &[u8]) -> Result<String, String> {
    let failed = |error: &dyn std::fmt::Display| format!("the record is no {}: {error}", descriptor.full_name());
    let message = DynamicMessage::decode(descriptor.clone(), data).map_err(|error| failed(&error))?;
    let options =
        SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false).stringify_64_bit_integers(false);
    let mut serializer = serde_json::Serializer::new(Bounded(Vec::new()));
    message.serialize_with_options(&mut serializer, &options).map_err(|error| failed(&error))?;
    Ok(String::from_utf8(serializer.into_inner().0).expect("JSON is UTF-8"))
}

/// The fields whose stored bytes would mean something else.
pub fn conflicts(before: MessageDescriptor, after: MessageDescriptor) -> Vec<String> {
    let (mut conflicts, mut pending, mut seen) = (Vec::new(), vec![(before, after)], BTreeSet::new());
    while let Some((before, after)) = pending.pop() {
        if !seen.insert((before.full_name().to_owned(), after.full_name().to_owned())) {
            continue;
        }
        for old in before.fields() {
            let new = after.get_field(old.number()).filter(|new| new.name() == old.name());
            match (old.kind(), new.map(|new| new.kind())) {
                (Kind::Message(old), Some(Kind::Message(new))) => pending.push((old, new)),
                (Kind::Enum(old), Some(Kind::Enum(new)))
                    if old.values().all(|value| {
                        new.get_value_by_name(value.name()).is_some_and(|new| new.number() == value.number())
                    }) => {}
                (Kind::Int32, Some(Kind::Int64))
                | (Kind::Uint32, Some(Kind::Uint64))
                | (Kind::Sint32, Some(Kind::Sint64)) => {}
                (old, Some(new)) if old == new => {}
                _ => conflicts.push(format!("field {} = {} changes", old.full_name(), old.number())),
            }
        }
    }
    conflicts
}

fn find(descriptor: &[u8], name: Option<&str>) -> Result<MessageDescriptor, String> {
    // A copy, with Google's well-known types.
    let mut pool = DescriptorPool::global();
    pool.decode_file_descriptor_set(descriptor).map_err(not_a_descriptor)?;
    let own = Vec::from_iter(pool.all_messages().filter(|message| !is_well_known(message) && !message.is_map_entry()));
    let is_meant =
        |message: &&MessageDescriptor| name.map_or(message.parent_message().is_none(), |name| message.name() == name);
    match (
        own.iter().find(|message| Some(message.full_name()) == name),
        &Vec::from_iter(own.iter().filter(is_meant))[..],
    ) {
        (Some(message), _) | (None, &[message]) => Ok(message.clone()),
        _ => {
            let names = Vec::from_iter(own.iter().take(20).map(MessageDescriptor::full_name));
            Err(format!("name one of the descriptor's messages: {}", names.join(", ")))
        }
    }
}

fn not_a_descriptor(error: impl std::fmt::Display) -> String {
    format!("the descriptor is not valid ({error}): make it with protoc --include_imports --descriptor_set_out=FILE")
}

fn is_well_known(message: &MessageDescriptor) -> bool {
    message.full_name().starts_with("google.protobuf.")
}

/// `path` has the messages around this one, and `count` the fields so far.
fn fields(message: &MessageDescriptor, path: &mut Vec<MessageDescriptor>, count: &mut usize) -> Vec<Field> {
    path.push(message.clone());
    *count += message.fields().len();
    let fields =
        message.fields().map(|field| Field { name: field.name().into(), data_type: field_type(&field, path, count) });
    let fields = fields.collect();
    path.pop();
    fields
}

fn field_type(field: &FieldDescriptor, path: &mut Vec<MessageDescriptor>, count: &mut usize) -> Type {
    let element = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            Type::Map(field_type(&entry.map_entry_value_field(), path, count).into())
        }
        Kind::Message(message) if is_well_known(&message) => match (message.name(), message.get_field_by_name("value"))
        {
            ("Timestamp", _) => Type::Scalar(Scalar::Timestamp),
            ("Duration" | "FieldMask", _) => Type::Scalar(Scalar::String),
            (name, Some(wrapped)) if name != "Any" => field_type(&wrapped, path, count),
            _ => Type::Scalar(Scalar::Json),
        },
        Kind::Message(message) => {
            let fits = !path.contains(&message) && 2 * path.len() < DEPTH_MAX && *count < COLUMNS_MAX / 2;
            if fits && message.fields().len() > 0 {
                Type::Struct(fields(&message, path, count))
            } else {
                Type::Scalar(Scalar::Json)
            }
        }
        Kind::Bool => Type::Scalar(Scalar::Boolean),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Type::Scalar(Scalar::Int),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32 => Type::Scalar(Scalar::Bigint),
        Kind::Uint64 | Kind::Fixed64 => Type::Scalar(Scalar::Decimal { precision: 20, scale: 0 }),
        Kind::Float | Kind::Double => Type::Scalar(Scalar::Double),
        Kind::String | Kind::Bytes | Kind::Enum(_) => Type::Scalar(Scalar::String),
    };
    if field.is_list() { Type::Array(element.into()) } else { element }
}

struct Bounded(Vec<u8>);

impl std::io::Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.0.len() + bytes.len() > ROW_BYTES_MAX {
            return Err(std::io::Error::other(format!("its JSON has more than {} MiB", ROW_BYTES_MAX >> 20)));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
