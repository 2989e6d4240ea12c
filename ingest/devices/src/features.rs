//! What a rule needs of a gateway, and what gateways understand. Each gateway announces its features in its report, and the
//! registry refuses a rule that needs more.
//!
//! To add a function or an action, add its name to `ADDED`. New syntax, or a new field of a rule, also needs a line in
//! [`needed_by`].

use std::collections::BTreeSet;

use crate::rule::{RuleSpec, Target};
use crate::sql::outline::{functions, syntax};

/// What a gateway understands if it announces nothing, as those of the release 0c94f23. Never change it.
const UNANNOUNCED: &str = "abs() cast() ceil() clientid() concat() decode() encode() endswith() floor() get() isnull() \
    isundefined() length() lower() newuuid() power() principal() regexp_matches() replace() round() sqrt() startswith() \
    substring() timestamp() topic() trim() upper() --delivery --republish --stream";
const ADDED: &str = "nested-SELECT SELECT-VALUE empty-concat acos() asin() atan() atan2() bitand() bitnot() \
    bitor() bitxor() chr() cos() cosh() exp() indexof() ln() log() lpad() ltrim() md2() md5() mod() nanvl() \
    numbytes() parse_time() rand() regexp_replace() regexp_substr() remainder() rpad() rtrim() sha1() sha224() \
    sha256() sha384() sha512() sign() sin() sinh() sql_version() tan() tanh() thingname() time_to_epoch() transform() \
    trunc() get_user_properties()";

/// What jobs and policies may need of a gateway.
pub const ABORT_FAILED: &str = "--abort-failed";
pub const POLICY_CONDITIONS: &str = "policy-conditions";

pub type Features = BTreeSet<String>;

pub fn unannounced() -> Features {
    UNANNOUNCED.split_whitespace().map(str::to_owned).collect()
}

/// Of this version.
pub fn understood() -> Features {
    ADDED.split_whitespace().chain([ABORT_FAILED, POLICY_CONDITIONS]).map(str::to_owned).chain(unannounced()).collect()
}

pub fn needed_by(spec: &RuleSpec) -> Features {
    let (mut features, mut sources) = (Features::new(), vec![spec.sql.as_str()]);
    for target in spec.actions.iter().chain(&spec.error_action) {
        let (flag, template) = match target {
            Target::Stream { key, .. } => ("--stream", key.as_str()),
            Target::Delivery { .. } => ("--delivery", ""),
            Target::Republish { topic } => ("--republish", topic.as_str()),
        };
        features.insert(flag.to_owned());
        sources.extend(template.split("${").skip(1).filter_map(|rest| rest.split('}').next()));
    }
    features.extend(sources.iter().copied().flat_map(syntax).map(str::to_owned));
    features.extend(sources.into_iter().flat_map(functions).map(|name| format!("{name}()")));
    features
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::Query;

    #[test]
    fn every_function_is_announced() {
        let refusal = Query::parse("SELECT nothing() AS a").err().unwrap();
        let listed = refusal.split_once("there are ").unwrap().1.replace(" and ", ", ");
        let functions = Features::from_iter(listed.split(", ").map(|name| format!("{name}()")));
        assert_eq!(functions, Features::from_iter(understood().into_iter().filter(|name| name.ends_with("()"))));
    }

    #[test]
    fn a_rule_needs_its_actions_and_the_functions_of_its_query_and_templates() {
        let spec = RuleSpec {
            sql: "SELECT Later (a) AS b, 'text(' AS c FROM 'x(' WHERE NOT (a IN (1)) AND (abs(a) > 0)".into(),
            actions: vec![Target::Stream { stream: "s".into(), key: "it's(${upper(a)}".into() }],
            error_action: Some(Target::Republish { topic: "e/${topic(1)}".into() }),
        };
        let needed = needed_by(&spec);
        assert_eq!(Vec::from_iter(&needed), ["--republish", "--stream", "abs()", "later()", "topic()", "upper()"]);
        assert_eq!(Vec::from_iter(needed.difference(&unannounced())), ["later()"]);
    }

    #[test]
    fn only_new_syntax_is_kept_from_older_gateways() {
        for (sql, topic, expected) in [
            ("SELECT value, a.value AS b, '(SELECT' AS c FROM 'x'", "${value}", ""),
            ("SELECT value [0] AS a FROM 'x'", "t", ""),
            ("SELECT VALUE (a + 1) FROM 'x'", "t", "SELECT-VALUE"),
            ("SELECT ( select value (a) from (b)) AS c", "t", "nested-SELECT"),
            ("SELECT concat( ) AS a", "t", "empty-concat"),
            ("SELECT concat(a) AS a", "${MD5(a)}", "md5()"),
            ("SELECT *", "${(SELECT VALUE a FROM b)}", "nested-SELECT"),
        ] {
            let actions = vec![Target::Republish { topic: topic.into() }];
            let needed = needed_by(&RuleSpec { sql: sql.into(), actions, error_action: None });
            assert_eq!(String::from_iter(needed.difference(&unannounced()).cloned()), expected, "{sql}");
            assert!(needed.is_subset(&understood()), "{sql}");
        }
    }
}
