//! Roles, as a node uses them: which tokens they accept, and how much each subject may still write.
//!
//! Invariant: a subject costs memory only while it has used a part of its rates. So any number of them can assume a role.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::{self, Trust, UserId};
use braid_stream::limits::SUBJECT_BYTES_MAX;
use braid_stream::throttle::{Limit, TokenBucket};

use super::{Policy, User};

/// Begins the name of a role's user.
pub(super) const PREFIX: &str = "role/";

/// With fewer subjects, forgetting some is not worth the time.
const PRUNE_AT_LEAST: usize = 1_024;

/// A role of the catalog.
pub struct Role {
    pub name: UserId,
    stored: catalog::Role,
    policy: Arc<Policy>,
    started: Instant,
    subjects: Mutex<Subjects>,
}

#[derive(Default)]
struct Subjects {
    /// Each one's calls, records and bytes.
    buckets: BTreeMap<String, [TokenBucket; 3]>,
    /// How many were left when the idle ones were last forgotten.
    kept: usize,
}

/// A subject that has assumed a role.
#[derive(Clone)]
pub struct Session {
    pub role: Arc<Role>,
    pub subject: String,
}

/// A subject has used up one of its rates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectThrottled {
    pub limit: Limit,
    pub per_s: u64,
    pub used_percent: u64,
    pub wait: Duration,
}

impl Role {
    pub(super) fn new(name: &UserId, stored: &catalog::Role) -> Role {
        Role {
            name: name.clone(),
            stored: stored.clone(),
            policy: Arc::new(Policy::stored_for_user(&stored.definition.policy)),
            started: Instant::now(),
            subjects: Mutex::default(),
        }
    }

    /// Tells it from its namesakes.
    pub fn id(&self) -> u64 {
        self.stored.id
    }

    /// `None`: it accepts no tokens.
    pub fn trust(&self) -> Option<&Trust> {
        self.stored.definition.trust.as_ref()
    }

    pub(super) fn is_made_from(&self, stored: &catalog::Role) -> bool {
        self.stored == *stored
    }

    /// The user as whom `subject` calls with the key `key`.
    pub(super) fn user(self: &Arc<Self>, subject: String, key: String) -> User {
        User {
            account: self.name.account.clone(),
            name: format!("{PREFIX}{}", self.name.name),
            policy: Some(self.policy.clone()),
            key,
            limits: Vec::new(),
            session: Some(Session { role: self.clone(), subject }),
        }
    }
}

impl Session {
    /// `arn:aws:sts::ACCOUNT:assumed-role/ROLE/SUBJECT`
    pub fn arn(&self) -> String {
        let UserId { account, name } = &self.role.name;
        format!("arn:aws:sts::{account}:assumed-role/{name}/{}", self.subject)
    }

    /// `AROA…:SUBJECT`, as STS identifies a session.
    pub fn id(&self) -> String {
        format!("AROA{:017X}:{}", self.role.id(), self.subject)
    }

    /// Counts a call, whatever becomes of it. A subject may make as many as it may write records.
    pub fn charge_call(&self) -> Result<(), SubjectThrottled> {
        self.charge([1, 0, 0])
    }

    /// Counts a put's records and bytes: both, or neither.
    pub fn charge_records(&self, records: u64, bytes: u64) -> Result<(), SubjectThrottled> {
        self.charge([0, records, bytes])
    }

    /// `amounts`: calls, records and bytes.
    fn charge(&self, amounts: [u64; 3]) -> Result<(), SubjectThrottled> {
        let role = &self.role;
        let now = role.started.elapsed();
        let catalog::RoleDefinition { records_per_s, bytes_per_s, .. } = role.stored.definition;
        let rates =
            [(Limit::CallsOut, records_per_s), (Limit::RecordsIn, records_per_s), (Limit::BytesIn, bytes_per_s)];
        let mut subjects = role.subjects.lock().expect("no panic while locked");
        subjects.forget_idle(now);
        let full = || rates.map(|(_, per_s)| TokenBucket::full(per_s, now));
        let buckets = subjects.buckets.entry(self.subject.clone()).or_insert_with(full);
        for ((bucket, (limit, per_s)), amount) in buckets.iter_mut().zip(rates).zip(amounts) {
            let wait = bucket.wait(now, amount);
            if amount > 0 && !wait.is_zero() {
                return Err(SubjectThrottled { limit, per_s, used_percent: bucket.used_percent(), wait });
            }
        }
        for (bucket, amount) in buckets.iter_mut().zip(amounts) {
            bucket.take(now, amount);
        }
        Ok(())
    }
}

