//! Things, and the certificates that are attached to them.

use std::collections::BTreeMap;

use braid_devices::certificate::{Certificate, FormerPolicies};
use braid_devices::credentials::CredentialChange;
use braid_devices::registry::{RegistryError, Thing, ThingChange};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, HttpError, Reply, exists_already, invalid};

/// A certificate has one thing.
const EXCLUSIVE: &str = "EXCLUSIVE_THING";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AttributePayload {
    attributes: BTreeMap<String, String>,
    merge: bool,
}

/// As on AWS, it may be repeated with the same attributes.
pub async fn create(call: &Call<'_>) -> Reply {
    let payload: AttributePayload = call.optional("attributePayload")?.unwrap_or_default();
    // It has no credentials yet, but it is not revoked.
    let credentials = vec![CredentialChange::Activate];
    let change = ThingChange { attributes: Vec::from_iter(payload.attributes), credentials, ..ThingChange::default() };
    match call.registry.create_thing(&call.name, &change).await {
        Err(RegistryError::Refused(_)) => {
            if get(call).await?.attributes != Thing::default().changed(&change)?.attributes {
                return Err(exists_already("thing", &call.name));
            }
        }
        created => created?,
    }
    let id = get(call).await?.id().to_uuid(&call.name);
    Ok(json!({ "thingName": call.name, "thingArn": call.arn("thing", &call.name), "thingId": id }))
}

pub async fn describe(call: &Call<'_>) -> Reply {
    Ok(to_json(call, &call.name, &get(call).await?))
}

pub async fn update(call: &Call<'_>) -> Reply {
    let old = get(call).await?;
    if let Some(AttributePayload { attributes, merge }) = call.optional("attributePayload")? {
        let mut change = ThingChange::default();
        change.attributes.extend(old.attributes.into_keys().filter(|_| !merge).map(|name| (name, String::new())));
        change.attributes.extend(attributes);
        call.registry.update_thing(&call.name, &change).await?;
    }
    Ok(json!({}))
}

/// As on AWS, a missing thing is no error.
pub async fn delete(call: &Call<'_>) -> Reply {
    match get(call).await {
        Err(RegistryError::NotFound(..)) => {}
        Ok(thing) if thing.registered_certificates().is_empty() => call.registry.delete_thing(&call.name).await?,
        Ok(_) => return Err(invalid(format!("the thing {} still has a certificate: detach it first", call.name))),
        Err(error) => return Err(error.into()),
    }
    Ok(json!({}))
}

pub async fn list(call: &Call<'_>) -> Reply {
    let (mut things, next) = call.page::<Thing>().await?;
    match (call.optional::<String>("attributeName")?, call.optional::<String>("attributeValue")?) {
        (Some(name), Some(value)) => things.retain(|thing| thing.document.attributes.get(&name) == Some(&value)),
        (None, None) => {}
        _ => return Err(invalid("give both attributeName and attributeValue, or neither")),
    }
    let things = Vec::from_iter(things.iter().map(|thing| to_json(call, &thing.name, &thing.document)));
    Ok(json!({ "things": things, "nextToken": next }))
}

pub async fn attach(call: &Call<'_>) -> Reply {
    if call.optional::<String>("thingPrincipalType")?.is_some_and(|kind| kind != EXCLUSIVE) {
        return Err(invalid(format!("thingPrincipalType must be {EXCLUSIVE}")));
    }
    get(call).await?;
    call.registry.assign_certificate(&call.principal()?, &call.name, FormerPolicies::Keep).await?;
    change(call, CredentialChange::AddRegistered(call.principal()?)).await
}

pub async fn detach(call: &Call<'_>) -> Reply {
    change(call, CredentialChange::RemoveCertificate(call.principal()?)).await
}

pub async fn principals(call: &Call<'_>) -> Reply {
    let (arns, next) = principal_arns(call).await?;
    Ok(json!({ "principals": arns, "nextToken": next }))
}

pub async fn principals_v2(call: &Call<'_>) -> Reply {
    let (arns, next) = principal_arns(call).await?;
    let objects = Vec::from_iter(arns.iter().map(|arn| json!({ "principal": arn, "thingPrincipalType": EXCLUSIVE })));
    Ok(json!({ "thingPrincipalObjects": objects, "nextToken": next }))
}

pub async fn of_principal(call: &Call<'_>) -> Reply {
    let certificate = call.registry.get::<Certificate>(&call.principal()?).await?;
    let thing = call.registry.attached_thing(&certificate.name, &certificate.document).await?;
    Ok(json!({ "things": call.page_of(thing)?.0 }))
}

async fn get(call: &Call<'_>) -> Result<Thing, RegistryError> {
    Ok(call.registry.get(&call.name).await?.document)
}

async fn change(call: &Call<'_>, change: CredentialChange) -> Reply {
    call.registry
        .update_thing(&call.name, &ThingChange { credentials: vec![change], ..ThingChange::default() })
        .await?;
    Ok(json!({}))
}

async fn principal_arns(call: &Call<'_>) -> Result<(Vec<String>, Option<String>), HttpError> {
    let (ids, next) = call.page_of(get(call).await?.registered_certificates().into_iter().map(str::to_owned))?;
    Ok((ids.iter().map(|id| call.arn("cert", id)).collect(), next))
}

fn to_json(call: &Call, name: &str, thing: &Thing) -> Value {
    json!({
        "thingName": name,
        "thingArn": call.arn("thing", name),
        "thingId": thing.id().to_uuid(name),
        "defaultClientId": name,
        "attributes": thing.attributes,
    })
}
