//! `braid rule`: which messages of devices go to which streams.

use std::io::Read;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use braid_admin::text::tally_text;
use braid_client::{Client, Position, Reason};
use braid_devices::health::{Health, Problem, RuleStatus};
use braid_devices::registry::{BUS, GatewayReport, Registry, RegistryError};
use braid_devices::rule::{ActionFailure, Effect, PAYLOAD_BYTES_MAX, Rule, RuleSpec, Target};
use braid_devices::set_aside::{Backlog, ERRORS, Tally};
use braid_devices::sql::{Input, warnings};
use braid_devices::table::{Revision, TableError};
use braid_devices::topic::{check_name, check_topic, matches};
use braid_env::time::wall_ms;
use bytes::Bytes;
use clap::Subcommand;
use serde_json::{Value, json};

use super::thing::{open_registry, print_deleted};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_data, print_json, print_line, print_table, print_warning, table, terminal};

/// For gateways to check a new rule, and for a warning that another command can do without.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const PAGE_BYTES: u64 = 1 << 20;

const UNCHECKED: &str =
    "the rule is stored, but not every gateway has said whether it may write the rule's streams: see `braid rule list`";

/// Send the messages of devices to streams, by rules in AWS IoT's SQL
#[derive(Subcommand)]
pub enum Command {
    /// Create a rule
    ///
    /// When it returns, every gateway applies the rule before it acknowledges a message.
    ///
    /// Examples:
    ///   braid rule create all "SELECT * FROM 'farm/#'" --stream farm
    ///   braid rule create hot --stream hot --republish 'alarm/${topic(2)}' \
    ///     "SELECT *, topic(2) AS id FROM 'farm/+/temp' WHERE temp > 30"
    #[command(verbatim_doc_comment, override_usage = "braid rule create [OPTIONS] <NAME> <SQL>")]
    Create(CreateArgs),
    /// List the rules, with what is wrong with them
    List,
    /// Show a rule
    Describe {
        /// The rule's name
        name: String,
    },
    /// Show what a rule makes of a message, without storing anything
    ///
    /// Exit code: 0 if the rule takes the message, 4 if it does not.
    ///
    /// Examples:
    ///   braid rule test hot farm/pump/temp '{"temp": 31}'
    ///   braid rule test "SELECT a + 1 AS b FROM '#'" any/topic '{"a": 1}'
    #[command(verbatim_doc_comment)]
    Test(TestArgs),
    /// Print the messages that gateways have set aside, as lines of JSON
    ///
    /// They were acknowledged, but a rule could not take them, or they could not be retained.
    Errors {
        /// Only those of this rule
        name: Option<String>,
    },
    /// Delete a rule
    Delete {
        /// The rule's name
        name: String,
    },
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true).multiple(true))]
pub struct CreateArgs {
    /// The rule's name
    name: String,
    /// SELECT … FROM 'TOPIC FILTER' WHERE …
    sql: String,
    /// Append the result to this stream; repeat it for several
    #[arg(long, group = "action")]
    stream: Vec<String>,
    /// The partition key, with ${EXPRESSION} in it [default: ${topic()}]
    #[arg(long, value_name = "TEMPLATE", requires = "stream")]
    key: Option<String>,
    /// Append the result to this delivery's source stream, with a random key
    #[arg(long, group = "action")]
    delivery: Vec<String>,
    /// Publish the result to this topic, with ${EXPRESSION} in it
    #[arg(long, value_name = "TEMPLATE", group = "action")]
    republish: Vec<String>,
    /// If an action can never succeed, store the message here, in place of braid-mqtt-errors
    #[arg(long, value_name = "STREAM")]
    error_stream: Option<String>,
    /// The same, but publish it to this topic
    #[arg(long, value_name = "TEMPLATE", conflicts_with = "error_stream")]
    error_topic: Option<String>,
    /// Replace the rule if it exists
    #[arg(long)]
    replace: bool,
}

