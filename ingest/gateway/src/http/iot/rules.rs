//! Topic rules, as AWS's `TopicRulePayload`.
//!
//! Invariant: a response describes the rule that gateways run. The stored payload counts only while it fits that rule.

use std::collections::BTreeMap;

use braid_devices::registry::{RULES_MAX, RegistryError};
use braid_devices::rule::{Rule, RulePayload, RuleSpec, Target};
use braid_devices::sql::outline::{self, Topics};
use braid_devices::table::{Document, Write};
use braid_devices::topic::check_name;
use serde_json::{Value, json};

use super::call::{ACCOUNT, only};
use super::{Call, HttpError, Reply, exists_already, invalid};

pub const PAYLOAD: &str = "sql description actions errorAction ruleDisabled awsIotSqlVersion";
const SQL_VERSION: &str = "2016-03-23";
/// It shares an item of at most 64 KiB with the rule.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

pub async fn create(call: &Call<'_>) -> Reply {
    if find(call).await?.is_some() {
        return Err(exists_already("rule", &call.name));
    }
    if all(call).await?.len() >= RULES_MAX {
        return Err(invalid(format!("the cluster has {RULES_MAX} rules, which is the limit")));
    }
    put(call, parse(call).await?, false).await
}

pub async fn replace(call: &Call<'_>) -> Reply {
    get(call).await?;
    put(call, parse(call).await?, true).await
}

pub async fn enable(call: &Call<'_>) -> Reply {
    set_disabled(call, false).await
}

pub async fn disable(call: &Call<'_>) -> Reply {
    set_disabled(call, true).await
}

pub async fn describe(call: &Call<'_>) -> Reply {
    let mut payload = get(call).await?.payload;
    payload["ruleName"] = json!(call.name);
    Ok(json!({ "ruleArn": call.arn("rule", &call.name), "rule": payload }))
}

pub async fn delete(call: &Call<'_>) -> Reply {
    get(call).await?;
    call.registry.announce([RulePayload::KIND, RuleSpec::KIND].map(|kind| Write::delete(kind, &call.name))).await?;
    Ok(json!({}))
}

pub async fn list(call: &Call<'_>) -> Reply {
    let (mut rules, wanted) = (all(call).await?, call.optional::<bool>("ruleDisabled")?);
    rules.retain(|_, rule| wanted.is_none_or(|wanted| wanted == is_disabled(rule)));
    let (names, next) = call.page_of(rules.keys().cloned())?;
    let summary = |name: &String| {
        let (rule, arn) = (&rules[name], call.arn("rule", name));
        let filter = if let Topics::Filter(filter) = outline::topics(&rule.spec.sql) { Some(filter) } else { None };
        json!({ "ruleName": name, "ruleArn": arn, "topicPattern": filter, "ruleDisabled": is_disabled(rule) })
    };
    Ok(json!({ "rules": Vec::from_iter(names.iter().map(summary)), "nextToken": next }))
}

fn is_disabled(rule: &RulePayload) -> bool {
    rule.payload["ruleDisabled"] == true
}

async fn set_disabled(call: &Call<'_>, is_disabled: bool) -> Reply {
    let mut rule = get(call).await?;
    rule.payload["ruleDisabled"] = is_disabled.into();
    put(call, rule, true).await
}

async fn put(call: &Call<'_>, rule: RulePayload, replace: bool) -> Reply {
    let write = Write::put(&call.name, &rule);
    if is_disabled(&rule) {
        call.registry.announce([write, Write::delete(RuleSpec::KIND, &call.name)]).await?;
    } else {
        call.registry.put_rule(&call.name, &rule.spec, replace).await?;
        call.registry.table.write([write]).await?;
    }
    Ok(json!({}))
}

async fn get(call: &Call<'_>) -> Result<RulePayload, HttpError> {
    Ok(find(call).await?.ok_or_else(|| RegistryError::NotFound(RuleSpec::KIND, call.name.clone()))?)
}

async fn find(call: &Call<'_>) -> Result<Option<RulePayload>, HttpError> {
    check_name(&call.name).map_err(invalid)?;
    let given = call.registry.table.get::<RulePayload>(&call.name).await?.map(|stored| stored.document);
    Ok(match call.registry.table.get::<RuleSpec>(&call.name).await? {
        Some(running) => {
            let given = given.filter(|given| !is_disabled(given) && json!(given.spec) == json!(running.document));
            Some(given.unwrap_or_else(|| from_spec(running.document)))
        }
        None => given.filter(is_disabled),
    })
}

