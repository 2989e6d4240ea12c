//! Roles: rights that any number of subjects may assume, such as the visitors of a web page.

use braid_proto::v1;
use braid_proto::v1::change_access_request::{Change, DeleteRole};
use braid_stream::limits::{SUBJECT_BYTES_PER_S, SUBJECT_RECORDS_PER_S};

use super::access::account_and_name;
use crate::caller::Repeat;
use crate::client::Client;
use crate::error::Error;
use crate::options::within;

/// A role. Its subjects get temporary keys from STS: for a token of its issuer, or from a user who may `sts:AssumeRole`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Role {
    /// The account, twelve digits. Empty: the caller's.
    pub account: String,
    /// The name, unique within the account.
    pub name: String,
    /// What its subjects may do: a policy as in IAM.
    pub policy: String,
    /// Whose OpenID tokens it accepts.
    pub issuer: Option<Issuer>,
    /// The records that each subject may write through one node, and the calls that it may make.
    pub records_per_s: u64,
    /// The bytes of these records.
    pub bytes_per_s: u64,
}

/// An OpenID provider that a role trusts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Issuer {
    /// The tokens' `iss`.
    pub url: String,
    /// Their `aud`.
    pub audience: String,
    /// Its JSON Web Key Set. It may be `None` for the nodes' `oidc_issuer`.
    pub keys: Option<String>,
}

impl Role {
    /// A role without an issuer, and with the default rates: 100 records and 100 KiB per second. `name` may be `ACCOUNT/NAME`.
    pub fn new(name: &str, policy: impl Into<String>) -> Role {
        let (account, name) = account_and_name(name);
        Role {
            account,
            name,
            policy: policy.into(),
            issuer: None,
            records_per_s: SUBJECT_RECORDS_PER_S,
            bytes_per_s: SUBJECT_BYTES_PER_S,
        }
    }
}

impl Client {
    /// Creates a role, or replaces it. The keys of its subjects stay valid, with the new rights.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// `InvalidArgument`: a field is malformed. Refused: the cluster's feature level is below 18.
    pub async fn put_role(&self, role: &Role) -> Result<(), Error> {
        let Role { account, name, policy, issuer, records_per_s, bytes_per_s } = role.clone();
        within("records_per_s", records_per_s, 1..=u64::MAX)?;
        within("bytes_per_s", bytes_per_s, 1..=u64::MAX)?;
        let Issuer { url, audience, keys } = issuer.unwrap_or_default();
        let role = v1::Role {
            account,
            name,
            policy,
            issuer: url,
            audience,
            issuer_keys: keys.unwrap_or_default(),
            records_per_s,
            bytes_per_s,
        };
        self.change_access(Repeat::Idempotent, Change::PutRole(role)).await.map(drop)
    }

    /// Deletes a role. The keys of its subjects stop working, also if a namesake is created.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// `NotFound`: there is no such role.
    pub async fn delete_role(&self, name: &str) -> Result<(), Error> {
        let (account, name) = account_and_name(name);
        self.change_access(Repeat::Idempotent, Change::DeleteRole(DeleteRole { account, name })).await.map(drop)
    }

    /// Returns the roles that the caller may see, in order of account and name.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn roles(&self) -> Result<Vec<Role>, Error> {
        Ok(self.describe_access().await?.roles.into_iter().map(from_wire).collect())
    }

    /// Returns the role with this name, if there is one.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn role(&self, name: &str) -> Result<Option<Role>, Error> {
        let v1::DescribeAccessResponse { roles, home_account, .. } = self.describe_access().await?;
        let (account, name) = account_and_name(name);
        let account = if account.is_empty() { home_account } else { account };
        Ok(roles.into_iter().find(|role| role.account == account && role.name == name).map(from_wire))
    }
}

fn from_wire(role: v1::Role) -> Role {
    let v1::Role { account, name, policy, issuer, audience, issuer_keys, records_per_s, bytes_per_s } = role;
    let keys = (!issuer_keys.is_empty()).then_some(issuer_keys);
    let issuer = (!issuer.is_empty()).then_some(Issuer { url: issuer, audience, keys });
    Role { account, name, policy, issuer, records_per_s, bytes_per_s }
}
