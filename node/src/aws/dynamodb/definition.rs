//! A table's definition in DynamoDB's JSON: keys and indexes from requests, and the description in responses.

use std::collections::BTreeMap;

use braid_stream::tables::{Described, Index, KeySchema, TableSettings, TableSpec};
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};

use super::input::Input;
use super::settings::describe_capacity;
use crate::access::table_arn;
use crate::aws::wire::{raw, uuid};

/// The longest name of an index or attribute, as in DynamoDB.
pub const NAME_BYTES_MAX: usize = 255;

/// The types of key attributes: those in the request, and the known ones.
pub fn types(input: Input<'_>, known: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    let mut types = known.clone();
    for it in input.list("AttributeDefinitions")? {
        let it = Input::of(it)?;
        let name = Input::required("AttributeName", it.text("AttributeName")?)?;
        let kind = Input::required("AttributeType", it.text("AttributeType")?)?;
        if !["S", "N", "B"].contains(&kind) {
            return Err(format!("AttributeType {kind} of {name}: allowed are S, N and B"));
        }
        types.insert(name.into(), kind.into());
    }
    Ok(types)
}

pub fn known_types(spec: &TableSpec) -> BTreeMap<String, String> {
    let schemas = spec.indexes.values().map(|it| &it.schema).chain([&spec.schema]);
    schemas.flat_map(KeySchema::parts).cloned().collect()
}

pub fn schema(input: Input<'_>, types: &BTreeMap<String, String>) -> Result<KeySchema, String> {
    let (mut hash, mut range) = (None, None);
    for it in input.list("KeySchema")? {
        let it = Input::of(it)?;
        let name = Input::required("AttributeName", it.text("AttributeName")?)?;
        let undefined = || {
            format!(
                "One or more parameter values were invalid: Some index key attributes are not defined in AttributeDefinitions: {name}"
            )
        };
        let part = (name.to_string(), types.get(name).ok_or_else(undefined)?.clone());
        match it.text("KeyType")? {
            Some("HASH") => hash = Some(part),
            Some("RANGE") => range = Some(part),
            _ => return Err(format!("KeyType of {name}: allowed are HASH and RANGE")),
        }
    }
    Ok(KeySchema { hash: Input::required("KeySchema", hash)?, range })
}

pub fn index(input: Input<'_>, types: &BTreeMap<String, String>) -> Result<(String, Index), String> {
    let name = Input::required("IndexName", input.text("IndexName")?)?.to_string();
    let projection = input.object("Projection")?;
    let kind = projection.map(|it| it.text("ProjectionType")).transpose()?.flatten();
    let attributes = match (kind.unwrap_or("ALL"), projection) {
        ("ALL", _) | (_, None) => None,
        (_, Some(it)) => Some(
            it.list("NonKeyAttributes")?
                .iter()
                .filter_map(|it| match it {
                    raw::Raw::Text(name) => Some(name.clone()),
                    _ => None,
                })
                .collect(),
        ),
    };
    Ok((name, Index { schema: schema(input, types)?, attributes }))
}

/// Checks that a table's definition is within DynamoDB's limits. Every node keeps it in memory.
pub fn check(spec: &TableSpec) -> Result<(), String> {
    const INDEXES_MAX: usize = 20;
    const PROJECTED_MAX: usize = 100;
    let projected = || spec.indexes.values().flat_map(|it| it.attributes.iter().flatten());
    let keys = spec.indexes.values().map(|it| &it.schema).chain([&spec.schema]).flat_map(KeySchema::parts);
    let mut names = keys.map(|(name, _)| name).chain(spec.indexes.keys()).chain(projected());
    match (spec.indexes.len(), projected().count(), names.find(|name| name.len() > NAME_BYTES_MAX)) {
        (indexes, ..) if indexes > INDEXES_MAX => {
            Err(format!("the table would have {indexes} indexes; the most is {INDEXES_MAX}"))
        }
        (_, attributes, _) if attributes > PROJECTED_MAX => {
            Err(format!("NonKeyAttributes: {attributes} in all indexes; the most is {PROJECTED_MAX}"))
        }
        (.., Some(name)) => Err(format!("a name has {} bytes; the most is {NAME_BYTES_MAX}", name.len())),
        _ => Ok(()),
    }
}

