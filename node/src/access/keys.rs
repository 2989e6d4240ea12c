//! All access keys that a node accepts: those of its credentials file, and those that the catalog has.
//!
//! ```text
//!  id ─▶ in the file? ─▶ temporary? ─▶ in the catalog? ─▶ limits ─▶ Key: the caller has to prove that it knows the secret
//! ```
//! Invariant: if the file can't be read, the last good version stays in force, and the log says so. A key of the catalog
//! counts only if the catalog's leader has confirmed this node's copy within [`CONFIRMED_MAX`]: a node that is cut off
//! does not hear which keys were deleted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use braid_env::random;
use braid_env::time::Instant;
use braid_stream::access_key::{KeyId, KeyLimits, SEPARATOR};
use braid_stream::catalog::{self, AccessKey, AccessTable, ClusterKeyName, Owner, UserId};
use hmac::{Hmac, KeyInit, Mac};
use serde::Deserialize;
use sha2::Sha256;

use super::file::{self, CredentialsError, FileKey};
use super::follow::follow;
use super::guesses::Guesses;
use super::patterns::{grants, matches};
use super::temporary::{Assumed, Temporary};
use super::{ClusterKeys, Operation, Policy, Principal, Role, User, Who};
use crate::clock::NodeClock;

/// How often the catalog's leader is asked whether this node knows all changes.
const CONFIRM: Duration = Duration::from_secs(10);

/// How long a node accepts the catalog's keys without an answer: longer than any election, and no longer than an operator
/// wants to wait after a key was stolen.
pub const CONFIRMED_MAX: Duration = Duration::from_secs(300);

/// See the module's documentation. Clones share the keys.
#[derive(Clone)]
pub struct Keys(Arc<Shared>);

struct Shared {
    file: RwLock<BTreeMap<String, FileKey>>,
    catalog: RwLock<CatalogKeys>,
    /// Without them, the node accepts no key of the catalog.
    cluster_keys: Option<ClusterKeys>,
    guesses: Guesses,
    clock: NodeClock,
}

/// The catalog's users, keys and roles.
#[derive(Default)]
struct CatalogKeys {
    /// The revision of their last change.
    revision: u64,
    users: BTreeMap<UserId, Arc<User>>,
    /// What they were made from.
    stored_users: BTreeMap<UserId, catalog::User>,
    /// Each with its user.
    keys: BTreeMap<String, (AccessKey, Arc<User>)>,
    roles: BTreeMap<UserId, Arc<Role>>,
    /// At this time, the catalog had no newer ones.
    confirmed: Option<Instant>,
}

/// An access key.
#[derive(Clone, Debug)]
pub struct Key {
    /// The secret that its owner knows.
    pub secret: Secret,
    /// The user it belongs to, with the key's limits.
    pub user: Arc<User>,
}

/// A key that STS has issued.
pub struct TemporaryKey {
    /// Whose it is, with this key.
    pub user: Arc<User>,
    pub id: String,
    pub secret: String,
    /// The second since the Unix epoch in which it expires.
    pub until_s: u64,
}

/// Why a key is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRefused {
    /// It does not exist, or no longer.
    Unknown,
    /// The time that its own limits set is over.
    Expired,
    /// This node can't tell whether it still exists. Another node may.
    Unconfirmed,
    /// Too many wrong secrets for it came from the caller's address. The next one is looked at after this time.
    Guessed(Duration),
}

