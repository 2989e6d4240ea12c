//! `authorize` agrees with a second evaluator that follows IAM's documentation sentence by sentence, in each of some
//! hundred thousand combinations of policies, limits, actions and resources.

use std::sync::Arc;

use braid_stream::access_key::KeyLimits;
use regex::Regex;

use super::policy::Statement;
use super::*;

const HOME: &str = "000000000000";
const ABROAD: &str = "123456789012";

/// A statement: effect, principal (for streams' policies), action, resource.
type Row = (&'static str, &'static str, &'static str, &'static str);

const ALLOW_ALL: Row = ("Allow", "*", "*", "*");

/// Policies of users. `None`: the user has none.
const OWN: &[Option<&[Row]>] = &[
    None,
    Some(&[]),
    Some(&[ALLOW_ALL]),
    Some(&[("Allow", "*", "kinesis:*", "*:stream/a*")]),
    Some(&[("Allow", "*", "kinesis:Get*", "*")]),
    Some(&[("Allow", "*", "kinesis:putrecord", "*:stream/?")]),
    Some(&[ALLOW_ALL, ("Deny", "*", "kinesis:Put*", "*")]),
    Some(&[("Deny", "*", "*", "*:stream/a"), ALLOW_ALL]),
    Some(&[("Allow", "*", "braid:*", "*:cluster")]),
];

/// Policies of streams.
const THEIRS: &[Option<&[Row]>] = &[
    None,
    Some(&[]),
    Some(&[ALLOW_ALL]),
    Some(&[("Allow", HOME, "kinesis:*", "*")]),
    Some(&[("Allow", "arn:aws:iam::000000000000:user/ann", "kinesis:Put*", "*")]),
    Some(&[("Allow", "arn:aws:iam::000000000000:user/bob", "kinesis:*", "*")]),
    Some(&[("Allow", ABROAD, "kinesis:*", "*")]),
    Some(&[ALLOW_ALL, ("Deny", HOME, "kinesis:GetRecords", "*")]),
    Some(&[("Deny", ABROAD, "*", "*"), ("Allow", HOME, "*", "*:stream/a")]),
];

/// Limits of a key: actions and resources.
const LIMITS: &[&[(&[&str], &[&str])]] = &[
    &[],
    &[(&[], &[])],
    &[(&["kinesis:Get*"], &[])],
    &[(&[], &["*:stream/a", "*:stream/a/consumer/*"])],
    &[(&["kinesis:*"], &["*:stream/*"]), (&["*:Put*", "braid:*"], &["*"])],
];

const ACTIONS: &[&str] = &[
    "kinesis:PutRecord",
    "kinesis:PutRecords",
    "kinesis:GetRecords",
    "kinesis:DeleteStream",
    "kinesis:SubscribeToShard",
    "kinesis:ListStreams",
    "braid:DrainNode",
];

/// Account and ARN.
const RESOURCES: &[(&str, &str)] = &[
    (HOME, "arn:aws:kinesis:us-east-1:000000000000:stream/*"),
    (HOME, "arn:aws:kinesis:us-east-1:000000000000:stream/a"),
    (HOME, "arn:aws:kinesis:us-east-1:000000000000:stream/ab"),
    (HOME, "arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/c:7"),
    (ABROAD, "arn:aws:kinesis:us-east-1:123456789012:stream/a"),
    (HOME, "arn:aws:braid:us-east-1:000000000000:cluster"),
];

const USERS: &[(&str, &str)] = &[(HOME, "ann"), (HOME, "bob"), (ABROAD, "ann")];

/// Whether `text` matches a pattern with `*` and `?`.
fn fits(pattern: &str, text: &str, any_case: bool) -> bool {
    let escaped = regex::escape(pattern).replace(r"\*", ".*").replace(r"\?", ".");
    Regex::new(&format!("{}^{escaped}$", if any_case { "(?i)" } else { "" })).unwrap().is_match(text)
}

/// The patterns that occur here are compiled once.
struct Slow(std::collections::BTreeMap<(String, String), bool>);

impl Slow {
    fn fits(&mut self, pattern: &str, text: &str, any_case: bool) -> bool {
        let key = (format!("{any_case}{pattern}"), text.to_string());
        *self.0.entry(key).or_insert_with(|| fits(pattern, text, any_case))
    }

