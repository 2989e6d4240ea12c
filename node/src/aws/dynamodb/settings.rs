//! A table's settings in DynamoDB's JSON: tags, billing mode, capacity, class and time to live.
//!
//! Invariant: every parameter of CreateTable and UpdateTable is stored or refused by name.

use braid_stream::limits::{TAG_KEY_CHARS_MAX, TAG_VALUE_CHARS_MAX};
use braid_stream::tables::{Capacity, SettingChange, TableSettings};
use serde_json::{Value as Json, json};

use super::definition::NAME_BYTES_MAX;
use super::input::Input;
use crate::aws::wire::raw::Raw;

/// Each kind of capacity, with its object and field in requests and descriptions.
const CAPACITIES: [(Capacity, &str, &str); 6] = [
    (Capacity::ProvisionedRead, "ProvisionedThroughput", "ReadCapacityUnits"),
    (Capacity::ProvisionedWrite, "ProvisionedThroughput", "WriteCapacityUnits"),
    (Capacity::OnDemandRead, "OnDemandThroughput", "MaxReadRequestUnits"),
    (Capacity::OnDemandWrite, "OnDemandThroughput", "MaxWriteRequestUnits"),
    (Capacity::WarmRead, "WarmThroughput", "ReadUnitsPerSecond"),
    (Capacity::WarmWrite, "WarmThroughput", "WriteUnitsPerSecond"),
];

/// The supported parameters that CreateTable and UpdateTable share.
const PARAMETERS: [&str; 8] = [
    "AttributeDefinitions",
    "BillingMode",
    "DeletionProtectionEnabled",
    "OnDemandThroughput",
    "ProvisionedThroughput",
    "TableClass",
    "TableName",
    "WarmThroughput",
];

/// The settings in a CreateTable request.
pub fn from_create(input: Input<'_>) -> Result<Vec<SettingChange>, String> {
    refuse_unsupported(input, &["GlobalSecondaryIndexes", "KeySchema", "LocalSecondaryIndexes", "Tags"])?;
    let mut changes = [billing(input)?, added_tags(input)?].concat();
    for index in input.list("GlobalSecondaryIndexes")? {
        let index = Input::of(index)?;
        changes.extend(capacity(index, Some(index_name(index)?))?);
    }
    for index in input.list("LocalSecondaryIndexes")? {
        changes.push(SettingChange::LocalIndex(index_name(Input::of(index)?)?.into()));
    }
    Ok(changes)
}

/// The settings in an UpdateTable request.
pub fn from_update(input: Input<'_>) -> Result<Vec<SettingChange>, String> {
    refuse_unsupported(input, &["GlobalSecondaryIndexUpdates"])?;
    let mut changes = billing(input)?;
    for update in input.list("GlobalSecondaryIndexUpdates")? {
        let update = Input::of(update)?;
        for index in [update.object("Create")?, update.object("Update")?].into_iter().flatten() {
            changes.extend(capacity(index, Some(index_name(index)?))?);
        }
    }
    Ok(changes)
}

/// The parameter `Tags`.
pub fn added_tags(input: Input<'_>) -> Result<Vec<SettingChange>, String> {
    let parse = |tag: &Raw| {
        let tag = Input::of(tag)?;
        let (key, value) = (Input::required("Key", tag.text("Key")?)?, Input::required("Value", tag.text("Value")?)?);
        if !(1..=TAG_KEY_CHARS_MAX).contains(&key.chars().count()) || value.chars().count() > TAG_VALUE_CHARS_MAX {
            return Err(format!(
                "Tags: a key has 1 to {TAG_KEY_CHARS_MAX} characters, and a value at most {TAG_VALUE_CHARS_MAX}"
            ));
        }
        Ok(SettingChange::Tag { key: key.into(), value: Some(value.into()) })
    };
    input.list("Tags")?.iter().map(parse).collect()
}

/// The parameter `TagKeys`.
pub fn removed_tags(input: Input<'_>) -> Result<Vec<SettingChange>, String> {
    let parse = |key: &Raw| match key {
        Raw::Text(key) => Ok(SettingChange::Tag { key: key.clone(), value: None }),
        _ => Err("TagKeys is a list of strings".to_string()),
    };
    input.list("TagKeys")?.iter().map(parse).collect()
}

