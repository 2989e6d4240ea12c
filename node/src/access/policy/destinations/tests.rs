use std::sync::Arc;

use braid_pipeline::Location;
use serde_json::{Value, json};

use super::*;
use crate::access::{Context, Home, Principal, Resource, Who, authorize};

fn statement(effect: &str, action: &str, resource: &str) -> Value {
    json!({ "Effect": effect, "Action": action, "Resource": resource })
}

fn document(statements: &[Value]) -> String {
    json!({ "Statement": statements }).to_string()
}

fn ann(statements: &[Value]) -> User {
    let policy = Some(Arc::new(Policy::of_user(&document(statements)).unwrap()));
    User {
        account: "111122223333".into(),
        name: "ann".into(),
        policy,
        key: String::new(),
        limits: Vec::new(),
        session: None,
    }
}

fn unscoped(statements: &[Value]) -> Vec<&'static str> {
    ann(statements).unscoped_destinations("000000000000")
}

/// `destination` is a URL, and then a space and a prefix.
fn may_with(statements: &[Value], limits: Vec<KeyLimits>, destination: &str) -> bool {
    let (url, prefix) = destination.split_once(' ').unwrap_or((destination, "!{timestamp:yyyy}/"));
    let location = Location::parse(url, prefix).unwrap();
    let user = User { limits, ..ann(statements) };
    let home = Home { account: "000000000000".into(), region: "us-east-1".into() };
    let resource = Resource { arn: home.destination_arn(&location), account: home.account, tags: Default::default() };
    let principal = Principal { who: Who::User(Arc::new(user)), from: None };
    authorize(&principal, Operation::to_write(&location), &resource, None, Context::default()).is_ok()
}

#[track_caller]
fn check(statements: &[Value], allowed: &[&str], denied: &[&str]) {
    for (destinations, expected) in [(allowed, true), (denied, false)] {
        for destination in destinations {
            assert_eq!(may_with(statements, Vec::new(), destination), expected, "{destination} {statements:?}");
        }
    }
}

#[test]
fn a_mark_in_a_deny_stands_for_any_one_character() {
    let statements =
        [statement("Allow", "s3:PutObject", "*"), statement("Deny", "s3:PutObject", "arn:aws:s3:::lake/?x/secret/*")];
    check(&statements, &["s3://lake ßy/", "s3://lake abx/"], &["s3://lake ax/", "s3://lake ßx/"]);
}

#[test]
fn an_allow_has_to_cover_every_key() {
    let own = [
        statement("Allow", "s3:PutObject", "arn:aws:s3:::lake/${aws:username}/*"),
        statement("Allow", "*", "arn:aws:file:::/lake/ann/*"),
    ];
    for root in ["s3://lake", "file:///lake"] {
        let allowed = ["/ann", "/ann/x/ y", " ann/", " ann/!{field:a}/", "/%61nn", "//ann/.", "/bob/../ann"];
        let denied = ["", " ann", "/anna", " !{field:a}/", " an!{field:a}/", "/ann/../bob", "/ann/%2e%2E/bob"];
        let encoded = ["/ann%2F..%2Fbob", "/ann/..%2f..%2flake/bob", "2/ann"];
        for (paths, expected) in [(&allowed[..], true), (&denied[..], false), (&encoded[..], false)] {
            for path in paths {
                assert_eq!(may_with(&own, Vec::new(), &format!("{root}{path}")), expected, "{root}{path}");
            }
        }
    }
    check(&[statement("Allow", "s3:*", "arn:aws:s3:::lake/*.json")], &["file:///lake"], &["s3://lake a.json"]);
    check(&[statement("Allow", "s3:*", "arn:aws:s3:::lake")], &[], &["s3://lake"]);
}

