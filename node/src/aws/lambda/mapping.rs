//! Translates between an event source mapping and a trigger's spec, in pure functions.

use std::ops::RangeInclusive;

use braid_pipeline::{Handler, Spec, Trigger, limits};
use serde_json::{Value, json};

use crate::access;
use crate::aws::names::{Caller, Home};
use crate::aws::wire;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::members::Member;
use crate::service::ResourceView;

const ITEM_FAILURES: &str = "ReportBatchItemFailures";
/// A trigger that starts now gets its start at most this long before its creation.
const CREATION_MS_MAX: u64 = 60_000;

pub fn spec(view: &ResourceView) -> Result<Trigger, Fault> {
    Trigger::from_bytes(&view.resource.definition.spec)
        .map_err(|error| Fault::new(FaultKind::InternalFailure, error.to_string()))
}

/// The name of a trigger that this API has created. Other triggers get one from their uid.
pub fn uuid(view: &ResourceView) -> String {
    let name = view.key.name.local();
    if name.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        name.to_owned()
    } else {
        wire::uuid(u128::from(view.resource.uid.0).to_be_bytes())
    }
}

pub fn arn(view: &ResourceView, caller: &Caller) -> String {
    access::arn("lambda", &caller.account, &caller.region, &format!("event-source-mapping:{}", uuid(view)))
}

/// From a name, an ARN or a partial ARN.
pub fn function_name(text: &str) -> Result<String, Fault> {
    let name = text.split_once(":function:").map_or(text, |(_, name)| name).trim_end_matches(":$LATEST");
    if name.contains(':') {
        Err(Fault::argument("FunctionName must have no version or alias but $LATEST."))
    } else {
        Ok(name.to_owned())
    }
}

pub fn create(request: &Member, home: &Home) -> Result<Trigger, Fault> {
    request.get("FunctionName").required()?;
    let stream = read_stream(
        &request.get("EventSourceArn"),
        home,
        "give the ARN of a stream, not of a queue, table or consumer",
    )?;
    let mut spec = Trigger { stream, ignore_item_failures: true, ..Trigger::default() };
    let (position, time) = (request.get("StartingPosition"), request.get("StartingPositionTimestamp"));
    spec.starts_at_timestamp = time.is_present();
    spec.start_ms = match (position.required_text(1..=64)?, time.time_ms()?) {
        ("TRIM_HORIZON", None) => Some(0),
        ("LATEST", None) => None,
        ("AT_TIMESTAMP", Some(ms)) => Some(ms),
        _ => {
            return Err(
                position.invalid("must be TRIM_HORIZON, LATEST, or AT_TIMESTAMP with a StartingPositionTimestamp")
            );
        }
    };
    update(request, home, spec)
}

/// Changes only what the request names.
pub fn update(request: &Member, home: &Home, mut spec: Trigger) -> Result<Trigger, Fault> {
    if let Some(name) = request.get("FunctionName").text(1..=256)? {
        spec.handler = Some(Handler::Function(function_name(name)?));
        spec.signed = false;
    }
    let count = |name, most: u32| Ok::<_, Fault>(request.get(name).integer(1..=most.into())?.map(|count| count as u32));
    spec.batch_size = count("BatchSize", limits::EVENT_RECORDS_MAX)?.or(spec.batch_size);
    spec.parallelism = count("ParallelizationFactor", limits::PARALLELISM_MAX)?.or(spec.parallelism);
    let window = request.get("MaximumBatchingWindowInSeconds").integer(0..=limits::WINDOW_MS_MAX / 1000)?;
    spec.window_ms = window.map_or(spec.window_ms, |seconds| seconds * 1000);
    spec.bisect = request.get("BisectBatchOnFunctionError").flag()?.unwrap_or(spec.bisect);
    let given = |name| Some(request.get(name)).filter(Member::is_present);
    if let Some(retries) = given("MaximumRetryAttempts") {
        spec.retries = read_limit(&retries, 0..=limits::RETRIES_MAX.into())?.map(|count| count as u32);
    }
    if let Some(age) = given("MaximumRecordAgeInSeconds") {
        spec.max_age_ms = read_limit(&age, 60..=limits::AGE_MS_MAX / 1000)?.map(|seconds| seconds * 1000);
    }
    if let Some(criteria) = given("FilterCriteria") {
        let pattern =
            |filter: Member| filter.get("Pattern").required_text(1..=limits::FILTER_BYTES_MAX).map(str::to_owned);
        spec.filters = criteria
            .get("Filters")
            .list(0..=limits::FILTERS_MAX)?
            .into_iter()
            .map(pattern)
            .collect::<Result<_, _>>()?;
    }
    if let Some(types) = given("FunctionResponseTypes") {
        spec.ignore_item_failures =
            types.list(0..=1)?.pop().map(|kind| kind.only(ITEM_FAILURES)).transpose()?.is_none();
    }
    if let Some(destinations) = given("DestinationConfig") {
        let destination = destinations.get("OnFailure").get("Destination");
        let advice = "failures go to an error stream, which `braid trigger errors UUID` shows. Leave it out, or give the ARN of a stream";
        spec.dead_letter_stream =
            destination.only("").map(|()| String::new()).or_else(|_| read_stream(&destination, home, advice))?;
    }
    let tumbling = request.get("TumblingWindowInSeconds");
    tumbling
        .only(0)
        .or_else(|_| tumbling.refuse("aggregate with `braid query create --tumble`, and map its output stream"))?;
    request.get("KMSKeyArn").only("")?;
    request.get("MetricsConfig").get("Metrics").only(json!([]))?;
    Ok(spec)
}