/// The parameter `TimeToLiveSpecification`: whether it enables the TTL, and the attribute.
pub fn time_to_live(input: Input<'_>) -> Result<(bool, &str), String> {
    let spec = Input::required("TimeToLiveSpecification", input.object("TimeToLiveSpecification")?)?;
    let attribute = Input::required("AttributeName", spec.text("AttributeName")?)?;
    if !(1..=NAME_BYTES_MAX).contains(&attribute.len()) {
        return Err(format!("AttributeName has 1 to {NAME_BYTES_MAX} bytes"));
    }
    Ok((Input::required("Enabled", spec.flag("Enabled")?)?, attribute))
}

/// Adds the capacity of a table, or of its `index`, to its description.
pub fn describe_capacity(description: &mut Json, settings: &TableSettings, index: Option<&str>) {
    description["ProvisionedThroughput"] =
        json!({ "NumberOfDecreasesToday": 0, "ReadCapacityUnits": 0, "WriteCapacityUnits": 0 });
    // Terraform waits for this status, even if it has set no warm throughput.
    description["WarmThroughput"] = json!({ "Status": "ACTIVE" });
    for (kind, object, field) in CAPACITIES {
        if let Some(units) = settings.capacity.get(&(index.map(String::from), kind)) {
            description[object][field] = (*units).into();
        }
    }
}

/// Tools also send parameters that turn a feature off. Those ask for nothing, and pass.
fn refuse_unsupported(input: Input<'_>, also_supported: &[&str]) -> Result<(), String> {
    for (name, value) in input.fields() {
        let is_unsupported = match (name.as_str(), value) {
            (_, Raw::Null) => false,
            (_, Raw::List(list)) if list.is_empty() => false,
            ("StreamSpecification", _) => Input::of(value)?.flag("StreamEnabled")? == Some(true),
            ("SSESpecification", _) => Input::of(value)?.flag("Enabled")? == Some(true),
            (name, _) => !PARAMETERS.contains(&name) && !also_supported.contains(&name),
        };
        if is_unsupported {
            return Err(format!("{name:.100} is not supported by Braid's lease tables"));
        }
    }
    Ok(())
}

/// The table's own billing mode, capacity and class.
fn billing(input: Input<'_>) -> Result<Vec<SettingChange>, String> {
    let mut changes = capacity(input, None)?;
    let sets = |wanted| {
        changes
            .iter()
            .any(|change| matches!(change, SettingChange::Capacity { kind, units: Some(_), .. } if *kind == wanted))
    };
    match (input.text("BillingMode")?, sets(Capacity::ProvisionedRead), sets(Capacity::ProvisionedWrite)) {
        (None, false, false) | (None | Some("PROVISIONED"), true, true) => {}
        (None | Some("PROVISIONED"), ..) => {
            return Err("BillingMode PROVISIONED needs both ReadCapacityUnits and WriteCapacityUnits".into());
        }
        (Some("PAY_PER_REQUEST"), false, false) => changes.push(SettingChange::PayPerRequest),
        (Some("PAY_PER_REQUEST"), ..) => {
            return Err("BillingMode PAY_PER_REQUEST takes no ProvisionedThroughput".into());
        }
        (Some(_), ..) => return Err("BillingMode must be PROVISIONED or PAY_PER_REQUEST".into()),
    }
    match input.text("TableClass")? {
        None => {}
        Some(class @ ("STANDARD" | "STANDARD_INFREQUENT_ACCESS")) => changes.push(SettingChange::Class(class.into())),
        Some(_) => return Err("TableClass must be STANDARD or STANDARD_INFREQUENT_ACCESS".into()),
    }
    Ok(changes)
}

fn capacity(input: Input<'_>, index: Option<&str>) -> Result<Vec<SettingChange>, String> {
    let mut changes = Vec::new();
    for (kind, object, field) in CAPACITIES {
        let units = match input.object(object)?.and_then(|object| object.get(field)) {
            None => continue,
            // -1 removes an on-demand limit, and a description says 0 for no capacity.
            Some(Raw::Integer(-1 | 0)) => None,
            Some(Raw::Integer(units)) if (1..=i128::from(i64::MAX)).contains(units) => Some(*units as u64),
            Some(_) => return Err(format!("{field} is a whole number from 1 to {}", i64::MAX)),
        };
        changes.push(SettingChange::Capacity { index: index.map(String::from), kind, units });
    }
    Ok(changes)
}

fn index_name(index: Input<'_>) -> Result<&str, String> {
    Input::required("IndexName", index.text("IndexName")?)
}