/// A secret. Its debug output does not contain it, so it stays out of logs.
#[derive(Clone, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The secret itself, to compute signatures with.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Whether it is `given`. The time that this takes does not depend on how much of it is right.
    pub fn is(&self, given: &str) -> bool {
        let mac =
            |key: &str| Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("any length is a key").chain_update("");
        mac(&self.0).verify(&mac(given).finalize().into_bytes()).is_ok()
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Keys {
    /// Reads the credentials file at `path`.
    pub async fn open(
        path: &Path,
        cluster_keys: Option<ClusterKeys>,
        clock: NodeClock,
    ) -> Result<Keys, CredentialsError> {
        Ok(Keys::of(file::read(path).await?, cluster_keys, clock))
    }

    /// The keys of a file that was read before.
    pub fn of(file: BTreeMap<String, FileKey>, cluster_keys: Option<ClusterKeys>, clock: NodeClock) -> Keys {
        let (file, catalog, guesses) = (RwLock::new(file), RwLock::default(), Guesses::default());
        Keys(Arc::new(Shared { file, catalog, cluster_keys, guesses, clock }))
    }

    /// The key with this id, which may have limits, for a caller at `from`.
    pub fn find(&self, text: &str, from: Option<IpAddr>) -> Result<Key, KeyRefused> {
        let id = KeyId::parse(text).ok_or(KeyRefused::Unknown)?;
        let wait = self.0.guesses.wait(from, id.first);
        if !wait.is_zero() {
            return Err(KeyRefused::Guessed(wait));
        }
        self.current(text)
    }

    /// The key with this id as it is now, for a caller who has already proved that it knows the secret.
    pub fn current(&self, text: &str) -> Result<Key, KeyRefused> {
        let id = KeyId::parse(text).ok_or(KeyRefused::Unknown)?;
        let limits = id.limits().map_err(|_| KeyRefused::Unknown)?;
        let known = self.0.file.read().expect("no panic while locked").get(id.first).cloned();
        let Key { secret, user } = match known {
            Some(FileKey { secret, user }) => Key { secret, user },
            None => match Temporary::read(id.first) {
                Some(temporary) => self.of_temporary(id.first, temporary)?,
                None => self.of_catalog(id.first)?,
            },
        };
        if limits.is_empty() {
            return Ok(Key { secret, user });
        }
        let now_s = self.0.clock.now_ms() / 1000;
        if limits.iter().any(|it| it.until_s.is_some_and(|until_s| until_s <= now_s)) {
            return Err(KeyRefused::Expired);
        }
        let secret = Secret(id.secret(secret.reveal()));
        Ok(Key { secret, user: Arc::new(User { key: text.into(), limits, ..User::clone(&user) }) })
    }

    /// Notes that a caller at `from` did not know the secret of the key that [`Keys::find`] has returned.
    pub fn count_wrong(&self, text: &str, from: Option<IpAddr>) {
        self.0.guesses.count(from, KeyId::parse(text).map_or(text, |id| id.first));
    }

    fn of_catalog(&self, id: &str) -> Result<Key, KeyRefused> {
        let catalog = self.0.catalog.read().expect("no panic while locked");
        let cluster_keys = self.0.cluster_keys.as_ref().ok_or(KeyRefused::Unknown)?;
        let (key, user) = catalog.keys.get(id).ok_or(catalog.absent())?;
        if !catalog.are_confirmed() {
            return Err(KeyRefused::Unconfirmed);
        }
        if key.until_ms.is_some_and(|until_ms| until_ms <= self.0.clock.now_ms()) {
            return Err(KeyRefused::Unknown);
        }
        let secret = cluster_keys.access_secret(key.made_with, id).ok_or(KeyRefused::Unknown)?;
        Ok(Key { secret: Secret(secret), user: user.clone() })
    }

    /// Makes a key for a user, valid for some time. Unknown: there is no such user, or this node has no cluster key.
    pub fn temporary(
        &self,
        user: &UserId,
        valid: Duration,
        active: Option<ClusterKeyName>,
    ) -> Result<TemporaryKey, KeyRefused> {
        self.issue(user, None, valid, active)
    }

    /// Makes a key for a subject of a role, valid for some time.
    pub fn assume(
        &self,
        role: &Role,
        subject: &str,
        valid: Duration,
        active: Option<ClusterKeyName>,
    ) -> Result<TemporaryKey, KeyRefused> {
        self.issue(&role.name, Some(Assumed { role_id: role.id(), subject: subject.into() }), valid, active)
    }

    fn issue(
        &self,
        user: &UserId,
        assumed: Option<Assumed>,
        valid: Duration,
        active: Option<ClusterKeyName>,
    ) -> Result<TemporaryKey, KeyRefused> {
        let made_with = self.0.cluster_keys.as_ref().ok_or(KeyRefused::Unknown)?.current(active);
        let until_s = self.0.clock.now_ms() / 1000 + valid.as_secs();
        let temporary = Temporary { user: user.clone(), until_s, made_with, assumed };
        let id = temporary.id();
        let Key { secret, user } = self.of_temporary(&id, temporary)?;
        Ok(TemporaryKey { user, id, secret: secret.0, until_s })
    }

    fn of_temporary(&self, id: &str, it: Temporary) -> Result<Key, KeyRefused> {
        let secret = self.0.cluster_keys.as_ref().and_then(|keys| keys.access_secret(it.made_with, id));
        let secret = secret.ok_or(KeyRefused::Unknown)?;
        let user = match it.assumed {
            Some(Assumed { role_id, subject }) => {
                let role = self.role(&it.user)?;
                if role.id() != role_id {
                    return Err(KeyRefused::Unknown);
                }
                role.user(subject, id.into())
            }
            None => {
                let user = self.certain_user(&it.user)?;
                let in_catalog = self.0.catalog.read().expect("no panic while locked");
                if in_catalog.users.contains_key(&it.user) && !in_catalog.are_confirmed() {
                    return Err(KeyRefused::Unconfirmed);
                }
                User { key: id.into(), ..User::clone(&user) }
            }
        };
        if it.until_s <= self.0.clock.now_ms() / 1000 {
            return Err(KeyRefused::Expired);
        }
        Ok(Key { secret: Secret(secret), user: Arc::new(user) })
    }

    /// A role by account and name.
    pub fn role(&self, name: &UserId) -> Result<Arc<Role>, KeyRefused> {
        let catalog = self.0.catalog.read().expect("no panic while locked");
        let role = catalog.roles.get(name).ok_or(catalog.absent())?;
        if catalog.are_confirmed() { Ok(role.clone()) } else { Err(KeyRefused::Unconfirmed) }
    }

    /// Whether its users and roles belong to more than one account.
    pub fn has_several_accounts(&self) -> bool {
        let file = self.0.file.read().expect("no panic while locked");
        let catalog = self.0.catalog.read().expect("no panic while locked");
        // Both maps are sorted by account.
        let (users, roles) = (catalog.users.keys(), catalog.roles.keys());
        let ends = [users.clone().next(), users.clone().next_back(), roles.clone().next(), roles.clone().next_back()];
        let in_catalog = ends.into_iter().flatten().map(|id| &id.account);
        let mut accounts = file.values().map(|key| &key.user.account).chain(in_catalog);
        accounts.next().is_some_and(|first| accounts.any(|other| other != first))
    }

    /// How to revoke a key that works although the catalog does not have it; `None` for any other id.
    pub fn revoked_otherwise(&self, text: &str) -> Option<String> {
        let first = KeyId::parse(text)?.first;
        if self.0.file.read().expect("no panic while locked").contains_key(first) {
            Some(format!("remove {first} from the credentials file of every node"))
        } else if let Some(temporary) = Temporary::read(first) {
            let kind = if temporary.assumed.is_some() { "role" } else { "user" };
            Some(format!("it is a temporary key: delete or restrict its {kind} {}", temporary.user.name))
        } else {
            (first != text).then(|| format!("it is a limited key: delete {first}, which it was made from"))
        }
    }

    /// The secret of a new key, and the cluster key that it is made with. `None`: this node has no cluster key.
    pub fn secret_of_new(&self, id: &str, active: Option<ClusterKeyName>) -> Option<(String, ClusterKeyName)> {
        let cluster_keys = self.0.cluster_keys.as_ref()?;
        let made_with = cluster_keys.current(active);
        Some((cluster_keys.access_secret(made_with, id)?, made_with))
    }

    /// A user by account and name, without the limits of any key.
    pub fn user(&self, id: &UserId) -> Option<Arc<User>> {
        self.file_user(id).or_else(|| self.0.catalog.read().expect("no panic while locked").users.get(id).cloned())
    }

    /// The user with this account and name in the credentials file.
    pub fn file_user(&self, id: &UserId) -> Option<Arc<User>> {
        let file = self.0.file.read().expect("no panic while locked");
        file.values().map(|key| &key.user).find(|user| user.account == id.account && user.name == id.name).cloned()
    }

    /// The catalog's users, and the user of each key in the credentials file.
    pub fn users(&self) -> Vec<Arc<User>> {
        let file = self.0.file.read().expect("no panic while locked");
        let catalog = self.0.catalog.read().expect("no panic while locked");
        file.values().map(|key| &key.user).chain(catalog.users.values()).cloned().collect()
    }

    /// A resource's owner, with the rights of today. The error says why there is none any more.
    ///
    /// Users rotate their keys, and temporary ones expire, so a resource outlives the key that defined it. A limited key is
    /// the exception: it may have been lent to somebody else.
    pub fn owner(&self, owner: &Owner) -> Result<Principal, &'static str> {
        // In the credentials file, each key of a user has its own policy.
        let by_key = self.current(&owner.access_key_id).ok().map(|key| key.user);
        let user = match by_key.filter(|user| user.account == owner.user.account && user.name == owner.user.name) {
            Some(user) => user,
            None if owner.access_key_id.contains(SEPARATOR) => {
                return Err("its owner's limited key is no longer valid");
            }
            None => self.user(&owner.user).ok_or("its owner no longer exists")?,
        };
        Ok(Principal { who: Who::User(user), from: owner.address.as_ref().and_then(|address| address.parse().ok()) })
    }

    fn certain_user(&self, id: &UserId) -> Result<Arc<User>, KeyRefused> {
        self.user(id).ok_or_else(|| self.0.catalog.read().expect("no panic while locked").absent())
    }

    /// Whether the catalog's leader has to be asked soon. Only once, if the catalog has no users and no roles.
    pub fn need_confirmation(&self) -> bool {
        let catalog = self.0.catalog.read().expect("no panic while locked");
        catalog.confirmed.is_none_or(|at| !catalog.is_empty() && at.elapsed() >= CONFIRM)
    }

    /// Takes over the catalog's users and keys. `confirmed`: at this time, the catalog had no newer ones.
    pub fn learn(&self, table: &AccessTable, confirmed: Option<Instant>) {
        let mut catalog = self.0.catalog.write().expect("no panic while locked");
        if table.revision != catalog.revision {
            // Any account can cause a change, and every call waits for this lock. So only new policies are parsed.
            let user = |(id, stored): (&UserId, &catalog::User)| {
                let unchanged = catalog.users.get(id).filter(|_| catalog.stored_users.get(id) == Some(stored));
                (id.clone(), unchanged.cloned().unwrap_or_else(|| Arc::new(user_from(id, stored))))
            };
            catalog.users = table.users.iter().map(user).collect();
            catalog.stored_users = table.users.clone();
            let with_user = |(id, key): (&String, &AccessKey)| {
                let user = User { key: id.clone(), ..User::clone(catalog.users.get(&key.user)?) };
                Some((id.clone(), (key.clone(), Arc::new(user))))
            };
            catalog.keys = table.keys.iter().filter_map(with_user).collect();
            // A role that stays as it is keeps its subjects' debts.
            let role = |(name, stored)| {
                let unchanged = catalog.roles.get(name).filter(|known| known.is_made_from(stored));
                (UserId::clone(name), unchanged.cloned().unwrap_or_else(|| Arc::new(Role::new(name, stored))))
            };
            catalog.roles = table.roles.iter().map(role).collect();
            catalog.revision = table.revision;
        }
        catalog.confirmed = confirmed.or(catalog.confirmed);
    }

    /// Keeps reading the file at `path` again, until dropped.
    pub async fn follow(self, path: PathBuf) {
        let path = path.as_path();
        follow(|| file::read(path), |found| *self.0.file.write().expect("no panic while locked") = found).await;
    }
}