/// -1 means no limit.
fn read_limit(member: &Member, range: RangeInclusive<u64>) -> Result<Option<u64>, Fault> {
    member.only(-1).map(|()| None).or_else(|_| member.integer(range))
}

fn read_stream(arn: &Member, home: &Home, advice: &str) -> Result<String, Fault> {
    let named =
        home.arn(arn.required_text(1..=2048)?).map_err(|_| arn.invalid(format!("is not supported: {advice}")))?;
    Ok(named.name.to_string())
}

/// An EventSourceMappingConfiguration.
pub fn describe(view: &ResourceView, caller: &Caller) -> Result<Value, Fault> {
    let (spec, resource) = (spec(view)?, &view.resource);
    let arn_in = |service, path: String| access::arn(service, &caller.account, &caller.region, &path);
    let (position, start_ms) = match spec.start_ms() {
        0 if !spec.starts_at_timestamp => ("TRIM_HORIZON", None),
        ms if !spec.starts_at_timestamp && ms.abs_diff(resource.created_ms) < CREATION_MS_MAX => ("LATEST", None),
        ms => ("AT_TIMESTAMP", Some(ms)),
    };
    let problem = view.denied.as_ref().or(view.workers.iter().find_map(|worker| worker.waiting.as_ref()));
    let result = match problem {
        Some(why) => format!("PROBLEM: {why}"),
        None if view.workers.is_empty() && !resource.paused => "PROBLEM: no worker runs it".into(),
        None => "OK".into(),
    };
    let filters = Vec::from_iter(spec.filters.iter().map(|pattern| json!({"Pattern": pattern})));
    let dead_letters =
        (!resource.errors.is_managed).then(|| arn_in("kinesis", format!("stream/{}", resource.errors.name.local())));
    Ok(json!({
        "UUID": uuid(view),
        "EventSourceMappingArn": arn(view, caller),
        "EventSourceArn": view.source_arn,
        "FunctionArn": resource.definition.function.as_ref().map(|name| arn_in("lambda", format!("function:{name}"))),
        "StartingPosition": position,
        "StartingPositionTimestamp": start_ms.map(|ms| ms as f64 / 1000.0),
        "BatchSize": spec.batch_size,
        "MaximumBatchingWindowInSeconds": spec.window_ms.div_ceil(1000),
        "ParallelizationFactor": spec.parallelism,
        "FilterCriteria": (!filters.is_empty()).then(|| json!({"Filters": filters})),
        "BisectBatchOnFunctionError": spec.bisect,
        "MaximumRetryAttempts": spec.retries.map_or(-1, i64::from),
        "MaximumRecordAgeInSeconds": spec.max_age_ms.map_or(-1, |ms| ms.div_ceil(1000).cast_signed()),
        "TumblingWindowInSeconds": 0,
        "FunctionResponseTypes": Vec::from_iter((!spec.ignore_item_failures).then_some(ITEM_FAILURES)),
        "DestinationConfig": dead_letters.map(|arn| json!({"OnFailure": {"Destination": arn}})),
        "State": if resource.paused { "Disabled" } else { "Enabled" },
        "StateTransitionReason": "User action",
        "LastProcessingResult": result,
        "LastModified": resource.updated_ms as f64 / 1000.0,
    }))
}
