//! Policy variables: `${aws:username}` in a resource or in a condition's value stands for the caller's name.
//!
//! Source: "IAM policy elements: Variables and tags" in IAM's documentation.

use std::borrow::Cow;

use braid_stream::Level;

use super::Asking;

struct Variable {
    /// Case does not matter.
    name: &'static str,
    value: fn(&Asking) -> String,
    /// The lowest feature level whose nodes know it.
    since: Level,
}

const VARIABLES: &[Variable] = &[
    Variable { name: "aws:username", value: |asking| asking.user.into(), since: Level::FENCING },
    Variable { name: "aws:PrincipalAccount", value: |asking| asking.account.into(), since: Level::FENCING },
    Variable { name: "braid:Subject", value: |asking| asking.subject().into(), since: Level::TENANTS },
];

const OPEN: &str = "${";

/// Whether a text has a variable in it.
pub fn has_any(text: &str) -> bool {
    text.contains(OPEN)
}

/// The lowest feature level whose nodes know all variables of a text.
pub fn level(text: &str) -> Level {
    let since = |part| leading(part).map_or(Level::FENCING, |(variable, _)| variable.since);
    text.split(OPEN).skip(1).map(since).max().unwrap_or(Level::FIRST)
}

/// Replaces the known variables in `text` with their values.
pub fn substitute<'a>(text: &'a str, asking: &Asking) -> Cow<'a, str> {
    let Some((head, tail)) = text.split_once(OPEN) else { return Cow::Borrowed(text) };
    let parts = tail.split(OPEN).map(|part| match leading(part) {
        Some((variable, rest)) => (variable.value)(asking) + rest,
        None => format!("{OPEN}{part}"),
    });
    Cow::Owned(parts.fold(head.to_string(), |text, part| text + &part))
}

/// Refuses a text with an unknown variable: in a Deny, it would deny nothing.
pub fn check(text: &str) -> Result<(), String> {
    if text.split(OPEN).skip(1).all(|part| leading(part).is_some()) {
        return Ok(());
    }
    let known: Vec<String> = VARIABLES.iter().map(|variable| format!("{OPEN}{}}}", variable.name)).collect();
    Err(format!("{text:?} has an unknown policy variable: {} are supported", known.join(", ")))
}

/// The variable whose name and closing brace begin `text`, and what follows it.
fn leading(text: &str) -> Option<(&'static Variable, &str)> {
    let (name, rest) = text.split_once('}')?;
    Some((VARIABLES.iter().find(|variable| variable.name.eq_ignore_ascii_case(name))?, rest))
}
