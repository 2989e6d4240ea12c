//! Policy variables: `${aws:username}` in a resource or in a condition's value stands for the caller's name.
//!
//! Source: "IAM policy elements: Variables and tags" in IAM's documentation.

use std::borrow::Cow;

use super::Asking;

/// A variable's name, in which case does not matter, and its value.
type Variable = (&'static str, fn(&Asking) -> String);

const VARIABLES: &[Variable] =
    &[("aws:username", |asking| asking.user.into()), ("aws:PrincipalAccount", |asking| asking.account.into())];

const OPEN: &str = "${";

/// Whether a text has a variable in it.
pub fn has_any(text: &str) -> bool {
    text.contains(OPEN)
}

/// Replaces the known variables in `text` with their values.
pub fn substitute<'a>(text: &'a str, asking: &Asking) -> Cow<'a, str> {
    let Some((head, tail)) = text.split_once(OPEN) else { return Cow::Borrowed(text) };
    let parts = tail.split(OPEN).map(|part| match leading(part) {
        Some(((_, value), rest)) => value(asking) + rest,
        None => format!("{OPEN}{part}"),
    });
    Cow::Owned(parts.fold(head.to_string(), |text, part| text + &part))
}

/// Refuses a text with an unknown variable: in a Deny, it would deny nothing.
pub fn check(text: &str) -> Result<(), String> {
    if text.split(OPEN).skip(1).all(|part| leading(part).is_some()) {
        return Ok(());
    }
    let known: Vec<String> = VARIABLES.iter().map(|(name, _)| format!("{OPEN}{name}}}")).collect();
    Err(format!("{text:?} has an unknown policy variable: {} are supported", known.join(" and ")))
}

/// The variable whose name and closing brace begin `text`, and what follows it.
fn leading(text: &str) -> Option<(&'static Variable, &str)> {
    let (name, rest) = text.split_once('}')?;
    Some((VARIABLES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?, rest))
}
