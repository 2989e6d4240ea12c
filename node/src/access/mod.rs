//! Who makes a call, and whether they may: deny by default, with the rules of IAM.
//!
//! ```text
//!  service/access/ ─▶ authorize(principal, action, resource, policy) ─▶ Ok, or Denied: the API words it
//! ```
//! Invariant: one function decides. It knows no API's messages, and not how a caller has proved its identity.
//!
//! | | |
//! |---|---|
//! | `keys` | id → secret and user: from the credentials file (`file`) or from the catalog, with `cluster_key` |
//! | `guesses` | slows down who guesses a secret |
//! | `provider`, `temporary` | a token of an OpenID provider → a user's name, and the key that the user gets for it |
//! | `role` | the subjects of a role, and their rates |
//! | `operations` | the table of all operations and actions |
//! | `policy`, `condition`, `patterns`, `variables` | what a user's policy or a stream's says about a call |
//! | `arn` | the names of streams and tables in policies |

mod arn;
mod cluster_key;
mod condition;
mod file;
mod follow;
mod guesses;
mod keys;
mod operations;
mod patterns;
mod policy;
mod provider;
mod role;
mod temporary;
mod variables;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

pub use arn::{Home, arn, iam_arn, stream_arn, table_arn, user_arn};
use braid_stream::access_key::KeyLimits;
use braid_stream::catalog::{Owner, UserId};

use crate::tls::CertificatesInUse;
pub use cluster_key::{ClusterKeyError, ClusterKeys};
pub use file::CredentialsError;
#[cfg(any(test, feature = "fuzzing"))]
pub use file::parse as parse_keys;
use keys::within;
pub use keys::{Key, KeyRefused, Keys, Secret, TemporaryKey, random_word};
pub use operations::{Admission, Audit, OPERATIONS, Operation, Scope};
pub use patterns::{granted_actions, single_action};
use policy::destinations;
pub use policy::{Decision, Policy};
pub use provider::{PREFIX as OIDC_PREFIX, Provider, ProviderError, TokenError, signing_keys};
pub use role::{Role, Session, SubjectThrottled, check_subject};

/// What a node knows from its secret files.
#[derive(Clone, Default)]
pub struct Secrets {
    /// The access keys that clients need. `None`: everybody may call.
    pub keys: Option<Keys>,
    /// `None`: there are no access keys in the catalog, and no encrypted streams.
    pub cluster_keys: Option<ClusterKeys>,
    /// Whose tokens count.
    pub provider: Option<Provider>,
    /// The certificates that its ports present and trust.
    pub certificates: CertificatesInUse,
}

/// Who makes a call, and from where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    pub who: Who,
    /// The address of the client, or of a load balancer before it. `None` if nobody has connected from anywhere.
    pub from: Option<IpAddr>,
}

/// Who makes a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// Anyone who reaches the port.
    Anybody,
    /// A node, on its own behalf.
    Node,
    /// A user with an access key.
    User(Arc<User>),
}

impl Principal {
    /// A node, on its own behalf.
    pub const NODE: Principal = Principal { who: Who::Node, from: None };

    /// Whether it is a user with an access key.
    pub fn is_user(&self) -> bool {
        matches!(self.who, Who::User(_))
    }

    /// The user, if it has an access key.
    pub fn user(&self) -> Option<&User> {
        if let Who::User(user) = &self.who { Some(user) } else { None }
    }

    /// Its session, if it has assumed a role.
    pub fn session(&self) -> Option<&Session> {
        self.user()?.session.as_ref()
    }

    /// Whether its policy has a condition on partition keys.
    pub fn has_key_conditions(&self) -> bool {
        self.user().and_then(User::policy).is_some_and(Policy::tests_partition_keys)
    }

    /// What a resource stores about the user who defines it. [`Keys::owner`] is the way back.
    pub fn to_owner(&self) -> Option<Owner> {
        let Who::User(user) = &self.who else { return None };
        Some(Owner {
            user: UserId { account: user.account.clone(), name: user.name.clone() },
            access_key_id: user.key.clone(),
            address: self.from.map(|address| address.to_string()),
        })
    }

    /// Whether it is a user of this account whom no policy restricts.
    pub fn owns(&self, account: &str) -> bool {
        matches!(&self.who, Who::User(user) if user.account == account && user.policy.is_none())
    }
}

/// A user with an access key.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// Twelve digits.
    pub account: String,
    /// The name within the account.
    pub name: String,
    /// `None`: everything in the user's own account, and what other accounts share with that.
    policy: Option<Arc<Policy>>,
    /// The id of the access key that the user calls with; empty if none is concerned.
    key: String,
    /// The limits of that key. Each of them counts.
    limits: Vec<KeyLimits>,
    /// Set for the subject of a role. Its name is then `role/ROLE`.
    session: Option<Session>,
}

