//! Policies, and their attachment to certificates. Only a policy's newest version is kept.

use braid_devices::certificate::Certificate;
use braid_devices::policy::{Policy, PolicyText};
use braid_devices::registry::RegistryError;
use serde_json::{Value, json};

use super::call::certificate_id;
use super::{Call, Reply, delete_conflict, exists_already, invalid};

/// AWS's limit. Every message is checked against each.
const ATTACHED_MAX: usize = 10;

pub async fn create(call: &Call<'_>) -> Reply {
    match call.registry.require_policy(&call.name).await {
        Err(RegistryError::NotFound(..)) => put(call).await,
        Err(error) => Err(error.into()),
        Ok(()) => Err(exists_already("policy", &call.name)),
    }
}

pub async fn replace(call: &Call<'_>) -> Reply {
    if !call.flag("setAsDefault")? {
        return Err(invalid("setAsDefault must be true: a policy has only one version"));
    }
    call.registry.require::<PolicyText>(&call.name).await?;
    put(call).await
}

async fn put(call: &Call<'_>) -> Reply {
    let text: String = call.required("policyDocument")?;
    Policy::parse(&text).map_err(|why| invalid(why).named("MalformedPolicyException"))?;
    let mut reply = to_json(call, &call.name);
    reply["policyVersionId"] = call.registry.put_policy(&call.name, &text).await?.to_string().into();
    reply["isDefaultVersion"] = true.into();
    reply["policyDocument"] = text.into();
    Ok(reply)
}

pub async fn describe(call: &Call<'_>) -> Reply {
    let policy = call.registry.policy(&call.name).await?;
    let mut reply = to_json(call, &call.name);
    reply["defaultVersionId"] = policy.version().to_string().into();
    reply["policyDocument"] = policy.text.into();
    Ok(reply)
}

pub async fn versions(call: &Call<'_>) -> Reply {
    let version = call.registry.policy(&call.name).await?.version();
    Ok(json!({ "policyVersions": [{ "versionId": version.to_string(), "isDefaultVersion": true }] }))
}

pub async fn delete(call: &Call<'_>) -> Reply {
    match call.registry.delete_policy(&call.name).await {
        Err(RegistryError::Refused(why)) => Err(delete_conflict(why)),
        deleted => Ok(deleted.map(|()| json!({}))?),
    }
}

pub async fn list(call: &Call<'_>) -> Reply {
    let (page, next) = call.page::<PolicyText>().await?;
    Ok(json!({ "policies": Vec::from_iter(page.iter().map(|policy| to_json(call, &policy.name))), "nextMarker": next }))
}

pub async fn attach(call: &Call<'_>) -> Reply {
    call.registry.require_policy(&call.name).await?;
    let add = |certificate: &mut Certificate| {
        let policies = certificate.policies.get_or_insert_default();
        policies.insert(call.name.clone());
        if policies.len() > ATTACHED_MAX {
            return Err(format!("a certificate has at most {ATTACHED_MAX} policies"));
        }
        Ok(())
    };
    call.registry.update_certificate(&certificate_id(&call.required::<String>("target")?)?, add).await?;
    Ok(json!({}))
}

pub async fn detach(call: &Call<'_>) -> Reply {
    let remove = |certificate: &mut Certificate| {
        if let Some(policies) = &mut certificate.policies {
            policies.remove(&call.name);
        }
        Ok(())
    };
    call.registry.update_certificate(&certificate_id(&call.required::<String>("target")?)?, remove).await?;
    Ok(json!({}))
}

pub async fn attached(call: &Call<'_>) -> Reply {
    let certificate = call.registry.get::<Certificate>(&certificate_id(&call.name)?).await?.document;
    let (names, next) = call.page_of(certificate.policies.unwrap_or_default())?;
    Ok(json!({ "policies": Vec::from_iter(names.iter().map(|name| to_json(call, name))), "nextMarker": next }))
}

fn to_json(call: &Call, name: &str) -> Value {
    json!({ "policyName": name, "policyArn": call.arn("policy", name) })
}