#[test]
fn a_deny_holds_if_it_may_touch_a_key() {
    let deny = |resource| [statement("Allow", "firehose:*", "*"), statement("Deny", "s3:*", resource)];
    for bucket in ["arn:aws:s3:::b-prod", "arn:aws:s3:::b-prod/*", "*:s3:::b-prod/*", "arn:aws:s3:::*-prod/*"] {
        check(&deny(bucket), &["s3://b-prod2/x", "s3://other", "file:///b-prod"], &["s3://b-prod", "s3://b-prod/x/y"]);
    }
    let inside = ["s3://lake/bob/x", "s3://lake/b%6Fb", "s3://lake bob/", "s3://lake !{field:a}/", "s3://lake b"];
    for folder in ["arn:aws:s3:::lake/bob/*", "arn:aws:s3:::lake/b?b/*", "arn:aws:s3:::lake/bob"] {
        check(&deny(folder), &["s3://lake/ann", "s3://lake ann/!{field:a}/", "s3://lake/bobby"], &inside);
    }
    check(&deny("arn:aws:s3:::lake/*/secret/*"), &["s3://other"], &["s3://lake/ann"]);
    check(&[statement("Deny", "*", "arn:aws:file:::/lake/bob")], &["file:///lake/ann"], &["file:///lake//bob/x"]);
    check(&[statement("Deny", "*", "*tenant-b*")], &["s3://tenant-a"], &["s3://tenant-b", "file:///tenant-b"]);
    let elsewhere = json!({ "Effect": "Deny", "Action": "s3:*", "NotResource": "arn:aws:s3:::lake/ann/*" });
    check(&[elsewhere], &["s3://lake/ann", "file:///lake"], &["s3://lake", "s3://other"]);
    let but_bob = json!({ "Effect": "Allow", "Action": "s3:*", "NotResource": "arn:aws:s3:::lake/bob/*" });
    check(&[but_bob], &["s3://lake/ann", "s3://other"], &["s3://lake", "s3://lake/bob"]);
}

#[test]
fn a_policy_about_other_things_leaves_destinations_open() {
    let untagged = json!({ "StringNotEquals": { "aws:ResourceTag/team": "red" } });
    for other in [
        statement("Allow", "*", "*:stream/ann*"),
        statement("Allow", "s3:GetObject", "arn:aws:s3:::models/*"),
        statement("Deny", "braid:*", "*"),
        statement("Deny", "*", "*:stream/secret"),
        statement("Deny", "*", "*/secret*"),
        json!({ "Effect": "Deny", "NotAction": ["kinesis:*", "firehose:*"], "Resource": "*" }),
        json!({ "Effect": "Deny", "Action": "*", "NotResource": "*/ann*" }),
        json!({ "Effect": "Deny", "Action": "*", "Resource": "*", "Condition": untagged }),
    ] {
        let statements = [statement("Allow", "firehose:*", "*:deliverystream/ann*"), other];
        check(&statements, &["s3://lake", "file:///lake"], &[]);
        assert_eq!(unscoped(&statements), ["file:PutObject", "s3:PutObject"], "{statements:?}");
    }
    let but_s3 = json!({ "Effect": "Allow", "NotAction": "s3:*", "Resource": "*" });
    check(&[but_s3], &["file:///lake"], &["s3://lake"]);
}

#[test]
fn only_users_who_define_deliveries_without_a_scope_are_named() {
    let owner = User { policy: None, ..ann(&[]) };
    assert_eq!(["000000000000", "111122223333"].map(|home| owner.unscoped_destinations(home).len()), [2, 0]);
    assert!(unscoped(&[statement("Allow", "*", "*")]).is_empty());
    assert!(unscoped(&[statement("Allow", "*", "*:stream/clicks")]).is_empty());
    assert!(unscoped(&[statement("Allow", "firehose:Describe*", "*")]).is_empty());
    let mut statements = vec![statement("Allow", "kinesis:*", "*"), statement("Allow", "s3:*", "arn:aws:s3:::a/*")];
    assert_eq!(unscoped(&statements), ["file:PutObject"]);
    statements.push(statement("Deny", "file:*", "*"));
    assert!(unscoped(&statements).is_empty());
}

#[test]
fn a_limited_key_restricts_the_destinations_that_it_names() {
    let may = |actions: &[&str], resources: &[&str], destination| {
        let texts = |all: &[&str]| all.iter().map(|text| text.to_string()).collect();
        let limits = KeyLimits { actions: texts(actions), resources: texts(resources), until_s: None };
        may_with(&[statement("Allow", "*", "*")], vec![limits], destination)
    };
    assert!(may(&["firehose:*"], &["*:stream/clicks"], "s3://lake"));
    assert!(may(&[], &["arn:aws:s3:::lake/ann/*"], "s3://lake/ann"));
    assert!(!may(&[], &["arn:aws:s3:::lake/ann/*"], "s3://lake/bob"));
}

#[test]
fn only_a_users_policy_can_name_destinations() {
    let mut on_stream = statement("Deny", "s3:PutObject", "*");
    on_stream["Principal"] = json!("*");
    assert!(Policy::parse(&document(&[on_stream])).unwrap_err().contains("is none"));
    let misspelt = Policy::of_user(&document(&[statement("Deny", "file:PutObjects", "*")]));
    assert!(misspelt.unwrap_err().contains("did you mean file:PutObject?"));
}
