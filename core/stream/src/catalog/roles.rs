//! Roles: rights that any number of subjects may assume, such as the visitors of a web page. A section of the catalog.
//!
//! Invariant: a catalog never reuses a role's id, so the keys of a deleted role don't work for a namesake. Nothing is stored about a
//! subject.
//!
//! Not here: the meaning of policies, tokens and keys. To `apply` they are text.

use serde::{Deserialize, Serialize};

use super::access::check_name;
use super::{AccessError, Catalog, CatalogError, UserId};
use crate::limits::{ISSUER_BYTES_MAX, ISSUER_KEYS_BYTES_MAX, ROLES_MAX, USER_POLICY_BYTES_MAX};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Role {
    /// The catalog's revision when it was created.
    pub id: u64,
    pub definition: RoleDefinition,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleDefinition {
    /// What its subjects may do.
    pub policy: String,
    /// `None`: it accepts no tokens.
    pub trust: Option<Trust>,
    /// What each subject may write through one node.
    pub records_per_s: u64,
    pub bytes_per_s: u64,
}

/// The OpenID tokens that a role accepts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trust {
    pub issuer: String,
    pub audience: String,
    /// The issuer's JSON Web Key Set. `None`: the nodes have it, as `oidc_keys`.
    pub keys: Option<String>,
}

impl RoleDefinition {
    fn check(&self) -> Result<(), AccessError> {
        if self.policy.len() > USER_POLICY_BYTES_MAX {
            return Err(AccessError::PolicyTooLong);
        }
        if self.records_per_s == 0 || self.bytes_per_s == 0 {
            return Err(AccessError::NoRate);
        }
        let Some(Trust { issuer, audience, keys }) = &self.trust else { return Ok(()) };
        check_length("issuer", issuer, ISSUER_BYTES_MAX)?;
        check_length("audience", audience, ISSUER_BYTES_MAX)?;
        keys.as_ref().map_or(Ok(()), |keys| check_length("issuer's keys", keys, ISSUER_KEYS_BYTES_MAX))
    }
}

fn check_length(what: &'static str, text: &str, most: usize) -> Result<(), AccessError> {
    if (1..=most).contains(&text.len()) { Ok(()) } else { Err(AccessError::Length { what, most }) }
}

impl Catalog {
    pub(super) fn put_role(&mut self, name: &UserId, definition: &RoleDefinition) -> Result<(), CatalogError> {
        check_name(&name.name)?;
        definition.check()?;
        let roles = &mut self.access.roles;
        let definition = definition.clone();
        if let Some(known) = roles.get_mut(name) {
            known.definition = definition;
        } else if roles.len() < ROLES_MAX {
            roles.insert(name.clone(), Role { id: self.head.revision + 1, definition });
        } else {
            return Err(AccessError::TooMany { what: "roles", most: ROLES_MAX }.into());
        }
        Ok(())
    }

    pub(super) fn has_sound_roles(&self) -> bool {
        let roles = &self.access.roles;
        let is_sound = |role: &Role| role.id <= self.head.revision && role.definition.check().is_ok();
        roles.len() <= ROLES_MAX && roles.values().all(is_sound)
    }
}
