use serde_json::json;

use super::*;

fn subject<'a>(attributes: &'a BTreeMap<String, String>, client_id: &'a str) -> Subject<'a> {
    Subject {
        thing: Some("pump"),
        certificate_id: None,
        names: None,
        connect: &ConnectAttributes { is_persistent: false, will_topic: None },
        attributes,
        client_id: Some(client_id),
        address: [10, 0, 0, 1].into(),
    }
}

fn policy(statements: Value) -> Result<Policy, String> {
    Policy::parse(&json!({ "Version": "2012-10-17", "Statement": statements }).to_string())
}

#[test]
fn a_thing_owns_only_what_has_its_name() {
    let none = BTreeMap::new();
    let pump = subject(&none, "pump");
    for own in ["farm/pump", "+/pump/#", "$aws/things/pump/shadow/#", "$aws/rules/r/farm/pump/t"] {
        assert!(owns(&pump, Action::Subscribe, own), "{own}");
    }
    let others = ["pump/x", "farm/pump2", "farm/+/t", "#", "$aws/things/pump2/shadow/get", "$aws/things/+/shadow/#"];
    for other in others.into_iter().chain(["$aws/rules/pump/farm/other", "$braid/pump", "$aws/rules/r/$aws/pump"]) {
        assert!(!owns(&pump, Action::Subscribe, other), "{other}");
    }
    for shared in ["$queue/valve/pump", "$share/g/valve/pump"] {
        assert!(owns(&pump, Action::Subscribe, shared), "{shared}");
        for action in [Action::Publish, Action::RetainPublish, Action::Receive, Action::GetRetainedMessage] {
            assert!(!owns(&pump, action, shared), "{action:?} {shared}");
        }
    }
    assert!(owns(&pump, Action::Connect, "pump.cli") && !owns(&pump, Action::Connect, "pump-2"));
}

#[test]
fn variables_are_plain_text_and_a_deny_wins() {
    let arn = |resource| format!("arn:aws:iot:eu-west-1:123456789012:{resource}");
    let own = [arn("topic*/d/${iot:ClientId}/*"), arn("topicfilter/site/${iot:Connection.Thing.Attributes[site]}")];
    let policy = policy(json!([
        { "Effect": "Allow", "Action": ["iot:Sub*", "iot:Publish"], "Resource": own },
        { "Effect": "Deny", "Action": "iot:*", "Resource": arn("topic/*/secre?") },
    ]))
    .unwrap();
    let allows = |site: &str, client_id, action, resource| {
        policy.allows(&subject(&BTreeMap::from([("site".into(), site.into())]), client_id), action, resource)
    };
    assert!(allows("", "a", Action::Publish, "d/a/x/y") && allows("n", "a", Action::Subscribe, "site/n"));
    assert!(!allows("", "a", Action::Publish, "d/a/secret") && !allows("", "a", Action::Receive, "d/a/x"));
    assert!(!allows("", "+", Action::Subscribe, "d/+/x") && !allows("", "*", Action::Publish, "d/b/x"));
    assert!(!allows("#", "a", Action::Subscribe, "site/#"));
}

#[test]
fn a_deny_with_an_mqtt_wildcard_is_refused() {
    let deny = |resource| {
        policy(json!({ "Effect": "Deny", "Action": "iot:*", "Resource": format!("arn:aws:iot:*:*:{resource}") }))
    };
    assert!(deny("topic/farm/#").is_err_and(|why| why.contains("use *")));
    assert!(deny("topicfilter/farm/#").is_ok());
}

#[test]
fn all_versions_accept_the_same_policies() {
    let statement = json!({ "Sid": 1, "Effect": "Allow", "Action": [], "Resource": "*" });
    assert!(Policy::parse(&json!({ "Version": 2024, "Id": [], "Statement": statement }).to_string()).is_ok());
    for (element, value) in [("NotAction", json!(null)), ("Principal", json!("*")), ("Condition", json!({}))] {
        let mut statement = statement.clone();
        statement[element] = value;
        assert!(policy(statement).is_err(), "{element}");
    }
}

#[test]
fn a_condition_is_applied_or_refused() {
    let with =
        |condition| policy(json!({ "Effect": "Allow", "Action": "iot:*", "Resource": "*", "Condition": condition }));
    let attached = with(json!({ "Bool": { "iot:Connection.Thing.IsAttached": ["true"] } })).unwrap();
    let none = BTreeMap::new();
    assert!(attached.allows(&subject(&none, "pump"), Action::Connect, "pump"));
    assert!(!attached.allows(&subject(&none, "other"), Action::Connect, "other"));
    assert!(with(json!({ "StringLike": {} })).unwrap_err().contains("has no key"));
    for (condition, named) in [
        (json!({ "DateLessThan": { "aws:CurrentTime": "2030-01-01" } }), "DateLessThan"),
        (json!({ "StringEquals": { "iot:Connection.Thing.ThingTypeName": "t" } }), "ThingTypeName"),
        (json!({ "StringEquals": { "iot:ClientId": "${cognito-identity.amazonaws.com:sub}" } }), "cognito"),
        (json!({ "StringEquals": { "iot:ConnectAttributes": "LastWill" } }), "ForAnyValue"),
        (json!({ "ForAnyValue:StringEquals": { "iot:ConnectAttributes": "LastWil" } }), "LastWil"),
        (json!({ "IpAddress": { "aws:SourceIp": "10.0.0.0/33" } }), "10.0.0.0/33"),
    ] {
        assert!(with(condition).unwrap_err().contains(named), "{named}");
    }
}