impl CatalogKeys {
    fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }

    /// Whether this copy is recent enough to be trusted.
    fn are_confirmed(&self) -> bool {
        self.confirmed.is_some_and(|at| at.elapsed() < CONFIRMED_MAX)
    }

    /// Why a key or user is refused that is not in this copy. A node that has just started knows none.
    fn absent(&self) -> KeyRefused {
        // An empty copy is confirmed only once.
        let is_sure = if self.is_empty() { self.confirmed.is_some() } else { self.are_confirmed() };
        if is_sure { KeyRefused::Unknown } else { KeyRefused::Unconfirmed }
    }
}

fn user_from(id: &UserId, stored: &catalog::User) -> User {
    let UserId { account, name } = id.clone();
    let policy = stored.policy.as_deref().map(|text| Arc::new(Policy::stored_for_user(text)));
    User { account, name, policy, key: String::new(), limits: Vec::new(), session: None }
}

/// `length` random letters and digits, of five bits each: for ids and secrets.
pub fn random_word(length: usize) -> String {
    const LETTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let mut bytes = vec![0; length];
    random::fill(&mut bytes);
    bytes.into_iter().map(|byte| char::from(LETTERS[usize::from(byte % 32)])).collect()
}

/// Whether limits allow a call on the resource with this ARN.
pub(super) fn within(limits: &KeyLimits, action: &Operation, arn: &str) -> bool {
    let reaches = limits.resources.is_empty() || limits.resources.iter().any(|pattern| matches(pattern, arn));
    reaches && allows_action(&limits.actions, action)
}

