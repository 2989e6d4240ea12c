//! Policies as in IAM: those of users, and those of streams and consumers, which count for other accounts, too.
//!
//! ```text
//!  a statement applies to a call if principal ∧ action ∧ resource ∧ every condition match
//!  a Deny in the user's policy or in this one ─▶ denied
//!  same account ─▶ one of the two policies must allow the call;  another account ─▶ both must
//! ```
//! Source of the rule: "Policy evaluation logic" in IAM's documentation.
//!
//! Invariant: what this code does not understand lets nobody in. A policy with an unknown element, operator or key is
//! refused when it is put, and the error lists the known ones. If one is stored anyway, by a newer version, it denies
//! everything: it may contain a Deny.
//!
//! Not here: how the two kinds combine (`access/mod.rs`).

pub(super) mod destinations;

use std::collections::BTreeMap;

use braid_aws::policy::{Document, Patterns, Statement as Written, map_statements, parse_effect};
use braid_stream::Level;
use ipnet::IpNet;

use super::condition::Condition;
use super::patterns::{check_resource, check_stream_action, check_user_action, grants, matches, withholds};
use super::{Asking, Operation, Scope, variables};
use crate::config::is_account;

/// Limited because every call checks every statement.
const STATEMENTS_MAX: usize = 100;

/// A policy document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy(Vec<Statement>);

/// What a policy says about a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Decision {
    /// No statement applies.
    Silent,
    /// The caller's account is allowed. The account's own policy must also allow the user.
    AccountAllowed,
    /// This user is allowed, or everyone is.
    Allowed,
    /// Denied: nothing else can allow the call.
    Denied,
}

/// A statement of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    deny: bool,
    principals: Vec<Principal>,
    actions: Patterns,
    resources: Patterns,
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Principal {
    Anybody,
    Account(String),
    /// The ARN of a user, or of a role.
    Identity(String),
}

impl Policy {
    /// Parses the policy of a stream or a consumer.
    ///
    /// # Errors
    ///
    /// Say what is wrong with the document, and what is allowed.
    pub fn parse(text: &str) -> Result<Policy, String> {
        Policy::document(text, |written| statement(written, check_stream_action))
    }

    /// Parses a new policy for the stream or consumer with this ARN. Refuses restrictions that could have no effect.
    pub fn for_resource(text: &str, arn: &str) -> Result<Policy, String> {
        Policy::document(text, |written| {
            let statement = statement(written, check_stream_action)?.checked()?;
            if statement.tests_partition_keys() {
                return Err("only the policy of a user or a role can test braid:PartitionKey".into());
            }
            let Patterns { is_negated, patterns } = &statement.resources;
            let may_match = |pattern: &String| variables::has_any(pattern) || matches(pattern, arn);
            if statement.deny && !is_negated && !patterns.iter().any(may_match) {
                return Err(format!("it would deny nothing, because no Resource matches {arn}"));
            }
            Ok(statement)
        })
    }

    /// Parses a new policy for a user. It has no principals: it is about that user.
    ///
    /// # Errors
    ///
    /// As for [`Policy::parse`].
    pub fn of_user(text: &str) -> Result<Policy, String> {
        Policy::document(text, |written| user_statement(written)?.checked())
    }

    /// A resource policy from the catalog. The checks for new policies don't apply: an older version may have accepted it.
    pub fn stored(text: &str) -> Policy {
        Policy::parse(text).unwrap_or_else(|_| Policy::closed())
    }

    /// The same for a user's policy.
    pub fn stored_for_user(text: &str) -> Policy {
        Policy::document(text, user_statement).unwrap_or_else(|_| Policy::closed())
    }

    /// The policy without its Allow statements. The others keep their numbers.
    pub fn denials(mut self) -> Policy {
        self.0.iter_mut().filter(|statement| !statement.deny).for_each(|statement| statement.principals.clear());
        self
    }

    /// The lowest feature level whose nodes understand the whole policy.
    pub fn level(&self) -> Level {
        self.0.iter().map(Statement::level).max().unwrap_or(Level::FIRST)
    }

    /// Whether a condition is about the resource's tags.
    pub fn tests_tags(&self) -> bool {
        self.0.iter().flat_map(|statement| &statement.conditions).any(Condition::tests_tags)
    }

    /// Whether a condition is about the partition keys of a put.
    pub fn tests_partition_keys(&self) -> bool {
        self.0.iter().any(Statement::tests_partition_keys)
    }

