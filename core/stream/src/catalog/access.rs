//! Users and their access keys: who may call the cluster, and what they may do.
//!
//! Invariant: every key belongs to a user who exists, and no secret is stored. A key's secret is computed from its id with
//! the cluster's key, which each node has in a file. Every map here is bounded.
//!
//! Not here: the meaning of policies, and the keys of the nodes' credentials files.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, Role, Violation};
use crate::access_key::SEPARATOR;
use crate::catalog_command::{AccessChange, ChangeAccess};
use crate::level::LevelError;
use crate::limits::{
    ACCESS_KEY_CHARS_MAX, ACCESS_KEYS_MAX, TIME_MS_MAX, USER_NAME_CHARS_MAX, USER_POLICY_BYTES_MAX, USERS_MAX,
};

/// The users and keys of all accounts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AccessTable {
    /// The catalog's revision of the last change.
    pub revision: u64,
    pub users: BTreeMap<UserId, User>,
    /// By id.
    pub keys: BTreeMap<String, AccessKey>,
    /// A section of its own.
    #[serde(skip)]
    pub roles: BTreeMap<UserId, Role>,
}

/// The account and name of a user or a role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct UserId {
    /// Twelve digits.
    pub account: String,
    /// Unique within the account.
    pub name: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    pub created_ms: u64,
    /// As the operator gave it. `None`: the user may do everything in the account.
    pub policy: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccessKey {
    pub user: UserId,
    pub created_ms: u64,
    /// When it expires.
    pub until_ms: Option<u64>,
    /// The cluster key that the secret is computed with.
    pub made_with: ClusterKeyName,
}

/// Tells a cluster key from former ones, without saying anything about it.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClusterKeyName(pub [u8; 4]);

impl fmt::Display for ClusterKeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Display for UserId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.account, self.name)
    }
}

impl Catalog {
    /// All users and access keys.
    pub fn access(&self) -> &AccessTable {
        &self.access
    }

    pub(super) fn change_access(&mut self, command: &ChangeAccess) -> Result<CatalogReply, CatalogError> {
        // Below this level, the catalog's checkpoint has no place for the change.
        let needs = command.change.level();
        if self.head.level < needs {
            return Err(LevelError::NotInForce { needs, in_force: self.head.level }.into());
        }
        let at_ms = self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX));
        let AccessTable { users, keys, roles, .. } = &mut self.access;
        match &command.change {
            AccessChange::PutUser { user, policy } => {
                check_name(&user.name)?;
                if policy.as_ref().is_some_and(|it| it.len() > USER_POLICY_BYTES_MAX) {
                    return Err(AccessError::PolicyTooLong.into());
                }
                if !users.contains_key(user) && users.len() >= USERS_MAX {
                    return Err(AccessError::TooMany { what: "users", most: USERS_MAX }.into());
                }
                let created_ms = users.get(user).map_or(at_ms, |known| known.created_ms);
                users.insert(user.clone(), User { created_ms, policy: policy.clone() });
            }
            AccessChange::DeleteUser { user } => {
                users.remove(user).ok_or_else(|| AccessError::NoSuchUser { user: user.clone() })?;
                keys.retain(|_, key| key.user != *user);
            }
            AccessChange::CreateKey { id, user, until_ms, made_with } => {
                if !users.contains_key(user) {
                    return Err(AccessError::NoSuchUser { user: user.clone() }.into());
                }
                let fits = (1..=ACCESS_KEY_CHARS_MAX).contains(&id.len());
                if !fits || !id.chars().all(|c| c.is_ascii_alphanumeric()) || keys.contains_key(id) {
                    return Err(AccessError::KeyId.into());
                }
                if keys.values().filter(|key| key.user == *user).count() >= ACCESS_KEYS_MAX {
                    return Err(AccessError::TooMany { what: "access keys of one user", most: ACCESS_KEYS_MAX }.into());
                }
                let key =
                    AccessKey { user: user.clone(), created_ms: at_ms, until_ms: *until_ms, made_with: *made_with };
                keys.insert(id.clone(), key);
            }
            AccessChange::DeleteKey { id } => {
                keys.remove(id).ok_or(AccessError::NoSuchKey)?;
            }
            AccessChange::PutRole { role, definition } => self.put_role(role, definition)?,
            AccessChange::DeleteRole { role } => {
                roles.remove(role).ok_or_else(|| AccessError::NoSuchRole { role: role.clone() })?;
            }
        }
        self.access.revision = self.head.revision + 1;
        self.head.last_time_ms = at_ms;
        Ok(CatalogReply::AccessChanged)
    }

    pub(super) fn check_access(&self, found: &mut Vec<Violation>) {
        let AccessTable { revision, users, keys, .. } = &self.access;
        let orphan = keys.values().any(|key| !users.contains_key(&key.user));
        if orphan || users.len() > USERS_MAX || *revision > self.head.revision || !self.has_sound_roles() {
            found.push(Violation::WrongAccess);
        }
    }
}

/// IAM's rule for names of users and roles.
pub(super) fn check_name(name: &str) -> Result<(), AccessError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c);
    if (1..=USER_NAME_CHARS_MAX).contains(&name.len()) && name.chars().all(allowed) {
        Ok(())
    } else {
        Err(AccessError::Name { name: name.chars().take(USER_NAME_CHARS_MAX).collect() })
    }
}

/// Why a change of users or access keys was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessError {
    #[error(
        "{name:?} can't be the name of a user or role: 1 to {USER_NAME_CHARS_MAX} letters, digits and any of +=,.@_- are allowed"
    )]
    Name { name: String },
    #[error("the policy is too long: at most {USER_POLICY_BYTES_MAX} bytes are allowed")]
    PolicyTooLong,
    #[error("account {} has no user {}", user.account, user.name)]
    NoSuchUser { user: UserId },
    #[error("account {} has no role {}", role.account, role.name)]
    NoSuchRole { role: UserId },
    #[error("a role's {what} must have 1 to {most} bytes")]
    Length { what: &'static str, most: usize },
    #[error("a role's rates must be above 0")]
    NoRate,
    #[error("there is no such access key")]
    NoSuchKey,
    /// A node has drawn an id that exists, or none.
    #[error("the access key's id exists, or it is not made of 1 to {ACCESS_KEY_CHARS_MAX} letters and digits")]
    KeyId,
    #[error("too many {what}: at most {most} are allowed")]
    TooMany { what: &'static str, most: usize },
}

const _: () = assert!(!SEPARATOR.is_ascii_alphanumeric(), "an id can't look like that of a limited key");