#[derive(clap::Args)]
pub struct TestArgs {
    /// A rule's name, or SQL, which needs no cluster
    rule: String,
    /// The message's topic
    topic: String,
    /// The message's payload
    #[arg(required_unless_present = "file")]
    payload: Option<String>,
    /// Read the payload from this file, byte for byte
    #[arg(long, conflicts_with = "payload")]
    file: Option<PathBuf>,
    /// What clientid() returns
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// What thingname() returns [default: null]
    #[arg(long, value_name = "NAME")]
    thing: Option<String>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Test(args) => test(args, endpoints, format).await,
        Command::Create(args) => {
            let registry = open_registry(endpoints).await?;
            let mut spec = args.spec();
            for delivery in args.delivery {
                let stream = registry.client.resources("delivery").describe(&delivery).await?.source;
                spec.actions.push(Target::Delivery { delivery, stream });
            }
            registry.put_rule(&args.name, &spec, args.replace).await?;
            warn(&spec, format);
            match refusals(&registry, &spec).await {
                Ok(Some(problems)) => problems.iter().for_each(|problem| print_warning(&problem.to_string(), format)),
                Ok(None) | Err(_) => print_warning(UNCHECKED, format),
            }
            describe(&args.name, &spec, format)
        }
        Command::Describe { name } => {
            describe(&name, &open_registry(endpoints).await?.get(&name).await?.document, format)
        }
        Command::Delete { name } => {
            open_registry(endpoints).await?.delete_rule(&name).await?;
            print_deleted("rule", &name, format)
        }
        Command::List => list(&open_registry(endpoints).await?.health().await?, format),
        Command::Errors { name } => errors(&open_registry(endpoints).await?, name.as_deref()).await,
    }
}

impl CreateArgs {
    /// Without the deliveries, which have to be looked up.
    fn spec(&self) -> RuleSpec {
        let to_stream = |stream: &String, key: &str| Target::Stream { stream: stream.clone(), key: key.to_owned() };
        let to_topic = |topic: &String| Target::Republish { topic: topic.clone() };
        let streams = self.stream.iter().map(|stream| to_stream(stream, self.key.as_deref().unwrap_or("${topic()}")));
        let error_stream = self.error_stream.as_ref().map(|stream| to_stream(stream, &self.name));
        RuleSpec {
            sql: self.sql.clone(),
            actions: streams.chain(self.republish.iter().map(to_topic)).collect(),
            error_action: error_stream.or(self.error_topic.as_ref().map(to_topic)),
        }
    }
}

fn warn(spec: &RuleSpec, format: Format) {
    warnings(&spec.sql).iter().for_each(|message| print_warning(message, format));
}

