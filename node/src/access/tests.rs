//! Tests for the table in IAM's documentation, and for the credentials file.

use super::file::parse;
use super::*;

const HOME: &str = "000000000000";

/// Decides about an operation of Kinesis.
fn authorize(who: &Principal, name: &str, on: &Resource, policy: Option<&Policy>) -> Result<(), Denied> {
    super::authorize(who, Operation::find("kinesis", name).unwrap(), on, policy, Context::default())
}

fn user(policy: &str) -> Principal {
    let text = format!("[[key]]\nid = 'a'\nsecret = 's'\naccount = '{HOME}'\nuser = 'u'\n{policy}\n");
    Principal { who: Who::User(parse(&text).unwrap()["a"].user.clone()), from: None }
}

fn stream(account: &str, name: &str) -> Resource {
    let arn = format!("arn:aws:kinesis:us-east-1:{account}:stream/{name}");
    Resource { arn, account: account.to_string(), tags: BTreeMap::new() }
}

#[test]
fn what_no_statement_allows_is_denied_and_a_denial_wins() {
    let policy = "policy = [\n\
        { effect = 'Allow', action = ['kinesis:*'], resource = ['*:stream/a*'] },\n\
        { effect = 'Deny', action = ['kinesis:Delete*'], resource = ['*'] },\n]";
    let (ab, b) = (stream(HOME, "ab"), stream(HOME, "b"));
    let bound = user(policy);
    assert_eq!(authorize(&bound, "PutRecord", &ab, None), Ok(()));
    assert!(authorize(&bound, "ListStreams", &stream(HOME, "*"), None).is_err());
    let denied = Denied {
        user: format!("arn:aws:iam::{HOME}:user/u"),
        action: "kinesis:PutRecord".into(),
        resource: b.arn.clone(),
        because: Because::UserSilent,
        statement: None,
    };
    assert_eq!(authorize(&bound, "PutRecord", &b, None), Err(denied));
    assert_eq!(authorize(&bound, "DeleteStream", &ab, None).unwrap_err().because, Because::UserDenied);
    assert_eq!(authorize(&user(""), "DeleteStream", &b, None), Ok(()), "without a policy: all of its account");
    let abroad = authorize(&user(""), "PutRecord", &stream("123456789012", "a"), None).unwrap_err();
    assert_eq!(abroad.because, Because::ResourceSilent);
}