fn allows_action(patterns: &[String], action: &Operation) -> bool {
    let is_granted = patterns.is_empty() || patterns.iter().any(|pattern| grants(pattern, action));
    if is_granted && action.gives_all_rights {
        let is_spelled_out = patterns.iter().any(|pattern| pattern.eq_ignore_ascii_case(action.id));
        return is_spelled_out || allows_action(patterns, Operation::get("braid:ChangeAccess"));
    }
    is_granted
}

#[cfg(test)]
mod tests {
    use braid_env::time;

    use super::*;

    const ANN: &str = "AKIBANN";

    /// The catalog's users: ann, with one key.
    fn table(cluster_keys: &ClusterKeys) -> AccessTable {
        let user = UserId { account: "000000000000".into(), name: "ann".into() };
        let made_with = cluster_keys.newest();
        let key = AccessKey { user: user.clone(), created_ms: 0, until_ms: None, made_with };
        AccessTable {
            revision: 7,
            users: BTreeMap::from([(user, catalog::User { created_ms: 0, policy: None })]),
            keys: BTreeMap::from([(ANN.into(), key)]),
            roles: BTreeMap::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_cut_off_trusts_the_catalogs_keys_for_five_minutes() {
        let cluster_keys = ClusterKeys::parse(&ClusterKeys::create()).unwrap();
        let keys = Keys::of(BTreeMap::new(), Some(cluster_keys.clone()), NodeClock::start());
        let found = || keys.find(ANN, None).map(|key| key.user.name.clone());
        assert_eq!(found(), Err(KeyRefused::Unconfirmed), "a node that starts once said that it does not exist");
        keys.learn(&AccessTable::default(), Some(Instant::now()));
        assert_eq!(found(), Err(KeyRefused::Unknown));
        time::sleep(CONFIRMED_MAX).await;
        assert!(!keys.need_confirmation(), "there is nothing to confirm");
        keys.learn(&table(&cluster_keys), None);
        assert_eq!(found(), Err(KeyRefused::Unconfirmed), "it may have been deleted long ago");
        assert!(keys.need_confirmation());
        keys.learn(&table(&cluster_keys), Some(Instant::now()));
        assert_eq!(found().as_deref(), Ok("ann"));
        time::sleep(CONFIRMED_MAX - Duration::from_secs(1)).await;
        assert!(found().is_ok() && keys.need_confirmation());
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(found(), Err(KeyRefused::Unconfirmed));
        // Another cluster key makes other secrets, and a node without one knows none of them.
        let without = Keys::of(BTreeMap::new(), None, NodeClock::start());
        without.learn(&table(&cluster_keys), Some(Instant::now()));
        assert_eq!(without.find(ANN, None).err(), Some(KeyRefused::Unknown));
    }
}