    /// The effects of all statements that apply to the user and the call.
    fn effects(&mut self, rows: &[Row], who: (&str, &str), action: &str, on: &str) -> Vec<(&'static str, bool)> {
        let mut found = Vec::new();
        for &(effect, principal, actions, resource) in rows {
            let named = principal == "*" || principal == format!("arn:aws:iam::{}:user/{}", who.0, who.1);
            let concerned = self.fits(resource, on, false);
            if (named || principal == who.0) && self.fits(actions, action, true) && concerned {
                found.push((effect, named));
            }
        }
        found
    }

    /// "Policy evaluation logic" in IAM's documentation.
    fn allows(
        &mut self,
        who: (&str, &str),
        own: Option<&[Row]>,
        limits: &[(&[&str], &[&str])],
        theirs: Option<&[Row]>,
        action: &str,
        (account, arn): (&str, &str),
    ) -> bool {
        let own = own.map(|rows| self.effects(rows, who, action, arn));
        let theirs = self.effects(theirs.unwrap_or_default(), who, action, arn);
        // "An explicit deny in any of these policies overrides the allow."
        if own.iter().flatten().chain(&theirs).any(|(effect, _)| *effect == "Deny") {
            return false;
        }
        // "The session policy limits the permissions": each of them has to allow the call.
        for (actions, resources) in limits {
            let action_fits = actions.is_empty() || actions.iter().any(|it| self.fits(it, action, true));
            let arn_fits = resources.is_empty() || resources.iter().any(|it| self.fits(it, arn, false));
            if !action_fits || !arn_fits {
                return false;
            }
        }
        let user_allowed = own.is_none_or(|effects| !effects.is_empty());
        let at_home = account == who.0;
        if at_home {
            // "If the resource-based policy names the user, that is enough." One that names the account is not.
            user_allowed || theirs.iter().any(|(_, named)| *named)
        } else {
            // "Both policies must allow the request."
            user_allowed && !theirs.is_empty()
        }
    }
}

fn policy(rows: &[Row]) -> Policy {
    let statement = |(effect, principal, action, resource): &Row| {
        let principal = if *principal == "*" { r#""*""#.into() } else { format!(r#"{{"AWS":"{principal}"}}"#) };
        format!(r#"{{"Effect":"{effect}","Principal":{principal},"Action":"{action}","Resource":"{resource}"}}"#)
    };
    let statements: Vec<String> = rows.iter().map(statement).collect();
    Policy::parse(&format!(r#"{{"Statement":[{}]}}"#, statements.join(","))).unwrap()
}

fn own_policy(rows: &[Row]) -> Policy {
    let of = |(effect, _, action, resource): &Row| {
        Statement::of_user(effect, vec![action.to_string()], vec![resource.to_string()]).unwrap()
    };
    Policy::of(rows.iter().map(of).collect())
}

fn texts(all: &[&str]) -> Vec<String> {
    all.iter().map(|it| it.to_string()).collect()
}

#[test]
fn every_cell_is_decided_as_iam_documents_it() {
    let (mut slow, mut cells, mut allowed) = (Slow(Default::default()), 0, 0);
    let theirs: Vec<_> = THEIRS.iter().map(|rows| (*rows, rows.map(policy))).collect();
    for &(account, name) in USERS {
        for &own in OWN {
            for &limits in LIMITS {
                let user = Arc::new(User {
                    account: account.into(),
                    name: name.into(),
                    policy: own.map(|rows| Arc::new(own_policy(rows))),
                    key: String::new(),
                    session: None,
                    limits: limits
                        .iter()
                        .map(|(actions, resources)| KeyLimits {
                            actions: texts(actions),
                            resources: texts(resources),
                            until_s: None,
                        })
                        .collect(),
                });
                let who = Principal { who: Who::User(user), from: None };
                for (rows, policy) in &theirs {
                    for &action in ACTIONS {
                        for &on in RESOURCES {
                            let resource = Resource { arn: on.1.into(), account: on.0.into(), tags: BTreeMap::new() };
                            let found =
                                authorize(&who, Operation::get(action), &resource, policy.as_ref(), Context::default());
                            let expected = slow.allows((account, name), own, limits, *rows, action, on);
                            assert_eq!(
                                found.is_ok(),
                                expected,
                                "{account}/{name} {own:?} {limits:?} {rows:?} {action} {on:?}: {found:?}"
                            );
                            cells += 1;
                            allowed += u32::from(expected);
                        }
                    }
                }
            }
        }
    }
    assert!(cells >= 50_000 && allowed > cells / 20 && allowed < cells / 2, "{allowed} of {cells} are allowed");
}