async fn all(call: &Call<'_>) -> Result<BTreeMap<String, RulePayload>, HttpError> {
    let (given, running) = (call.registry.list::<RulePayload>().await?, call.registry.list::<RuleSpec>().await?);
    let disabled = given.into_iter().filter(|rule| is_disabled(&rule.document)).map(|rule| (rule.name, rule.document));
    Ok(disabled.chain(running.into_iter().map(|rule| (rule.name, from_spec(rule.document)))).collect())
}

fn from_spec(spec: RuleSpec) -> RulePayload {
    let role = format!("arn:aws:iam::{ACCOUNT}:role/gateway");
    let action = |target: &Target| match target {
        Target::Stream { stream, key } => {
            json!({ "kinesis": { "streamName": stream, "partitionKey": key, "roleArn": role } })
        }
        Target::Delivery { delivery, .. } => json!({ "firehose": { "deliveryStreamName": delivery, "roleArn": role } }),
        Target::Republish { topic } => json!({ "republish": { "topic": topic, "qos": 1, "roleArn": role } }),
    };
    let payload = json!({
        "sql": spec.sql,
        "actions": Vec::from_iter(spec.actions.iter().map(action)),
        "errorAction": spec.error_action.as_ref().map(action),
        "ruleDisabled": false,
        "awsIotSqlVersion": SQL_VERSION,
    });
    RulePayload { payload, spec }
}

async fn parse(call: &Call<'_>) -> Result<RulePayload, HttpError> {
    let mut payload = call.parameters.clone();
    if payload.to_string().len() > PAYLOAD_BYTES_MAX {
        return Err(invalid(format!("a rule has at most {PAYLOAD_BYTES_MAX} bytes of JSON")));
    }
    if call.optional::<String>("awsIotSqlVersion")?.is_some_and(|version| version != SQL_VERSION) {
        return Err(invalid(format!("awsIotSqlVersion must be {SQL_VERSION}")));
    }
    payload["awsIotSqlVersion"] = SQL_VERSION.into();
    payload["ruleDisabled"] = call.flag("ruleDisabled")?.into();
    payload["description"] = call.optional::<String>("description")?.into();
    let mut spec = RuleSpec { sql: call.required("sql")?, actions: Vec::new(), error_action: None };
    Rule::compile(&call.name, &spec).map_err(|why| invalid(why).named("SqlParseException"))?;
    for action in call.required::<Vec<Value>>("actions")? {
        spec.actions.push(target(call, &action).await?);
    }
    if let Some(action) = call.optional::<Value>("errorAction")? {
        spec.error_action = Some(target(call, &action).await?);
    }
    Rule::compile(&call.name, &spec).map_err(invalid)?;
    Ok(RulePayload { payload, spec })
}

/// AWS's clients require `roleArn`, so it can't be refused. Rules run with the gateways' rights.
async fn target(call: &Call<'_>, action: &Value) -> Result<Target, HttpError> {
    let only_member = action.as_object().filter(|members| members.len() == 1).and_then(|members| members.iter().next());
    let (kind, options) = only_member.ok_or_else(|| invalid("an action must have exactly one member"))?;
    let text =
        |name: &str| options[name].as_str().map(str::to_owned).ok_or_else(|| invalid(format!("{kind} needs {name}")));
    match kind.as_str() {
        "kinesis" => {
            only(options, "roleArn streamName partitionKey")?;
            let key = if options["partitionKey"].is_null() { "${newuuid()}".into() } else { text("partitionKey")? };
            Ok(Target::Stream { stream: text("streamName")?, key })
        }
        "firehose" => {
            only(options, "roleArn deliveryStreamName")?;
            let delivery = text("deliveryStreamName")?;
            let found = call.registry.client.resources("delivery").describe(&delivery).await;
            Ok(Target::Delivery { delivery, stream: found.map_err(RegistryError::from)?.source })
        }
        "republish" if options["qos"].is_null() || options["qos"] == 1 => {
            only(options, "roleArn topic qos")?;
            Ok(Target::Republish { topic: text("topic")? })
        }
        "republish" => Err(invalid("a rule republishes with QoS 1: set qos to 1")),
        _ => Err(invalid(format!("the action {kind:.130} is not supported; only kinesis, firehose and republish"))),
    }
}
