//! Calls for users and access keys.

use std::time::Duration;

use braid_proto::v1;
use braid_proto::v1::change_access_request::Change;
use braid_stream::catalog::UserId;

use crate::call::{Call, Error};
use crate::service::Service;

pub async fn change(
    service: &Service,
    call: &Call,
    message: v1::ChangeAccessRequest,
) -> Result<v1::ChangeAccessResponse, Error> {
    let user = |account, name| user_id(service, account, name);
    match message.change.ok_or_else(|| Error::invalid("change", "none is given"))? {
        Change::PutUser(it) => service.access.put_user(call, user(it.account, it.name), it.policy).await?,
        Change::DeleteUser(it) => service.access.delete_user(call, user(it.account, it.name)).await?,
        Change::CreateKey(it) => {
            let valid = (it.valid_ms != 0).then(|| Duration::from_millis(it.valid_ms));
            let made = service.access.create_key(call, user(it.account, it.user), valid).await?;
            return Ok(v1::ChangeAccessResponse { key_id: made.id, secret: made.secret });
        }
        Change::DeleteKey(it) => service.access.delete_key(call, it.id).await?,
    }
    Ok(v1::ChangeAccessResponse::default())
}

pub async fn describe(
    service: &Service,
    call: &Call,
    _: v1::DescribeAccessRequest,
) -> Result<v1::DescribeAccessResponse, Error> {
    let table = service.access.users(call).await?;
    let users = table.users.iter().map(|(id, user)| v1::User {
        account: id.account.clone(),
        name: id.name.clone(),
        created_ms: user.created_ms,
        policy: user.policy.clone(),
        keys: table
            .keys
            .iter()
            .filter(|(_, key)| key.user == *id)
            .map(|(key_id, key)| v1::AccessKey {
                id: key_id.clone(),
                created_ms: key.created_ms,
                until_ms: key.until_ms.unwrap_or(0),
            })
            .collect(),
    });
    let unscoped =
        |(UserId { account, name }, action): (UserId, &str)| v1::UnscopedUser { account, name, action: action.into() };
    Ok(v1::DescribeAccessResponse {
        users: users.collect(),
        home_account: service.streams.home_account().into(),
        unscoped_users: service.access.unscoped_users().into_iter().map(unscoped).collect(),
    })
}

pub async fn explain(
    service: &Service,
    call: &Call,
    message: v1::ExplainAccessRequest,
) -> Result<v1::ExplainAccessResponse, Error> {
    let user = user_id(service, message.account, message.user);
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

/// Without an account, the one to which the cluster belongs.
fn user_id(service: &Service, account: String, name: String) -> UserId {
    let account = if account.is_empty() { service.streams.home_account().into() } else { account };
    UserId { account, name }
}
