//! Certificates. A new one has no thing and no rights.

use std::collections::BTreeSet;

use braid_devices::authority::{Authority, Holder, KeyType};
use braid_devices::certificate::{Certificate, Status};
use braid_devices::registry::RegistryError;
use braid_devices::table::{Document, Stored, TableError, Write};
use braid_devices::x509::{SigningRequest, X509};
use serde_json::{Value, json};

use super::{Call, HttpError, Reply, delete_conflict, exists_already, invalid};

const COMMON_NAME: &str = "Braid IoT Certificate";

/// The key is RSA, as on AWS.
pub async fn create(call: &Call<'_>) -> Reply {
    let (status, authority) = (first_status(call)?, authority(call).await?);
    let core = call.gateway.logins.cores.clone().acquire_owned().await;
    let made =
        tokio::task::spawn_blocking(move || (authority.certify(Holder::Registered(COMMON_NAME), KeyType::Rsa), core));
    let issued = made.await.map_err(|error| HttpError::new(503, error.to_string()))?.0?;
    let mut reply = store(call, &X509::from_pem(&issued.certificate).map_err(invalid)?, status).await?;
    reply["keyPair"] = json!({ "PublicKey": issued.public_key()?, "PrivateKey": issued.key });
    Ok(reply)
}

pub async fn sign(call: &Call<'_>) -> Reply {
    let request = SigningRequest::from_pem(&call.required::<String>("certificateSigningRequest")?).map_err(invalid)?;
    let holder = Holder::Registered(request.common_name.as_deref().unwrap_or(COMMON_NAME));
    let signed = authority(call).await?.sign(holder, &request)?;
    store(call, &signed, first_status(call)?).await
}

pub async fn register(call: &Call<'_>) -> Reply {
    let not_valid = |why: String| invalid(why).named("CertificateValidationException");
    let x509 = X509::from_pem(&call.required::<String>("certificatePem")?).map_err(not_valid)?;
    call.registry.prepare().await?.check_registrable(&x509).map_err(not_valid)?;
    store(call, &x509, call.optional("status")?.unwrap_or(Status::Inactive)).await
}

pub async fn describe(call: &Call<'_>) -> Reply {
    let stored = call.registry.get::<Certificate>(&call.name).await?;
    let mut description = to_json(call, &stored);
    if let Ok(x509) = X509::from_pem(&stored.document.pem) {
        let (not_before, not_after) = x509.validity_s();
        description["validity"] = json!({ "notBefore": not_before, "notAfter": not_after });
    }
    description["certificatePem"] = stored.document.pem.into();
    Ok(json!({ "certificateDescription": description }))
}

pub async fn update(call: &Call<'_>) -> Reply {
    let status: Status = call.required("newStatus")?;
    let change = |certificate: &mut Certificate| {
        if certificate.status == Status::Revoked && status != Status::Revoked {
            return Err("a revoked certificate stays revoked".into());
        }
        certificate.status = status;
        Ok(())
    };
    match call.registry.update_certificate(&call.name, change).await {
        Err(RegistryError::Refused(why)) => Err(wrong_state(&why)),
        updated => Ok(updated.map(|()| json!({}))?),
    }
}

pub async fn delete(call: &Call<'_>) -> Reply {
    let Stored { document: certificate, tag, .. } = call.registry.get::<Certificate>(&call.name).await?;
    if certificate.status == Status::Active {
        return Err(wrong_state("the certificate is active: deactivate it first"));
    }
    if let Some(thing) = call.registry.attached_thing(&call.name, &certificate).await? {
        return Err(delete_conflict(format!("the certificate is still attached to the thing {thing}")));
    }
    if !call.flag("forceDelete")? && certificate.policies.is_some_and(|policies| !policies.is_empty()) {
        return Err(delete_conflict("the certificate still has policies: detach them, or set forceDelete"));
    }
    call.registry.table.write([Write::delete(Certificate::KIND, &call.name).if_still(Some(&tag))]).await?;
    Ok(json!({}))
}

pub async fn list(call: &Call<'_>) -> Reply {
    let (page, next) = call.page::<Certificate>().await?;
    Ok(json!({ "certificates": Vec::from_iter(page.iter().map(|stored| to_json(call, stored))), "nextMarker": next }))
}

async fn authority(call: &Call<'_>) -> Result<Authority, RegistryError> {
    call.registry.add_rsa_root(call.registry.prepare().await?).await
}

fn first_status(call: &Call) -> Result<Status, HttpError> {
    Ok(if call.flag("setAsActive")? { Status::Active } else { Status::Inactive })
}

async fn store(call: &Call<'_>, x509: &X509, status: Status) -> Reply {
    let id = x509.fingerprint();
    let certificate = Certificate { status, policies: Some(BTreeSet::new()), ..Certificate::new(x509, None) };
    match call.registry.create_certificate(&id, &certificate).await {
        Err(TableError::Conflict) => return Err(exists_already("certificate", &id)),
        created => created?,
    }
    Ok(json!({ "certificateId": id, "certificateArn": call.arn("cert", &id), "certificatePem": certificate.pem }))
}

fn wrong_state(why: &str) -> HttpError {
    HttpError::new(406, why).named("CertificateStateException")
}

fn to_json(call: &Call, stored: &Stored<Certificate>) -> Value {
    json!({
        "certificateId": stored.name,
        "certificateArn": call.arn("cert", &stored.name),
        "status": stored.document.status,
        "creationDate": stored.document.created_s,
    })
}