/// The streams of a rule that has just been stored, which gateways may not write. `None`: their checks took too long.
async fn refusals(registry: &Registry, spec: &RuleSpec) -> Result<Option<Vec<Problem>>, TableError> {
    let started = Instant::now();
    loop {
        let revision = registry.table.revision(Revision::RIGHTS).await?;
        let gateways = registry.list::<GatewayReport>().await?;
        let checks = Vec::from_iter(gateways.into_iter().filter_map(|gateway| gateway.document.checked));
        if checks.iter().all(|checked| checked.revision == revision) {
            let refusal = |stream: &str| {
                let why = checks.iter().find_map(|checked| checked.refused_streams.get(stream))?;
                Some(Problem::RefusedStream { stream: stream.into(), why: why.clone() })
            };
            return Ok(Some(spec.streams().into_iter().filter_map(refusal).collect()));
        }
        if started.elapsed() > CHECK_TIMEOUT {
            return Ok(None);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Names the rules that write to a stream which is about to be deleted. A user who may not read the rules gets no warning.
pub async fn warn_of_writers(client: &Client, stream: &str, format: Format) {
    let rules = async {
        // Without the bus there are no rules.
        client.describe_stream(BUS).await.ok()?;
        Registry::new(client.clone()).ok()?.list::<RuleSpec>().await.ok()
    };
    let rules = tokio::time::timeout(CHECK_TIMEOUT, rules).await.ok().flatten().unwrap_or_default();
    for rule in rules.iter().filter(|rule| rule.document.streams().contains(stream)) {
        let name = &rule.name;
        print_warning(&format!("the rule {name} writes to {stream}; without it, its messages fail"), format);
    }
}

fn status_json(rule: &RuleStatus, tally: Option<&Tally>) -> Value {
    let unreadable = || RuleSpec { sql: rule.sql.clone(), actions: Vec::new(), error_action: None };
    let mut json = rule_json(&rule.name, &rule.spec.clone().unwrap_or_else(unreadable));
    json["problems"] = rule.problems.iter().map(Problem::to_string).collect();
    json["set_aside"] = tally.map_or(Value::Null, |Tally { count, first_s, last_s, last_reason }| {
        json!({ "count": count, "first_ms": first_s * 1000, "last_ms": last_s * 1000, "last_reason": last_reason })
    });
    json
}

fn list(health: &Health, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        let rules = health.rules.iter().map(|rule| status_json(rule, health.tallies.get(&rule.name)));
        return Ok(print_json(&json!({ "rules": Vec::from_iter(rules) }))?);
    }
    let mut rows = table(&["rule", "actions", "sql", "problems"]);
    for rule in &health.rules {
        let actions = Vec::from_iter(rule.spec.iter().flat_map(|spec| &spec.actions).map(Target::to_string));
        let problems =
            rule.problems.iter().map(Problem::to_string).chain(health.tallies.get(&rule.name).map(tally_text));
        let problems = Vec::from_iter(problems.map(|problem| terminal::escaped(&problem)));
        rows.add_row([rule.name.clone(), actions.join("\n"), rule.sql.clone(), problems.join("\n")]);
    }
    Ok(print_table(&rows)?)
}

/// The backlog is read first: a document that moves to the stream meanwhile is printed twice, and not missed.
async fn errors(registry: &Registry, name: Option<&str>) -> Result<(), Failure> {
    name.map(check_name).transpose().map_err(Failure::usage)?;
    let mut is_found = false;
    let mut print = |data: &[u8]| match serde_json::from_slice::<Value>(data) {
        Ok(document) if name.is_none_or(|name| document["ruleName"] == name) => {
            is_found = true;
            print_data(data)
        }
        _ => Ok(()),
    };
    for waiting in Backlog(&registry.table).list().await? {
        print(waiting.text().as_bytes())?;
    }
    let shards = match registry.client.list_shards(ERRORS).await {
        Err(error) if error.reason() == Some(Reason::StreamNotFound) => Vec::new(),
        listed => listed?,
    };
    for shard in shards {
        let mut from = Some(Position::TrimHorizon);
        while let Some(position) = from {
            let page = registry.client.fetch(ERRORS, &shard, position, PAGE_BYTES, "rule-errors").await?;
            page.records.iter().try_for_each(|record| print(&record.data))?;
            from = page.continuation.filter(|_| page.has_more).map(Position::AfterSequence);
        }
    }
    // A deleted rule may have left messages, so the name is looked up only now.
    if let Some(name) = name.filter(|_| !is_found)
        && let Err(missing @ RegistryError::NotFound(..)) = registry.get::<RuleSpec>(name).await
    {
        return Err(missing.into());
    }
    Ok(())
}

fn rule_json(name: &str, spec: &RuleSpec) -> Value {
    json!({ "name": name, "sql": spec.sql, "actions": spec.actions, "error_action": spec.error_action })
}

fn describe(name: &str, spec: &RuleSpec, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(print_json(&rule_json(name, spec))?);
    }
    print_line(&format!("Rule       {name}\nSQL        {}", spec.sql))?;
    for action in &spec.actions {
        print_line(&format!("To         {action}"))?;
    }
    let on_error = spec.error_action.as_ref().map_or(format!("set aside, in stream {ERRORS}"), Target::to_string);
    Ok(print_line(&format!("On error   {on_error}"))?)
}

async fn test(args: TestArgs, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    check_topic(&args.topic).map_err(Failure::usage)?;
    let payload = read_payload(&args)?;
    let spec = if args.rule.contains(char::is_whitespace) {
        RuleSpec { sql: args.rule.clone(), actions: Vec::new(), error_action: None }
    } else {
        open_registry(endpoints).await?.get(&args.rule).await?.document
    };
    let rule = Rule::compile(&args.rule, &spec).map_err(Failure::usage)?;
    warn(&spec, format);
    if let Some(filter) = rule.query.filter.as_ref().filter(|filter| !matches(filter, &args.topic)) {
        return Err(Failure::new(Exit::Refused, format!("the topic does not match FROM '{filter}'")));
    }
    let mut input = Input::new(&args.topic, &payload, args.client_id.as_deref(), "test", wall_ms());
    input.thing = args.thing.as_deref();
    let result = rule.query.evaluate(&input).map_err(Failure::failed)?;
    let result = result.ok_or_else(|| Failure::new(Exit::Refused, "WHERE is not true for this message"))?;
    let (effects, failures) = rule.evaluate(&input);
    if let Some(ActionFailure { action, message }) = failures.first() {
        return Err(Failure::failed(format!("{}: {message}", spec.actions[*action])));
    }
    let writes = effects.into_iter().map(|(_, effect)| match effect {
        Effect::Append { stream, key, .. } => Target::Stream { stream, key },
        Effect::Republish { topic, .. } => Target::Republish { topic },
    });
    if format == Format::Json {
        let result = serde_json::from_slice(&result).unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&result)));
        return Ok(print_json(&json!({ "result": result, "writes": Vec::from_iter(writes) }))?);
    }
    print_data(&result)?;
    writes.for_each(|write| note(format, &format!("to {write}")));
    Ok(())
}

fn read_payload(args: &TestArgs) -> Result<Bytes, Failure> {
    let mut payload = args.payload.clone().unwrap_or_default().into_bytes();
    if let Some(path) = &args.file {
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(PAYLOAD_BYTES_MAX as u64 + 1).read_to_end(&mut payload));
        read.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    }
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Failure::usage(format!("a payload has at most {PAYLOAD_BYTES_MAX} bytes")));
    }
    Ok(payload.into())
}
