//! The patterns of actions and resources in policies.
//!
//! Invariant: a pattern of actions or resources that can't match anything is refused. In a Deny, such a mistake would deny
//! nothing, and nobody would notice. Only actions of other AWS services pass, so that AWS's published policies do.

pub use braid_aws::glob::matches;
use braid_aws::glob::matches_action;

use super::operations::{OPERATIONS, Operation, Scope};
use super::variables;

/// The most edits by which a misspelt name differs from the right one.
const TYPO_EDITS: usize = 2;

/// Whether a pattern that gives rights covers an action, by its name or by its alias.
pub fn grants(pattern: &str, action: &Operation) -> bool {
    if action.by_name_only {
        return pattern.eq_ignore_ascii_case(action.id);
    }
    matches_action(pattern, action.id)
        || action.alias.is_some_and(|alias| alias.grants && matches_action(pattern, alias.action))
}

/// Whether a pattern that takes rights away covers an action. An alias has to be spelled out: to deny `braid:*` keeps a user
/// from operating the cluster, not from using the Kinesis API.
pub fn withholds(pattern: &str, action: &Operation) -> bool {
    matches_action(pattern, action.id) || action.alias.is_some_and(|alias| pattern.eq_ignore_ascii_case(alias.action))
}

/// The actions that a pattern in an Allow gives. None, if it is about another service of AWS.
///
/// # Errors
///
/// The pattern is misspelt. Name the action that was probably meant, if there is one.
pub fn granted_actions(pattern: &str) -> Result<Vec<&'static str>, String> {
    check_user_action(pattern)?;
    Ok(Operation::actions().filter(|action| grants(pattern, action)).map(|action| action.id).collect())
}

/// Checks that a pattern matches an action of one of the APIs.
///
/// # Errors
///
/// Name the action that was probably meant, if there is one.
pub fn check_action(pattern: &str) -> Result<(), String> {
    check_action_among(pattern, |_| true)
}

/// As [`check_action`], for the policy of a stream, which has no say about destinations, users, roles and devices.
pub fn check_stream_action(pattern: &str) -> Result<(), String> {
    check_action_among(pattern, |action| !matches!(action.scope, Scope::Destination | Scope::Iam | Scope::Devices))
}

fn check_action_among(pattern: &str, is_known: fn(&Operation) -> bool) -> Result<(), String> {
    let known = || Operation::actions().filter(|action| is_known(action));
    if known().any(|action| matches_action(pattern, action.id)) {
        return Ok(());
    }
    let name = |action: &str| action.split_once(':').map_or(action, |(_, name)| name).to_lowercase();
    let near = known().map(|action| (strsim::levenshtein(&name(pattern), &name(action.id)), action.id)).min();
    let hint = match near.filter(|(edits, action)| *edits <= TYPO_EDITS.max(name(action).len() / 4)) {
        Some((_, action)) => format!("did you mean {action}?"),
        None => "allowed are actions such as kinesis:PutRecord, also with * and ?".into(),
    };
    Err(format!("Action {pattern:?} is none of this API; {hint}"))
}

/// As [`check_action`], but accepts the actions of services that Braid does not serve, and the rest of those that it
/// serves in part.
pub fn check_user_action(pattern: &str) -> Result<(), String> {
    let is_near = |a: &str, b: &str| strsim::osa_distance(&a.to_lowercase(), &b.to_lowercase()) <= TYPO_EDITS;
    let is_word = |text: &str, more: &[char]| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(&c))
    };
    let is_foreign = || match pattern.split_once(':') {
        Some((service, name)) if !is_word(service, &['-']) || !is_word(name, &['*', '?']) => false,
        Some(("file", _)) => false,
        Some(("dynamodb" | "firehose" | "lambda", _)) => !OPERATIONS.iter().any(|row| is_near(pattern, row.id)),
        Some((service, _)) => !["braid", "dynamodb", "kinesis"].iter().any(|ours| is_near(service, ours)),
        None => false,
    };
    check_action(pattern).or_else(|why| if is_foreign() { Ok(()) } else { Err(why) })
}

/// The action of this name, which is not a pattern of several.
///
/// # Errors
///
/// As for [`check_action`].
pub fn single_action(name: &str) -> Result<&'static Operation, String> {
    check_action(name)?;
    let found = Operation::actions().find(|action| action.id.eq_ignore_ascii_case(name));
    found.ok_or_else(|| format!("{name:?} stands for several actions: name one"))
}

/// Checks that a pattern can match an ARN.
///
/// # Errors
///
/// Say what is allowed.
pub fn check_resource(pattern: &str) -> Result<(), String> {
    variables::check(pattern)?;
    match pattern.starts_with("arn:") || pattern.starts_with(['*', '?']) {
        true => Ok(()),
        false => Err(format!(
            "Resource {pattern:?} is not an ARN; allowed are such as *:stream/{pattern} or \
             arn:aws:kinesis:us-east-1:000000000000:stream/{pattern}"
        )),
    }
}
