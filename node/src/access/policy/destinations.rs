//! What a user's policy says about the buckets and directories that the user's deliveries write to.
//!
//! Two things differ from other actions:
//!
//! 1. The resource is a set: all keys with one beginning, written as an ARN that ends with `*`. An Allow must cover the whole
//!    set, and a Deny applies if it may touch any key of it.
//! 2. Older policies don't know these actions, and must keep their meaning. So a user needs an Allow only if the policy has
//!    one that names the action or its ARNs, and a catch-all Deny about other things is not held against a destination.

use braid_aws::policy::Patterns;
use braid_pipeline::KINDS;
use braid_stream::access_key::KeyLimits;

use super::{Policy, Statement};
use crate::access::patterns::{grants, matches};
use crate::access::{Asking, Operation, Scope, User, variables};

impl Policy {
    /// Whether the user needs an Allow for this action on a destination.
    pub(in crate::access) fn scopes(&self, action: &Operation) -> bool {
        self.0.iter().any(|statement| !statement.deny && statement.names(action))
    }
}

impl User {
    /// The actions on destinations that a user who may define deliveries has everywhere, only because no policy names them. A
    /// user of `home_account` without a policy is an administrator, and has none of these.
    pub fn unscoped_destinations(&self, home_account: &str) -> Vec<&'static str> {
        let is_unscoped = |action: &&Operation| match self.policy() {
            None => self.account != home_account,
            Some(policy @ Policy(statements)) => {
                statements.iter().any(Statement::allows_deliveries)
                    && !policy.scopes(action)
                    && !statements.iter().any(|statement| statement.decides_all(action))
            }
        };
        let actions = Operation::actions().filter(|action| action.scope == Scope::Destination);
        actions.filter(is_unscoped).map(|action| action.id).collect()
    }
}

/// Whether a key's limits leave the action on a destination to the user's policy, because they don't name it.
pub(in crate::access) fn omits(limits: &KeyLimits, action: &Operation) -> bool {
    !limits.actions.iter().any(|pattern| names_action(pattern, action))
        && !limits.resources.iter().any(|pattern| names_service(pattern, action))
}

impl Statement {
    /// Whether its resources take in the destination that `asking` is about.
    pub(super) fn reaches_destination(&self, asking: &Asking) -> bool {
        let start = asking.resource.strip_suffix('*').unwrap_or(asking.resource);
        let holds = |test: fn(&str, &str) -> bool| {
            self.resources.holds(|pattern| test(&variables::substitute(pattern, asking), start))
        };
        if self.deny && !self.names(asking.action) {
            let is_plain = !self.actions.is_negated && !self.resources.is_negated && self.conditions.is_empty();
            return is_plain && holds(covers);
        }
        // The patterns of a NotResource have the opposite of the statement's effect.
        holds(if self.deny == self.resources.is_negated { covers } else { may_touch })
    }

    /// Whether its author had this action in mind.
    fn names(&self, action: &Operation) -> bool {
        self.actions.patterns.iter().any(|pattern| names_action(pattern, action))
            || (self.has_action(action) && self.resources.patterns.iter().any(|pattern| names_service(pattern, action)))
    }

    fn has_action(&self, action: &Operation) -> bool {
        self.actions.holds(|pattern| grants(pattern, action))
    }

    fn decides_all(&self, action: &Operation) -> bool {
        let Patterns { is_negated, patterns } = &self.resources;
        let is_certain = !self.deny || (!self.actions.is_negated && self.conditions.is_empty());
        is_certain && self.has_action(action) && !is_negated && patterns.iter().any(|pattern| pattern == "*")
    }

    fn allows_deliveries(&self) -> bool {
        let mut kinds = KINDS.iter().filter(|kind| kind.writes_files()).map(|kind| &kind.iam);
        !self.deny
            && kinds.any(|iam| {
                let fits = |pattern: &String| {
                    let head = pattern.split('/').next().unwrap_or_default();
                    head.ends_with('*') || head.ends_with(&format!(":{}", iam.resource_type))
                };
                [iam.create, iam.update].into_iter().any(|action| self.has_action(Operation::get(action)))
                    && (self.resources.is_negated || self.resources.patterns.iter().any(fits))
            })
    }
}

fn names_action(pattern: &str, action: &Operation) -> bool {
    let is_own = |(service, _): (&str, &str)| service.eq_ignore_ascii_case(action.service());
    pattern.split_once(':').is_some_and(is_own) && grants(pattern, action)
}

fn names_service(pattern: &str, action: &Operation) -> bool {
    pattern.contains(&format!(":{}:", action.service()))
}

/// Whether the pattern matches every ARN that begins with `start`.
fn covers(pattern: &str, start: &str) -> bool {
    pattern.ends_with('*') && matches(pattern, start)
}

/// Whether the pattern matches the bucket, or may match an ARN that begins with `start`.
///
/// The part before the pattern's first slash has to match the bucket. Otherwise `*-prod/*` would touch every bucket, because a
/// key can contain `-prod/`. A pattern without a slash denies all that is in what it matches.
fn may_touch(pattern: &str, start: &str) -> bool {
    let (root, key) = start.split_once('/').unwrap_or((start, ""));
    let (head, tail) = pattern.split_once('/').unwrap_or((pattern, "*"));
    let fixed = tail.split('*').next().unwrap_or_default();
    let agrees = fixed.chars().zip(key.chars()).all(|(wanted, found)| wanted == '?' || wanted == found);
    let has_room = tail.contains('*') || tail.chars().count() >= key.chars().count();
    let in_key = matches(head, root) && (head.ends_with('*') || (agrees && has_room));
    // `arn:aws:file:::/lake/bob` names a directory, and `arn:aws:s3:::lake/bob` the folder of that name.
    let mut parents = start.match_indices('/').flat_map(|(slash, _)| [&start[..slash], &start[..=slash]]);
    in_key || covers(pattern, start) || parents.any(|parent| matches(pattern, parent))
}

#[cfg(test)]
mod tests;
