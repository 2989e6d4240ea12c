//! Calls for users, access keys and roles.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_proto::v1;
use braid_proto::v1::change_access_request::Change;
use braid_stream::catalog::{Role, RoleDefinition, Trust, UserId};
use braid_stream::limits::{SUBJECT_BYTES_PER_S, SUBJECT_RECORDS_PER_S};

use crate::call::{Call, Error};
use crate::service::Service;

/// With the longest policies, and beside all roles, they fit into one message.
const USERS_PER_PAGE: usize = 500;

pub async fn change(
    service: &Service,
    call: &Call,
    message: v1::ChangeAccessRequest,
) -> Result<v1::ChangeAccessResponse, Error> {
    let user = |account, name| user_id(service, call, account, name);
    match message.change.ok_or_else(|| Error::invalid("change", "none is given"))? {
        Change::PutUser(it) => service.access.put_user(call, user(it.account, it.name)?, it.policy).await?,
        Change::DeleteUser(it) => service.access.delete_user(call, user(it.account, it.name)?).await?,
        Change::CreateKey(it) => {
            let valid = (it.valid_ms != 0).then(|| Duration::from_millis(it.valid_ms));
            let made = service.access.create_key(call, user(it.account, it.user)?, valid).await?;
            return Ok(v1::ChangeAccessResponse { key_id: made.id, secret: made.secret });
        }
        Change::DeleteKey(it) => service.access.delete_key(call, it.id).await?,
        Change::PutRole(role) => {
            let definition = from_role(&role)?;
            service.access.put_role(call, user(role.account, role.name)?, definition).await?;
        }
        Change::DeleteRole(role) => service.access.delete_role(call, user(role.account, role.name)?).await?,
    }
    Ok(v1::ChangeAccessResponse::default())
}

pub async fn describe(
    service: &Service,
    call: &Call,
    message: v1::DescribeAccessRequest,
) -> Result<v1::DescribeAccessResponse, Error> {
    let table = service.access.users(call).await?;
    let mut keys: BTreeMap<&UserId, Vec<v1::AccessKey>> = BTreeMap::new();
    for (id, key) in &table.keys {
        let described =
            v1::AccessKey { id: id.clone(), created_ms: key.created_ms, until_ms: key.until_ms.unwrap_or(0) };
        keys.entry(&key.user).or_default().push(described);
    }
    let page_size = if message.page.is_some() { USERS_PER_PAGE } else { usize::MAX };
    let first = message.page.unwrap_or_default();
    let (account, name) = first.split_once('/').unwrap_or_default();
    let mut listed = table.users.range(UserId { account: account.into(), name: name.into() }..);
    let users = listed.by_ref().take(page_size).map(|(id, user)| v1::User {
        account: id.account.clone(),
        name: id.name.clone(),
        created_ms: user.created_ms,
        policy: user.policy.clone(),
        keys: keys.remove(id).unwrap_or_default(),
    });
    let mut response = v1::DescribeAccessResponse {
        users: users.collect(),
        home_account: own_account(service, call).into(),
        ..Default::default()
    };
    response.next_page = listed.next().map(|(id, _)| id.to_string()).unwrap_or_default();
    if first.is_empty() {
        let unscoped = |(UserId { account, name }, action): (UserId, &str)| v1::UnscopedUser {
            account,
            name,
            action: action.into(),
        };
        response.unscoped_users = service.access.unscoped_users(call).into_iter().map(unscoped).collect();
        response.roles = table.roles.iter().map(to_role).collect();
    }
    Ok(response)
}

pub async fn explain(
    service: &Service,
    call: &Call,
    message: v1::ExplainAccessRequest,
) -> Result<v1::ExplainAccessResponse, Error> {
    let user = user_id(service, call, message.account, message.user)?;
    let from = match message.source_address.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|e| Error::invalid("source_address", e))?),
    };
    let decided = service.access.explain_access(call, &user, &message.action, &message.stream_name, from).await?;
    Ok(v1::ExplainAccessResponse {
        allowed: decided.is_ok(),
        reason: decided.unwrap_or_else(|denied| denied.to_string()),
    })
}

/// Without an account, the caller's.
fn user_id(service: &Service, call: &Call, account: String, name: String) -> Result<UserId, Error> {
    if account.is_empty() {
        return Ok(UserId { account: own_account(service, call).into(), name });
    }
    // Only an account has a namespace.
    service.streams.namespace_of(&account, "")?;
    Ok(UserId { account, name })
}

fn own_account<'a>(service: &'a Service, call: &'a Call) -> &'a str {
    service.access.tenant(call).unwrap_or(service.streams.home_account())
}

fn from_role(role: &v1::Role) -> Result<RoleDefinition, Error> {
    let keys = (!role.issuer_keys.is_empty()).then(|| role.issuer_keys.clone());
    let trust = if !role.issuer.is_empty() {
        Some(Trust { issuer: role.issuer.clone(), audience: role.audience.clone(), keys })
    } else if role.audience.is_empty() && keys.is_none() {
        None
    } else {
        return Err(Error::invalid("issuer", "is missing: an audience and keys belong to one"));
    };
    let or_default = |rate, default| if rate == 0 { default } else { rate };
    Ok(RoleDefinition {
        policy: role.policy.clone(),
        trust,
        records_per_s: or_default(role.records_per_s, SUBJECT_RECORDS_PER_S),
        bytes_per_s: or_default(role.bytes_per_s, SUBJECT_BYTES_PER_S),
    })
}

fn to_role((id, role): (&UserId, &Role)) -> v1::Role {
    let RoleDefinition { policy, trust, records_per_s, bytes_per_s } = role.definition.clone();
    let (issuer, audience, keys) = trust.map(|trust| (trust.issuer, trust.audience, trust.keys)).unwrap_or_default();
    v1::Role {
        account: id.account.clone(),
        name: id.name.clone(),
        policy,
        issuer,
        audience,
        issuer_keys: keys.unwrap_or_default(),
        records_per_s,
        bytes_per_s,
    }
}
