//! Roles: creates and deletes them, and says who may assume one without a token.
//!
//! Not here: tokens and temporary keys (`aws/sts/`).

use braid_stream::Level;
use braid_stream::catalog::{RoleDefinition, UserId};
use braid_stream::catalog_command::AccessChange;

use super::{AccessControl, Target};
use crate::access::{Denied, OIDC_PREFIX, Policy, Principal, signing_keys};
use crate::call::{Call, Error};

impl AccessControl {
    /// Creates a role, or replaces its definition. The keys of its subjects stay valid, with the new rights.
    pub async fn put_role(&self, call: &Call, role: UserId, mut definition: RoleDefinition) -> Result<(), Error> {
        self.cluster.in_force(Level::TENANTS).await?;
        if role.name.starts_with(OIDC_PREFIX) {
            return Err(Error::invalid("name", format!("names that begin with {OIDC_PREFIX} are for users")));
        }
        if definition.policy.to_ascii_lowercase().contains("${aws:username}") {
            return Err(Error::invalid(
                "policy",
                "${aws:username} is the same for all subjects of a role: use ${braid:Subject}",
            ));
        }
        self.accept_policy(Policy::of_user(&definition.policy)).await?;
        if let Some(trust) = &mut definition.trust {
            let keys = trust.keys.as_deref().map(signing_keys).transpose();
            trust.keys = keys.map_err(|why| Error::invalid("issuer_keys", why))?;
            if trust.keys.is_none() && self.oidc_issuer.as_ref() != Some(&trust.issuer) {
                return Err(Error::invalid(
                    "issuer_keys",
                    "they are needed, because this issuer is not the nodes' oidc_issuer",
                ));
            }
        }
        self.change_access(call, AccessChange::PutRole { role, definition }).await
    }

    /// Deletes a role. The keys of its subjects stop working.
    pub async fn delete_role(&self, call: &Call, role: UserId) -> Result<(), Error> {
        self.cluster.in_force(Level::TENANTS).await?;
        self.change_access(call, AccessChange::DeleteRole { role }).await
    }

    /// Checks that the caller may admit guests to a role.
    pub fn may_assume(&self, principal: &Principal, role: &UserId) -> Result<(), Denied> {
        let target = Target::Iam { account: role.account.clone(), path: format!("role/{}", role.name) };
        self.authorize_action(principal, "sts:AssumeRole", target)
    }
}