impl User {
    /// `arn:aws:iam::ACCOUNT:user/NAME`, or that of its session.
    pub fn arn(&self) -> String {
        self.session.as_ref().map_or_else(|| user_arn(&self.account, &self.name), Session::arn)
    }

    /// What STS calls the user's id: its name, or its session's id.
    pub fn id(&self) -> String {
        self.session.as_ref().map_or_else(|| self.name.clone(), Session::id)
    }

    /// `None`: the user may do everything in the account.
    pub fn policy(&self) -> Option<&Policy> {
        self.policy.as_deref()
    }

    /// The id of the access key that the user calls with.
    pub fn key(&self) -> &str {
        &self.key
    }
}

/// What a call acts on, as policies see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub arn: String,
    /// The account that owns it.
    pub account: String,
    pub tags: BTreeMap<String, String>,
}

/// A refusal, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// The user's ARN.
    pub user: String,
    /// Such as `kinesis:PutRecord`.
    pub action: String,
    /// An ARN.
    pub resource: String,
    /// Which policy denied the call, or did not allow it.
    pub because: Because,
    /// The number of the statement that denies it, from 1.
    pub statement: Option<usize>,
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Denied { user, action, resource, because, statement } = self;
        let why = match because {
            Because::UserDenied => "the user's policy denies it",
            Because::ResourceDenied => "the stream's policy denies it",
            Because::UserSilent if Operation::actions().any(|row| row.by_name_only && row.id == action) => {
                "the user's policy must allow it by its full name"
            }
            Because::UserSilent if Operation::actions().any(|row| row.gives_all_rights && row.id == action) => {
                "the user's policy must allow it by its full name, or by a wildcard together with braid:ChangeAccess"
            }
            Because::UserSilent => "no policy of the user allows it",
            Because::ResourceSilent => "it belongs to another account, and no policy there allows it",
            Because::KeyLimited => "the access key is limited to less",
            Because::PartitionKey => "the user's policy does not allow it with this partition key",
            Because::PartitionKeyUnknown => {
                "the user's policy tests partition keys, so it depends on each record's key, and rules out aggregates and producers' names"
            }
            Because::SystemStream => "only the cluster itself changes its own streams",
        };
        write!(f, "{user} may not do {action} on {resource}: {why}")?;
        statement.map_or(Ok(()), |nth| write!(f, " (statement {nth})"))
    }
}

impl Denied {
    /// A refusal that no single statement is the reason for.
    pub fn new(principal: &Principal, action: &Operation, resource: &Resource, because: Because) -> Denied {
        let user = if let Who::User(user) = &principal.who { user.arn() } else { String::new() };
        Denied { user, action: action.id.into(), resource: resource.arn.clone(), because, statement: None }
    }

    /// Whether a policy denies the call, as opposed to not allowing it.
    pub fn is_explicit(&self) -> bool {
        matches!(self.because, Because::UserDenied | Because::ResourceDenied)
    }
}

/// The reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Because {
    /// The user's policy denies it.
    UserDenied,
    /// The resource's policy denies it.
    ResourceDenied,
    /// The user's policy does not allow it.
    UserSilent,
    /// The resource belongs to another account, and its policy does not allow it.
    ResourceSilent,
    /// The access key's own limits don't allow it.
    KeyLimited,
    /// The user's policy tests partition keys, and does not allow the put.
    PartitionKey,
    /// The user's policy tests partition keys, and the call could write others than it shows, or lock out a producer.
    PartitionKeyUnknown,
    /// The stream is the cluster's own, such as the audit log.
    SystemStream,
}

/// The circumstances of a call that conditions can test.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context<'a> {
    pub now_ms: u64,
    /// Whether clients reach this node over TLS.
    pub is_tls: bool,
    /// One of a put's partition keys. Each is authorized by itself.
    pub partition_key: Option<&'a str>,
}

/// A call, as policies see it.
#[derive(Clone, Copy, Debug)]
pub struct Asking<'a> {
    /// The user's account.
    pub account: &'a str,
    /// The user's name.
    pub user: &'a str,
    /// Set if the caller has assumed a role.
    pub subject: Option<&'a str>,
    pub action: &'a Operation,
    /// An ARN.
    pub resource: &'a str,
    /// The resource's tags.
    pub tags: &'a BTreeMap<String, String>,
    /// Where the call comes from, if that is known.
    pub from: Option<IpAddr>,
    pub context: Context<'a>,
}