impl PartialEq for Session {
    fn eq(&self, other: &Session) -> bool {
        self.role.id() == other.role.id() && self.subject == other.subject
    }
}

impl Eq for Session {}

impl Subjects {
    /// Forgets the subjects with full buckets, whenever the number of all has doubled.
    fn forget_idle(&mut self, now: Duration) {
        if self.buckets.len() >= PRUNE_AT_LEAST.max(2 * self.kept) {
            self.buckets.retain(|_, buckets| buckets.iter_mut().any(|bucket| !bucket.wait(now, u64::MAX).is_zero()));
            self.kept = self.buckets.len();
        }
    }
}

/// Refuses a subject that policies could not tell from others: in a pattern, `*` and `?` would match their names.
pub fn check_subject(subject: &str) -> Result<(), String> {
    let is_allowed = |c: char| !c.is_control() && c != '*' && c != '?';
    if (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && subject.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("a subject has 1 to {SUBJECT_BYTES_MAX} bytes, without *, ? and control characters"))
}

#[cfg(test)]
mod tests {
    use braid_env::time;

    use super::*;

    fn role() -> Arc<Role> {
        let definition =
            catalog::RoleDefinition { policy: String::new(), trust: None, records_per_s: 10, bytes_per_s: 1_000 };
        let name = UserId { account: "111122223333".into(), name: "web".into() };
        Arc::new(Role::new(&name, &catalog::Role { id: 1, definition }))
    }

    fn session(role: &Arc<Role>, subject: impl ToString) -> Session {
        Session { role: role.clone(), subject: subject.to_string() }
    }

    #[tokio::test(start_paused = true)]
    async fn each_subject_has_its_own_rates() {
        let role = role();
        let refused = |subject, records, bytes| {
            session(&role, subject).charge_records(records, bytes).err().map(|why| (why.limit, why.wait.as_millis()))
        };
        assert_eq!(refused("ann", 8, 900), None);
        assert_eq!(refused("ann", 3, 1), Some((Limit::RecordsIn, 100)));
        assert_eq!(refused("ann", 2, 300), Some((Limit::BytesIn, 200)));
        assert_eq!(refused("ann", 2, 100), None, "a refused call has taken nothing");
        assert_eq!(refused("bob", 30, 0), None, "a full bucket admits a larger call");
        assert_eq!((0..20).filter(|_| session(&role, "bob").charge_call().is_ok()).count(), 10);
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!((refused("ann", 10, 1_000), refused("bob", 1, 0)), (None, Some((Limit::RecordsIn, 1_100))));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_subjects_are_forgotten_and_debts_are_not() {
        let role = role();
        session(&role, "debtor").charge_records(10_000, 0).unwrap();
        for subject in 0..100_000 {
            session(&role, subject).charge_records(1, 10).unwrap();
            if subject % 100 == 0 {
                time::sleep(Duration::from_millis(100)).await;
            }
        }
        assert!(role.subjects.lock().unwrap().buckets.len() <= PRUNE_AT_LEAST);
        assert!(session(&role, "debtor").charge_records(1, 0).is_err());
    }

    #[test]
    fn a_subject_is_never_a_pattern() {
        for subject in ["ann", "auth0|5f7c", "system:serviceaccount:a:b", "Zoë"] {
            assert_eq!(check_subject(subject), Ok(()));
        }
        for subject in ["", "*", "a?n", "a\n", &"a".repeat(256)] {
            assert!(check_subject(subject).is_err(), "{subject}");
        }
    }
}