    /// Whether a statement about this put tests partition keys, and the policy does not allow the put's. That is final: a
    /// stream's policy can't lift it. A put that hides its keys fails too, although `IfExists` and a Deny would let it pass.
    pub(super) fn refuses_partition_key(&self, asking: &Asking) -> bool {
        let tests_key = |statement: &Statement| statement.tests_partition_keys() && statement.is_about(asking);
        let is_allowed = || asking.context.partition_key.is_some() && self.decide(asking) == Decision::Allowed;
        asking.action.is_put() && self.0.iter().any(tests_key) && !is_allowed()
    }

    /// Whether it denies the action on some resource, or under some condition.
    pub fn has_deny_of(&self, action: &Operation) -> bool {
        self.0.iter().any(|statement| statement.deny && statement.covers(action))
    }

    /// The networks that its conditions name.
    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().flat_map(|statement| &statement.conditions).flat_map(Condition::networks).copied()
    }

    /// The policy that consists of these statements.
    pub fn of(statements: Vec<Statement>) -> Policy {
        Policy(statements)
    }

    fn document(text: &str, statement: impl Fn(Written) -> Result<Statement, String>) -> Result<Policy, String> {
        let document = Document::parse(text)?;
        if let Some(version) = document.version.filter(|it| !["2012-10-17", "2008-10-17"].contains(&it.as_str())) {
            return Err(format!("Version {version:?} is not allowed: 2012-10-17 or 2008-10-17"));
        }
        let written = document.statements;
        if written.len() > STATEMENTS_MAX {
            return Err(format!("{} statements are too many: at most {STATEMENTS_MAX} are allowed", written.len()));
        }
        map_statements(written, statement).map(Policy)
    }

    /// The policy that denies everything to everybody.
    fn closed() -> Policy {
        let all = || Patterns::any_of(vec!["*".into()]);
        let (principals, conditions) = (vec![Principal::Anybody], Vec::new());
        Policy(vec![Statement { deny: true, principals, actions: all(), resources: all(), conditions }])
    }

    /// What the policy says about a call.
    pub fn decide(&self, asking: &Asking) -> Decision {
        let decision = self.0.iter().map(|it| it.decide(asking)).max().unwrap_or(Decision::Silent);
        if decision == Decision::Allowed && asking.action.gives_all_rights && !self.allows_all_rights(asking) {
            return Decision::Silent;
        }
        decision
    }

    /// Whether it allows the call by the action's name, or lets the user change its own policy.
    fn allows_all_rights(&self, asking: &Asking) -> bool {
        let allows_by_name = |statement: &Statement| {
            statement.spells_out(asking.action) && statement.decide(asking) == Decision::Allowed
        };
        let change_access = Asking { action: Operation::get("braid:ChangeAccess"), ..*asking };
        self.0.iter().any(allows_by_name) || self.decide(&change_access) == Decision::Allowed
    }

    /// The number of the first statement that says this about a call, from 1.
    pub fn deciding(&self, asking: &Asking, decision: Decision) -> Option<usize> {
        self.0.iter().position(|it| it.decide(asking) == decision).map(|nth| nth + 1)
    }
}

impl Statement {
    /// A statement about a user, without conditions.
    pub fn of_user(effect: &str, actions: Vec<String>, resources: Vec<String>) -> Result<Statement, String> {
        let written = Written {
            deny: parse_effect(effect)?,
            principals: None,
            actions: Patterns::any_of(actions),
            resources: Patterns::any_of(resources),
            conditions: None,
        };
        user_statement(written)?.checked()
    }

    /// The statement for calls from these networks only; for all calls, if there are none.
    pub fn called_from(mut self, networks: &[String]) -> Result<Statement, String> {
        if !networks.is_empty() {
            self.conditions.push(Condition::called_from(networks)?);
        }
        Ok(self)
    }

    /// Refuses resources and variables that can't match anything.
    fn checked(self) -> Result<Statement, String> {
        self.resources.patterns.iter().try_for_each(|pattern| check_resource(pattern))?;
        self.conditions.iter().flat_map(Condition::texts).try_for_each(|text| variables::check(text))?;
        Ok(self)
    }