impl<'a> Asking<'a> {
    fn of(
        user: &'a User,
        from: Option<IpAddr>,
        action: &'a Operation,
        resource: &'a Resource,
        context: Context<'a>,
    ) -> Asking<'a> {
        let Resource { arn, tags, .. } = resource;
        let subject = user.session.as_ref().map(|session| session.subject.as_str());
        Asking { account: &user.account, user: &user.name, subject, action, resource: arn, tags, from, context }
    }

    /// The value of `braid:Subject`. A user is its own subject.
    fn subject(&self) -> &'a str {
        self.subject.unwrap_or(self.user)
    }

    /// The caller's ARNs. STS presents the user of an OpenID token as a role, so that user has two.
    fn identities(&self) -> impl Iterator<Item = String> {
        let prefixes: &[&str] = if self.subject.is_some() {
            &[""]
        } else if self.user.starts_with(provider::PREFIX) {
            &["user/", role::PREFIX]
        } else {
            &["user/"]
        };
        prefixes.iter().map(|prefix| iam_arn(self.account, &format!("{prefix}{}", self.user)))
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.account, self.name)
    }
}

/// Whether `principal` may now perform `action`, such as `kinesis:PutRecord`, on `resource`, whose policy is `policy`.
///
/// ```text
///  same account       not denied by either  ∧  allowed by the user's policy, or by name in the resource's
///  another account    not denied by either  ∧  allowed by the user's policy, and by the resource's
///  limits of a key    each of them allows it, too
/// ```
/// Source of the rule: "Policy evaluation logic" in IAM's documentation.
pub fn authorize(
    principal: &Principal,
    action: &Operation,
    resource: &Resource,
    policy: Option<&Policy>,
    context: Context<'_>,
) -> Result<(), Denied> {
    let Who::User(user) = &principal.who else { return Ok(()) };
    let asking = Asking::of(user, principal.from, action, resource, context);
    // A destination belongs to no account, and has no policy of its own.
    let is_destination = action.scope == Scope::Destination;
    let (arn, at_home) = (asking.resource, is_destination || resource.account == user.account);
    let theirs = policy.map_or(Decision::Silent, |it| it.decide(&asking));
    let own = user.policy.as_deref();
    let denying = |policy: Option<&Policy>| policy.and_then(|it| it.deciding(&asking, Decision::Denied));
    let mut limits = user.limits.iter().filter(|limits| !is_destination || !destinations::omits(limits, action));
    let limited = limits.any(|limits| !within(limits, action, arn));
    let (because, statement) = match (own.map_or(Decision::Allowed, |it| it.decide(&asking)), theirs) {
        (Decision::Denied, _) => (Because::UserDenied, denying(own)),
        (_, Decision::Denied) => (Because::ResourceDenied, denying(policy)),
        _ if own.is_some_and(|own| own.refuses_partition_key(&asking)) => {
            (if context.partition_key.is_some() { Because::PartitionKey } else { Because::PartitionKeyUnknown }, None)
        }
        _ if limited => (Because::KeyLimited, None),
        (Decision::Silent, Decision::Allowed) if at_home => return Ok(()),
        (Decision::Silent, _) if is_destination && !own.is_some_and(|own| own.scopes(action)) => return Ok(()),
        (Decision::Silent, _) => (Because::UserSilent, None),
        (_, Decision::Silent) if !at_home => (Because::ResourceSilent, None),
        _ => return Ok(()),
    };
    Err(Denied { statement, ..Denied::new(principal, action, resource, because) })
}

/// Which statements allow what [`authorize`] allows.
pub fn allowed_by(
    principal: &Principal,
    action: &Operation,
    resource: &Resource,
    policy: Option<&Policy>,
    context: Context<'_>,
) -> String {
    let Who::User(user) = &principal.who else { return "only users with access keys have policies".into() };
    let asking = Asking::of(user, principal.from, action, resource, context);
    let allowing = |whose: &str, policy: &Policy| {
        let by = [Decision::Allowed, Decision::AccountAllowed].into_iter().find_map(|it| policy.deciding(&asking, it));
        by.map(|nth| format!("{whose} policy allows it (statement {nth})"))
    };
    let own = match &user.policy {
        None => Some("the user has no policy, and may do everything in the account".into()),
        Some(policy) => allowing("the user's", policy).or_else(|| {
            (action.scope == Scope::Destination).then(|| format!("the user's policy does not restrict {}", action.id))
        }),
    };
    let theirs = policy.and_then(|policy| allowing("the stream's", policy));
    own.into_iter().chain(theirs).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod matrix_tests;
#[cfg(test)]
mod tests;