#[test]
fn conditions_follow_the_rules_of_iam() {
    const SITE: &str = "iot:Connection.Thing.Attributes[site]";
    const MISSING: &str = "iot:Connection.Thing.Attributes[floor]";
    let attributes = BTreeMap::from([("site".into(), "North".into())]);
    let names = [("Organization", "A".to_owned()), ("Organization", "B".to_owned())];
    let connect = ConnectAttributes { is_persistent: false, will_topic: Some("status/pump".into()) };
    let pump = Subject {
        certificate_id: Some("ab"),
        names: Some(&names),
        connect: &connect,
        ..subject(&attributes, "pump.1")
    };
    for (operator, key, values, expected) in [
        ("StringEquals", SITE, json!(["South", "North"]), true),
        ("StringEquals", SITE, json!("N*"), false),
        ("StringEqualsIgnoreCase", SITE, json!("nORTH"), true),
        ("StringNotEquals", SITE, json!(["South", "North"]), false),
        ("StringLike", "iot:ClientId", json!("${iot:Thing.ThingName}.?"), true),
        ("StringNotLike", "iot:CertificateId", json!("a*"), false),
        ("StringEquals", MISSING, json!("1"), false),
        ("StringNotEquals", MISSING, json!("1"), true),
        ("StringEqualsIfExists", MISSING, json!("1"), true),
        ("StringEquals", "iot:Certificate.Subject.Organization", json!("A"), true),
        ("StringEquals", "iot:Certificate.Subject.Organization.1", json!("B"), true),
        ("ForAnyValue:StringEquals", "iot:Certificate.Subject.Organization.List", json!("B"), true),
        ("ForAllValues:StringEquals", "iot:Certificate.Subject.Organization.List", json!("B"), false),
        ("ForAnyValue:StringEquals", "iot:Certificate.Subject.Country.List", json!("B"), false),
        ("ForAllValues:StringEquals", "iot:Certificate.Subject.Country.List", json!("B"), true),
        ("ForAllValues:StringEquals", "iot:ConnectAttributes", json!([]), false),
        ("ForAllValues:StringEquals", "iot:ConnectAttributes", json!(["LastWill"]), true),
        ("ForAnyValue:StringEquals", "iot:ConnectAttributes", json!(["PersistentConnect"]), false),
        ("ArnEquals", "iot:LastWillTopic", json!("arn:aws:iot:r:1:topic/status/*"), true),
        ("ArnEquals", "iot:LastWillTopic", json!("arn:aws:iot:r:1:topic/other"), false),
        ("IpAddress", "aws:SourceIp", json!("10.0.0.0/8"), true),
        ("NotIpAddress", "aws:SourceIp", json!("10.0.0.1"), false),
    ] {
        let condition = json!({ operator: { key: values } });
        let policy = policy(json!({ "Effect": "Allow", "Action": "iot:*", "Resource": "*", "Condition": condition }));
        assert_eq!(policy.unwrap().allows(&pump, Action::Connect, "pump.1"), expected, "{condition}");
    }
}

#[test]
fn a_policy_needs_newer_gateways_only_for_what_older_ones_refuse() {
    let attached = json!({ "Bool": { "iot:Connection.Thing.IsAttached": true } });
    for (action, resource, condition, expected) in [
        ("iot:*", "topic/${iot:ClientId}", Some(attached), Dialect::First),
        ("iot:Update*", "thing/*", None, Dialect::First),
        ("iot:*Retained*", "*", None, Dialect::Retained),
        ("iotjobsdata:UpdateJobExecution", "thing/*", None, Dialect::Conditions),
        ("iot:*", "topic/${iot:CertificateId}", None, Dialect::Conditions),
        ("iot:*", "*", Some(json!({ "StringLike": { "iot:ClientId": "a*" } })), Dialect::Conditions),
    ] {
        let mut statement =
            json!({ "Effect": "Allow", "Action": action, "Resource": format!("arn:aws:iot:*:*:{resource}") });
        if let Some(condition) = condition {
            statement["Condition"] = condition;
        }
        assert_eq!(policy(statement).unwrap().dialect(), expected, "{action} {resource}");
    }
}