    fn level(&self) -> Level {
        let actions = self.actions.patterns.iter().map(|pattern| {
            let matching = Operation::actions().filter(|action| grants(pattern, action));
            matching.map(|action| action.since).min().unwrap_or(Level::FENCING)
        });
        let texts = self.resources.patterns.iter().chain(self.conditions.iter().flat_map(Condition::texts));
        let variables = texts.map(|text| variables::level(text));
        actions.chain(variables).chain(self.conditions.iter().map(Condition::level)).fold(Level::FIRST, Level::max)
    }

    fn tests_partition_keys(&self) -> bool {
        self.conditions.iter().any(Condition::tests_partition_keys)
    }

    /// Whether it covers the call's action and resource.
    fn is_about(&self, asking: &Asking) -> bool {
        self.covers(asking.action) && self.reaches(asking)
    }

    /// Whether its Action spells out this one.
    fn spells_out(&self, action: &Operation) -> bool {
        let Patterns { is_negated, patterns } = &self.actions;
        !is_negated && patterns.iter().any(|pattern| pattern.eq_ignore_ascii_case(action.id))
    }

    fn covers(&self, action: &Operation) -> bool {
        // The patterns of a NotAction have the opposite of the statement's effect.
        let covers = if self.deny == self.actions.is_negated { grants } else { withholds };
        (self.deny || !self.actions.is_negated || !action.by_name_only)
            && self.actions.holds(|pattern| covers(pattern, action))
    }

    fn decide(&self, asking: &Asking) -> Decision {
        let of = |principal: &Principal| match principal {
            Principal::Anybody => Decision::Allowed,
            Principal::Identity(arn) if asking.identities().any(|own| own == *arn) => Decision::Allowed,
            Principal::Account(account) if account == asking.account => Decision::AccountAllowed,
            Principal::Identity(_) | Principal::Account(_) => Decision::Silent,
        };
        let principal = self.principals.iter().map(of).max().unwrap_or(Decision::Silent);
        let applies =
            principal != Decision::Silent && self.is_about(asking) && self.conditions.iter().all(|it| it.holds(asking));
        match (applies, self.deny) {
            (false, _) => Decision::Silent,
            (true, true) => Decision::Denied,
            (true, false) => principal,
        }
    }

    fn reaches(&self, asking: &Asking) -> bool {
        if asking.action.scope == Scope::Destination {
            return self.reaches_destination(asking);
        }
        self.resources.holds(|pattern| matches(&variables::substitute(pattern, asking), asking.resource))
    }
}

fn user_statement(mut written: Written) -> Result<Statement, String> {
    if written.principals.replace([("AWS".into(), vec!["*".into()])].into()).is_some() {
        return Err("it has a Principal, which only the policy of a stream may have".into());
    }
    statement(written, check_user_action)
}

fn statement(written: Written, check_action: fn(&str) -> Result<(), String>) -> Result<Statement, String> {
    let Written { deny, actions, resources, .. } = written;
    let principals = principals(written.principals.ok_or("it has no Principal")?)?;
    for (name, list) in [("Action", &actions), ("Resource", &resources)] {
        if list.patterns.is_empty() {
            return Err(format!("{name} is empty"));
        }
    }
    actions.patterns.iter().try_for_each(|pattern| check_action(pattern))?;
    let mut conditions = Vec::new();
    for (operator, keys) in written.conditions.unwrap_or_default() {
        conditions.extend(Condition::parse(&operator, keys)?);
    }
    Ok(Statement { deny, principals, actions, resources, conditions })
}

fn principals(mut kinds: BTreeMap<String, Vec<String>>) -> Result<Vec<Principal>, String> {
    let texts = kinds.remove("AWS").unwrap_or_default();
    if let Some((other, _)) = kinds.first_key_value() {
        return Err(format!("a Principal of the kind {other:?} is not known: AWS is"));
    }
    if texts.is_empty() {
        return Err("Principal is empty".into());
    }
    texts.iter().map(|text| principal(text)).collect()
}