fn key_schema(schema: &KeySchema) -> Json {
    let kinds = ["HASH", "RANGE"].into_iter();
    schema.parts().zip(kinds).map(|((name, _), kind)| json!({ "AttributeName": name, "KeyType": kind })).collect()
}

/// DynamoDB's `TableDescription`.
pub fn description(table: &str, described: &Described, settings: &TableSettings) -> Json {
    let Described { created_ms, spec, items, bytes } = described;
    let (owner, name) = table.split_once('/').unwrap_or_default();
    let (account, region) = owner.split_once('.').unwrap_or_default();
    let arn = table_arn(account, region, name);
    let types: Vec<Json> =
        known_types(spec).iter().map(|(name, kind)| json!({ "AttributeName": name, "AttributeType": kind })).collect();
    // A table that is deleted and created again gets a new id.
    let id = uuid(Sha256::digest(format!("{table}@{created_ms}"))[..16].try_into().expect("16 bytes"));
    let billing = if settings.is_provisioned() { "PROVISIONED" } else { "PAY_PER_REQUEST" };
    let mut description = json!({
        "TableName": name, "TableStatus": "ACTIVE", "TableArn": arn, "TableId": id,
        "CreationDateTime": *created_ms as f64 / 1_000.0,
        "KeySchema": key_schema(&spec.schema), "AttributeDefinitions": types,
        "ItemCount": items, "TableSizeBytes": bytes,
        "BillingModeSummary": { "BillingMode": billing },
        "DeletionProtectionEnabled": spec.is_protected,
    });
    describe_capacity(&mut description, settings, None);
    if let Some(class) = &settings.class {
        description["TableClassSummary"] = json!({ "TableClass": class });
    }
    let (mut local, mut global) = (Vec::new(), Vec::new());
    for (name, index) in &spec.indexes {
        let projection = match &index.attributes {
            None => json!({ "ProjectionType": "ALL" }),
            Some(names) if names.is_empty() => json!({ "ProjectionType": "KEYS_ONLY" }),
            Some(names) => json!({ "ProjectionType": "INCLUDE", "NonKeyAttributes": names }),
        };
        let mut index = json!({
            "IndexName": name, "IndexArn": format!("{arn}/index/{name}"),
            "KeySchema": key_schema(&index.schema), "Projection": projection,
        });
        if settings.local_indexes.contains(name) {
            local.push(index);
        } else {
            index["IndexStatus"] = "ACTIVE".into();
            describe_capacity(&mut index, settings, Some(name));
            global.push(index);
        }
    }
    for (field, indexes) in [("LocalSecondaryIndexes", local), ("GlobalSecondaryIndexes", global)] {
        if !indexes.is_empty() {
            description[field] = indexes.into();
        }
    }
    description
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each definition is in the memory of every node that has the tables, and definitions once had no limits.
    #[test]
    fn definitions_have_limits() {
        let schema = |name: &str| KeySchema { hash: (name.into(), "S".into()), range: None };
        let spec = |indexes: usize, attributes: usize, name: &str| {
            let index = |nth: usize| {
                let attributes = (0..attributes).map(|it| format!("a{it}")).collect();
                (format!("i{nth}"), Index { schema: schema(name), attributes: Some(attributes) })
            };
            TableSpec { schema: schema("key"), indexes: (0..indexes).map(index).collect(), is_protected: false }
        };
        for (spec, refused) in [
            (spec(20, 5, &"k".repeat(255)), None),
            (spec(21, 0, "k"), Some("21 indexes")),
            (spec(2, 51, "k"), Some("NonKeyAttributes: 102")),
            (spec(1, 0, &"k".repeat(256)), Some("256 bytes")),
        ] {
            let found = check(&spec).err();
            let is_right = |why: &str| refused.is_some_and(|part| why.contains(part));
            assert!(found.as_deref().map_or(refused.is_none(), is_right), "{found:?} instead of {refused:?}");
        }
    }
}