/// The table in IAM's documentation: the user's policy, the resource's policy, and whether the call is allowed within
/// the account and across accounts.
#[test]
fn at_home_either_policy_is_enough_and_abroad_it_takes_both() {
    let allow = "policy = [{ effect = 'Allow', action = ['kinesis:*'], resource = ['*'] }]";
    let deny = "policy = [{ effect = 'Deny', action = ['kinesis:Put*'], resource = ['*'] }]";
    let other = "policy = [{ effect = 'Allow', action = ['kinesis:Get*'], resource = ['*'] }]";
    let says = |effect: &str, principal: &str| {
        let text = format!(
            r#"{{"Statement":{{"Effect":"{effect}","Principal":{principal},"Action":"kinesis:PutRecord","Resource":"*"}}}}"#
        );
        Some(Policy::parse(&text).unwrap())
    };
    let one = r#"{"AWS":"arn:aws:iam::000000000000:user/u"}"#;
    let account = r#"{"AWS":"000000000000"}"#;
    let rows = [
        // The user's policy, the resource's policy; allowed within the account, allowed across accounts.
        ("", None, true, false),
        ("", says("Allow", account), true, true),
        ("", says("Allow", one), true, true),
        ("", says("Allow", r#""*""#), true, true),
        ("", says("Allow", r#"{"AWS":"999999999999"}"#), true, false),
        ("", says("Deny", r#""*""#), false, false),
        (allow, None, true, false),
        (allow, says("Allow", account), true, true),
        (allow, says("Deny", account), false, false),
        (other, None, false, false),
        (other, says("Allow", account), false, false),
        (other, says("Allow", one), true, false),
        (deny, says("Allow", one), false, false),
    ];
    for (own, theirs, at_home, abroad) in rows {
        for (owner, expected) in [("000000000000", at_home), ("123456789012", abroad)] {
            let found = authorize(&user(own), "PutRecord", &stream(owner, "a"), theirs.as_ref());
            assert_eq!(found.is_ok(), expected, "{own} {theirs:?} {owner}: {found:?}");
        }
    }
}

#[test]
fn a_denial_for_one_stream_leaves_the_others() {
    let deny = |resource: &str| {
        let all = "{ effect = 'Allow', action = ['*'], resource = ['*'] }";
        user(&format!("policy = [{all}, {{ effect = 'Deny', action = ['kinesis:Get*'], resource = ['{resource}'] }}]"))
    };
    assert_eq!(authorize(&deny("*:stream/b"), "GetRecords", &stream(HOME, "a"), None), Ok(()));
    assert!(authorize(&deny("*:stream/b"), "GetRecords", &stream(HOME, "b"), None).is_err());
    assert!(authorize(&deny("*"), "GetRecords", &stream(HOME, "a"), None).is_err());
}

#[test]
fn a_wildcard_lets_only_an_administrator_invite_a_node() {
    let join = Operation::get("braid:JoinCluster");
    let arn = format!("arn:aws:braid:us-east-1:{HOME}:cluster");
    let cluster = Resource { arn, account: HOME.to_string(), tags: BTreeMap::new() };
    for (allowed, denied, is_allowed) in [
        ("*", "braid:ReadLog", true),
        ("braid:*", "braid:ReadLog", true),
        ("braid:*", "braid:ChangeAccess", false),
        ("braid:*", "braid:Change*", false),
        ("braid:*", "braid:JoinCluster", false),
        ("braid:*Cluster", "braid:ReadLog", false),
        ("braid:ChangeAccess", "braid:ReadLog", false),
        ("braid:JoinCluster", "braid:ChangeAccess", true),
    ] {
        let allow = format!("{{ effect = 'Allow', action = ['{allowed}'], resource = ['*'] }}");
        let deny = format!("{{ effect = 'Deny', action = ['{denied}'], resource = ['*'] }}");
        let inviter = user(&format!("policy = [{allow}, {deny}]"));
        let verdict = super::authorize(&inviter, join, &cluster, None, Context::default());
        assert_eq!(verdict.is_ok(), is_allowed, "{allowed} without {denied}: {verdict:?}");
    }
}

#[test]
fn a_limited_key_invites_a_node_only_by_name_or_as_an_administrator() {
    let join = Operation::get("braid:JoinCluster");
    let arn = format!("arn:aws:braid:us-east-1:{HOME}:cluster");
    let cluster = Resource { arn, account: HOME.to_string(), tags: BTreeMap::new() };
    let administrator = user("");
    let invitation = KeyLimits { actions: vec![join.id.to_string()], ..KeyLimits::default() };
    for (allowed, is_allowed) in [
        ("", true),
        ("braid:*", true),
        ("braid:JoinCluster", true),
        ("braid:*Cluster* braid:ChangeAccess", true),
        ("braid:*Cluster*", false),
        ("braid:ChangeAccess", false),
    ] {
        let actions = allowed.split_whitespace().map(String::from).collect();
        let limits = vec![KeyLimits { actions, ..KeyLimits::default() }, invitation.clone()];
        let limited = User { limits, ..User::clone(administrator.user().unwrap()) };
        let inviter = Principal { who: Who::User(Arc::new(limited)), from: None };
        let verdict = super::authorize(&inviter, join, &cluster, None, Context::default());
        assert_eq!(verdict.is_ok(), is_allowed, "{allowed}: {verdict:?}");
    }
}

#[test]
fn the_grpc_apis_actions_stand_for_those_of_kinesis() {
    let may = |statements: &[(&str, &str)], name| {
        let statement = |(effect, action): &(&str, &str)| {
            format!("{{ effect = '{effect}', action = ['{action}'], resource = ['*'] }},")
        };
        let policy = format!("policy = [{}]", statements.iter().map(statement).collect::<String>());
        authorize(&user(&policy), name, &stream(HOME, "a"), None).is_ok()
    };
    assert!(may(&[("Allow", "braid:UpdateStream")], "IncreaseStreamRetentionPeriod"));
    assert!(may(&[("Allow", "braid:*")], "AddTagsToStream"));
    assert!(!may(&[("Allow", "braid:*"), ("Deny", "kinesis:AddTagsToStream")], "AddTagsToStream"));
    for name in ["PutResourcePolicy", "DeleteResourcePolicy", "StopStreamEncryption"] {
        assert!(!may(&[("Allow", "braid:ChangeAttributes")], name), "{name}");
        assert!(!may(&[("Allow", "*"), ("Deny", "braid:ChangeAttributes")], name), "{name}");
        assert!(may(&[("Allow", "*"), ("Deny", "braid:*")], name), "{name}");
    }
}

#[test]
fn other_services_actions_pass_and_misspelt_ones_do_not() {
    for action in ["cloudwatch:PutMetricData", "kms:Decrypt", "s3:GetObject", "dynamodb:ExportTableToPointInTime"] {
        assert_eq!(granted_actions(action), Ok(Vec::new()), "{action}");
    }
    for action in ["kinesys:DeleteStream", "kinesis:Decrypt", "dynamodb:DeleteTabel", "brade:*", " s3:*", "s3:"] {
        assert!(granted_actions(action).is_err(), "{action}");
    }
}

#[test]
fn a_policy_needs_the_level_that_can_read_it() {
    let level = |action: &str, resource: &str, condition: &str| {
        let statement =
            format!(r#""Effect":"Deny","Action":"{action}","Resource":"{resource}","Condition":{{{condition}}}"#);
        Policy::of_user(&format!(r#"{{"Statement":{{{statement}}}}}"#)).unwrap().level().0
    };
    assert_eq!(level("dynamodb:*", "*", r#""IpAddress":{"aws:SourceIp":"::1"}"#), 1);
    assert_eq!(level("kms:Decrypt", "*", ""), 7);
    assert_eq!(level("*", "*/${aws:username}", ""), 7);
    assert_eq!(level("*", "*", r#""Bool":{"aws:SecureTransport":"false"}"#), 7);
}

#[test]
fn a_stored_policy_keeps_its_meaning_although_it_would_be_refused_today() {
    let text = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*","Resource":"a"}}"#;
    let resource = stream(HOME, "a");
    assert!(Policy::for_resource(text, &resource.arn).unwrap_err().contains("is not an ARN"));
    assert_eq!(authorize(&user(""), "PutRecord", &resource, Some(&Policy::stored(text))), Ok(()));
}

#[test]
fn an_action_is_the_same_in_any_case() {
    let policy = "policy = [\n\
        { effect = 'Allow', action = ['KINESIS:*'], resource = ['*'] },\n\
        { effect = 'Deny', action = ['kinesis:deletestream'], resource = ['*'] },\n]";
    let (user, a) = (user(policy), stream(HOME, "a"));
    assert_eq!(authorize(&user, "PutRecord", &a, None), Ok(()));
    assert_eq!(authorize(&user, "DeleteStream", &a, None).unwrap_err().because, Because::UserDenied);
}

#[test]
fn a_file_that_is_wrong_is_refused_with_the_reason() {
    let entry = "[[key]]\nid = 'a'\nsecret = 's'\naccount = '000000000000'\nuser = 'u'\n";
    let with = |effect: &str, action: &str, resource: &str| {
        format!("{entry}policy = [{{ effect = '{effect}', action = ['{action}'], resource = ['{resource}'] }}]\n")
    };
    assert_eq!(parse(entry).unwrap().len(), 1);
    assert_eq!(parse(&with("Deny", "kinesis:Put*", "*:stream/a")).unwrap().len(), 1);
    for (text, says) in [
        ("nonsense", "line 1"),
        ("[[key]]\nid = 'a'", "missing field"),
        (&entry.replace("000000000000", "7"), "12 digits"),
        (&entry.replace("'a'", "'a/b'"), "\"a/b\""),
        (&entry.repeat(2), "stands twice"),
        (&format!("{entry}nonsense = 1"), "nonsense"),
        // A Deny with such a mistake denied nothing.
        (&with("deny", "kinesis:PutRecord", "*"), "Effect \"deny\" is not allowed: Allow or Deny"),
        (&with("Deny", "kinesis:DeleteSteam", "*"), "did you mean kinesis:DeleteStream?"),
        (&with("Deny", "DeleteStream", "*"), "did you mean kinesis:DeleteStream?"),
        (&with("Deny", "kinesis:Remove", "*"), "Action \"kinesis:Remove\" is none of this API"),
        (&with("Deny", "kinesis:*", "clicks"), "Resource \"clicks\""),
    ] {
        let why = parse(text).err().unwrap_or_else(|| panic!("{text} was accepted"));
        assert!(why.contains(says), "{why}");
    }
}

/// These errors are logged.
#[test]
fn no_error_shows_a_secret() {
    let entry = "[[key]]\nid = 'a'\nsecret = 'hush'\naccount = '000000000000'\nuser = 'u'\n";
    for text in [
        entry.replace("'hush'", "'hush"),
        entry.replace("'hush'", "hush"),
        entry.replace("'hush'", "['hush']"),
        entry.replace("= 'hush'", "'hush'"),
        entry.replace("secret", "sekret"),
        entry.replace("'hush'", "'hush' 'hush'"),
        entry.replace("secret = 'hush'", "secret = 'hush'\nsecret = 'hush'"),
        format!("{entry}policy = 'hush'"),
        "key = 'hush'".into(),
    ] {
        let why = parse(&text).err().unwrap_or_else(|| panic!("{text} was accepted"));
        assert!(!why.contains("hush"), "{why}");
    }
    let number = parse(&entry.replace("'hush'", "471147114711")).err().unwrap();
    assert!(!number.contains("4711"), "{number}");
    let key = format!("{:?}", parse(entry).unwrap()["a"]);
    assert!(key.contains("secret") && !key.contains("hush"), "{key}");
}