fn principal(text: &str) -> Result<Principal, String> {
    let wrong = || {
        format!(
            "Principal {text:?} is not allowed: *, 12 digits, or arn:aws:iam::ACCOUNT:root, …:user/NAME or …:role/NAME"
        )
    };
    if text == "*" {
        return Ok(Principal::Anybody);
    }
    if is_account(text) {
        return Ok(Principal::Account(text.to_string()));
    }
    let parts: Vec<&str> = text.splitn(6, ':').collect();
    let &["arn", partition, "iam", "", account, of] = &parts[..] else { return Err(wrong()) };
    let named = |kind: &str| of.strip_prefix(kind).is_some_and(|name| !name.is_empty() && !name.contains('*'));
    match of {
        _ if !partition.starts_with("aws") || !is_account(account) => Err(wrong()),
        "root" => Ok(Principal::Account(account.to_string())),
        _ if named("user/") || named("role/") => Ok(Principal::Identity(format!("arn:aws:iam::{account}:{of}"))),
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::access::Context;

    const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/a";

    fn policy(statements: &str) -> Policy {
        Policy::parse(&format!(r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#)).unwrap()
    }

    fn asking(action: &str) -> Asking<'_> {
        static TAGS: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| [("team".into(), "web".into())].into());
        let now = chrono::DateTime::parse_from_rfc3339("2026-01-31T08:30:00Z").unwrap();
        let context = Context { now_ms: now.timestamp_millis().cast_unsigned(), is_tls: true, partition_key: None };
        let (from, action) = (Some("10.1.2.3".parse().unwrap()), Operation::get(action));
        Asking {
            account: "123456789012",
            user: "ann",
            subject: None,
            action,
            resource: ARN,
            tags: &TAGS,
            from,
            context,
        }
    }

    /// What a policy with this one statement says when user `ann` of account 123456789012 calls PutRecord.
    fn decision(effect: &str, principal: &str, action: &str, resource: &str, condition: &str) -> Decision {
        let text =
            format!(r#"{{"Effect":"{effect}","Principal":{principal},{action},{resource},"Condition":{condition}}}"#);
        policy(&text).decide(&asking("kinesis:PutRecord"))
    }

    #[test]
    fn a_statement_applies_where_all_of_it_does() {
        use Decision::{AccountAllowed, Allowed, Denied, Silent};
        let (account, put, here) =
            (r#"{"AWS":"123456789012"}"#, r#""Action":"kinesis:PutRecord""#, r#""Resource":"*""#);
        let all = [("Allow", account, put, here, "{}", AccountAllowed), ("Deny", account, put, here, "{}", Denied)];
        let principals = [
            (r#""*""#, Allowed),
            (r#"{"AWS":"*"}"#, Allowed),
            (r#"{"AWS":"arn:aws:iam::123456789012:root"}"#, AccountAllowed),
            (r#"{"AWS":["arn:aws:iam::123456789012:user/ann","123456789012"]}"#, Allowed),
            (r#"{"AWS":"arn:aws:iam::123456789012:user/bob"}"#, Silent),
            (r#"{"AWS":"arn:aws:iam::123456789012:role/ann"}"#, Silent),
            (r#"{"AWS":"999999999999"}"#, Silent),
        ];
        let actions = [
            (r#""Action":["kinesis:GetRecords","kinesis:Put*"]"#, AccountAllowed),
            (r#""Action":"KINESIS:putrecord""#, AccountAllowed),
            (r#""Action":"*""#, AccountAllowed),
            (r#""Action":"kinesis:PutRecords""#, Silent),
            (r#""NotAction":"kinesis:PutRecord""#, Silent),
            (r#""NotAction":"kinesis:Get*""#, AccountAllowed),
        ];
        let resources = [
            (r#""Resource":"arn:aws:kinesis:us-east-1:000000000000:stream/a""#, AccountAllowed),
            (r#""Resource":["arn:aws:kinesis:*:stream/?"]"#, AccountAllowed),
            (r#""Resource":"arn:aws:kinesis:us-east-1:000000000000:stream/A""#, Silent),
            (r#""Resource":"arn:aws:kinesis:us-east-1:000000000000:stream/a/*""#, Silent),
            (r#""NotResource":"*stream/b""#, AccountAllowed),
            (r#""NotResource":"*stream/a""#, Silent),
        ];
        let conditions = [
            (r#"{"StringEquals":{"aws:PrincipalAccount":["1","123456789012"]}}"#, AccountAllowed),
            (r#"{"StringEquals":{"aws:PrincipalAccount":"1"}}"#, Silent),
            (r#"{"StringEquals":{"AWS:USERNAME":"a*"}}"#, Silent),
            (r#"{"StringLike":{"aws:username":"a*"}}"#, AccountAllowed),
            (r#"{"StringNotLike":{"aws:username":"a*"}}"#, Silent),
            (r#"{"ArnLike":{"aws:PrincipalArn":"arn:aws:iam::*:user/ann"}}"#, AccountAllowed),
            (r#"{"ArnNotEquals":{"aws:PrincipalArn":"arn:aws:iam::*:user/bob"}}"#, AccountAllowed),
            (r#"{"StringLike":{"aws:username":"a*"},"StringEquals":{"aws:PrincipalAccount":"1"}}"#, Silent),
            (r#"{"IpAddress":{"aws:SourceIp":["fd00::/8","10.1.0.0/16"]}}"#, AccountAllowed),
            (r#"{"IpAddress":{"aws:sourceip":"10.1.2.3"}}"#, AccountAllowed),
            (r#"{"IpAddress":{"aws:SourceIp":"10.2.0.0/16"}}"#, Silent),
            (r#"{"NotIpAddress":{"aws:SourceIp":"10.1.0.0/16"}}"#, Silent),
            (r#"{"NotIpAddress":{"aws:SourceIp":"10.2.0.0/16"}}"#, AccountAllowed),
            (r#"{"DateLessThan":{"aws:CurrentTime":"2026-01-31T08:30:00Z"}}"#, Silent),
            (r#"{"DateLessThanEquals":{"aws:CurrentTime":"2026-01-31T09:30:00+01:00"}}"#, AccountAllowed),
            (r#"{"DateLessThan":{"aws:currenttime":"2026-02-01"}}"#, AccountAllowed),
            (r#"{"DateGreaterThan":{"aws:CurrentTime":"2026-01-31"}}"#, AccountAllowed),
            (r#"{"DateGreaterThanEquals":{"aws:CurrentTime":"2026-02-01"}}"#, Silent),
            (r#"{"DateEquals":{"aws:CurrentTime":["2026-02-01","2026-01-31T08:30:00Z"]}}"#, AccountAllowed),
            (r#"{"DateNotEquals":{"aws:CurrentTime":"2026-01-31T08:30:00Z"}}"#, Silent),
            (r#"{"StringEquals":{"aws:ResourceTag/team":"web"}}"#, AccountAllowed),
            (r#"{"StringEquals":{"aws:resourcetag/Team":"web"}}"#, AccountAllowed),
            (r#"{"StringEquals":{"aws:ResourceTag/team":"Web"}}"#, Silent),
            (r#"{"StringLike":{"aws:ResourceTag/team":"w*"}}"#, AccountAllowed),
            (r#"{"StringEquals":{"aws:ResourceTag/stage":"web"}}"#, Silent),
            (r#"{"StringNotEquals":{"aws:ResourceTag/stage":"prod"}}"#, AccountAllowed),
            (r#"{"StringEqualsIfExists":{"aws:ResourceTag/stage":"prod"}}"#, AccountAllowed),
            (r#"{"StringEqualsIfExists":{"aws:ResourceTag/team":"data"}}"#, Silent),
            (r#"{"StringEquals":{"aws:PrincipalAccount":123456789012}}"#, AccountAllowed),
            (r#"{"ArnLike":{"aws:PrincipalArn":"*:${aws:PrincipalAccount}:user/${AWS:UserName}"}}"#, AccountAllowed),
            (r#"{"StringEquals":{"aws:ResourceTag/team":"${aws:username}"}}"#, Silent),
            (r#"{"Bool":{"aws:SecureTransport":"true"}}"#, AccountAllowed),
            (r#"{"BoolIfExists":{"aws:SecureTransport":false}}"#, Silent),
        ];
        let rows = all.into_iter();
        let rows = rows.chain(principals.map(|(it, expected)| ("Allow", it, put, here, "{}", expected)));
        let rows = rows.chain(actions.map(|(it, expected)| ("Allow", account, it, here, "{}", expected)));
        let rows = rows.chain(resources.map(|(it, expected)| ("Allow", account, put, it, "{}", expected)));
        let rows = rows.chain(conditions.map(|(it, expected)| ("Allow", account, put, here, it, expected)));
        for (effect, principal, action, resource, condition, expected) in rows {
            let found = decision(effect, principal, action, resource, condition);
            assert_eq!(found, expected, "{effect} {principal} {action} {resource} {condition}");
        }
    }

    #[test]
    fn a_denial_wins_whatever_stands_before_or_after_it() {
        let allow = r#"{"Effect":"Allow","Principal":"*","Action":"kinesis:*","Resource":"*"}"#;
        let deny = r#"{"Effect":"Deny","Principal":{"AWS":"123456789012"},"Action":"kinesis:Put*","Resource":"*"}"#;
        for statements in [format!("{allow},{deny}"), format!("{deny},{allow}")] {
            assert_eq!(policy(&statements).decide(&asking("kinesis:PutRecord")), Decision::Denied);
            assert_eq!(policy(&statements).decide(&asking("kinesis:GetRecords")), Decision::Allowed);
        }
        assert_eq!(policy("").decide(&asking("kinesis:GetRecords")), Decision::Silent);
        assert_eq!(Policy::closed().decide(&asking("kinesis:GetRecords")), Decision::Denied);
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        let with = |members: &str| format!(r#"{{"Statement":{{{members}}}}}"#);
        let sound = r#""Effect":"Allow","Principal":"*","Action":"kinesis:*","Resource":"*""#;
        assert!(Policy::parse(&with(sound)).is_ok());
        let rows = [
            ("no".to_string(), "expected"),
            ("{}".to_string(), "Statement"),
            (r#"{"Version":"2013-01-01","Statement":[]}"#.to_string(), "2012-10-17 or 2008-10-17"),
            (r#"{"Statement":[],"Nonsense":1}"#.to_string(), "Nonsense"),
            (with(&sound.replace("Allow", "Permit")), "statement 1: Effect \"Permit\""),
            (with(&sound.replace(r#""Principal":"*","#, "")), "no Principal"),
            (with(&sound.replace("Principal", "NotPrincipal")), "NotPrincipal"),
            (with(&sound.replace(r#":"*","Action""#, r#":{"Service":"lambda"},"Action""#)), "\"Service\" is not known"),
            (with(&sound.replace(r#":"*","Action""#, r#":{"AWS":[]},"Action""#)), "Principal is empty"),
            (with(&sound.replace(r#":"*","Action""#, r#":"1234*","Action""#)), "\"1234*\" is not allowed"),
            (with(&sound.replace("kinesis:*", "s3:*")), "\"s3:*\" is none"),
            (with(&sound.replace("kinesis:*", "kinesis:PutRecordz")), "\"kinesis:PutRecordz\" is none"),
            (with(&sound.replace(r#","Resource":"*""#, "")), "either Resource or NotResource"),
            (with(&format!(r#"{sound},"NotAction":"*""#)), "either Action or NotAction"),
            (with(&format!(r#"{sound},"Condition":{{"Null":{{"aws:SecureTransport":"true"}}}}"#)), "\"Null\""),
            (with(&format!(r#"{sound},"Condition":{{"Bool":{{"aws:SecureTransport":"yes"}}}}"#)), "true or false"),
            (with(&sound.replace(r#""kinesis:*""#, "false")), "a string or a list of strings"),
            (with(&format!(r#"{sound},"Condition":{{"StringEquals":{{"aws:SourceVpc":"v"}}}}"#)), "\"aws:SourceVpc\""),
            (with(&format!(r#"{sound},"Condition":{{"StringEquals":{{"aws:SourceIp":"v"}}}}"#)), "\"aws:SourceIp\""),
            (with(&format!(r#"{sound},"Condition":{{"IpAddress":{{"aws:username":"::"}}}}"#)), "aws:SourceIp is"),
            (with(&format!(r#"{sound},"Condition":{{"IpAddress":{{"aws:SourceIp":"10.1"}}}}"#)), "10.1.0.0/16"),
            (
                with(&format!(r#"{sound},"Condition":{{"StringEquals":{{"aws:ResourceTag/":"v"}}}}"#)),
                "ResourceTag/NAME",
            ),
            (with(&format!(r#"{sound},"Condition":{{"DateEquals":{{"aws:username":"v"}}}}"#)), "aws:CurrentTime is"),
            (
                with(&format!(r#"{sound},"Condition":{{"DateEquals":{{"aws:CurrentTime":"8:30"}}}}"#)),
                "\"8:30\" is no time",
            ),
        ];
        for (text, says) in rows {
            let why = Policy::parse(&text).unwrap_err();
            assert!(why.contains(says), "{text}: {why}");
        }
        let many = vec![format!("{{{sound}}}"); STATEMENTS_MAX + 1].join(",");
        assert!(Policy::parse(&format!(r#"{{"Statement":[{many}]}}"#)).unwrap_err().contains("at most 100"));
    }
}
