//! ProcessingConfiguration: splitting, a function, partition keys and the newline after a record.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_pipeline::{Delivery, Destination, Format, Transform, limits};
use braid_stream::limits::MIB;
use serde_json::{Value, json};

use super::annotations::DESTINATION;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, consume};

pub const MEMBER: &str = "ProcessingConfiguration";

const VALUE_CHARS: RangeInclusive<usize> = 1..=5120;
/// Of processors, and of one's parameters. None may occur twice.
const COUNT: RangeInclusive<usize> = 0..=16;
const ENGINE: &str = "JQ-1.6";

type Reader = fn(&mut Steps, &mut Parameters) -> Result<(), Fault>;

const PROCESSORS: &[(&str, Reader)] = &[
    ("RecordDeAggregation", Steps::read_split),
    ("Lambda", Steps::read_function),
    ("MetadataExtraction", Steps::read_query),
    ("AppendDelimiterToRecord", Steps::read_newline),
];

/// Applies a destination's processors. Returns whether a newline follows each record.
pub fn apply(spec: &mut Delivery, config: &Member) -> Result<bool, Fault> {
    let (given, mut merged) = (config.get(MEMBER), describe(spec));
    if given.get("Processors").is_present() {
        Steps::read(&given)?;
        merged = given.json().clone();
    } else if let Some(enabled) = given.get("Enabled").flag()? {
        merged["Enabled"] = enabled.into();
    } else {
        return Ok(Steps::from_spec(spec).newline);
    }
    let steps = consume(&merged, Steps::read)?;
    DESTINATION.set(spec, MEMBER, &merged);
    // Firehose has no member for the timeout.
    let timeout_ms = spec.transform.as_ref().map_or(limits::TRANSFORM_TIMEOUT_MS_MAX, Transform::timeout_ms);
    spec.transform = steps.transform.map(|transform| Transform { timeout_ms: Some(timeout_ms), ..transform });
    (spec.split, spec.partition_query) = (steps.split, steps.query);
    Ok(steps.newline)
}

/// Like [`apply`], for a destination that takes records one by one.
pub fn apply_without_newline(spec: &mut Delivery, config: &Member) -> Result<(), Fault> {
    if apply(spec, config)? {
        return Err(config.get(MEMBER).invalid("has AppendDelimiterToRecord, which is supported only for S3"));
    }
    Ok(())
}

/// As the last request spelled it, unless the spec has changed since.
pub fn describe(spec: &Delivery) -> Value {
    let (actual, given) = (Steps::from_spec(spec), DESTINATION.get(spec, MEMBER));
    let agrees = given.is_object() && consume(&given, Steps::read).is_ok_and(|steps| steps == actual);
    if agrees { given } else { actual.describe() }
}

/// What the processors do. Their order in a request does not matter.
#[derive(Default, PartialEq)]
struct Steps {
    split: Option<Vec<u8>>,
    transform: Option<Transform>,
    query: String,
    newline: bool,
}

impl Steps {
    fn from_spec(spec: &Delivery) -> Steps {
        let newline = match &spec.destination {
            // It takes effect again when the conversion is turned off.
            Some(Destination::Files(files)) if files.format() == Format::Parquet => {
                consume(&DESTINATION.get(spec, MEMBER), Steps::read).is_ok_and(|steps| steps.newline)
            }
            Some(Destination::Files(files)) => files.format() != Format::Raw,
            _ => false,
        };
        let transform = spec.transform.clone().map(|transform| Transform { timeout_ms: None, ..transform });
        Steps { split: spec.split.clone(), transform, query: spec.partition_query.clone(), newline }
    }

    fn read(processing: &Member) -> Result<Steps, Fault> {
        let (mut steps, mut seen) = (Steps::default(), BTreeSet::new());
        for processor in processing.get("Processors").list(COUNT)? {
            let mut parameters = Parameters::new(&processor)?;
            let (kind, name) = (processor.get("Type"), parameters.processor);
            if let Some(read) = kind.choice(PROCESSORS)? {
                read(&mut steps, &mut parameters)?;
            }
            if !seen.insert(name) {
                return Err(kind.invalid(format!("repeats {name}")));
            }
            if let Some(unread) = parameters.values.values().next() {
                return Err(unread.invalid("is not supported"));
            }
        }
        Ok(if processing.get("Enabled").flag()? == Some(false) { Steps::default() } else { steps })
    }

    fn read_split(&mut self, parameters: &mut Parameters) -> Result<(), Fault> {
        let mut delimiter = Vec::new();
        if parameters.required("SubRecordType")?.choice(&[("JSON", false), ("DELIMITED", true)])? == Some(true) {
            let given = parameters.required("Delimiter")?;
            let decoded = STANDARD.decode(given.required_text(VALUE_CHARS)?);
            delimiter = decoded.map_err(|_| given.invalid("must be base64, such as Cg== for a newline"))?;
        }
        self.split = Some(delimiter);
        Ok(())
    }

    fn read_function(&mut self, parameters: &mut Parameters) -> Result<(), Fault> {
        let arn = parameters.required("LambdaArn")?;
        let function = match arn.required_text(VALUE_CHARS)?.split(':').collect::<Vec<_>>()[..] {
            [name]
            | ["arn", _, "lambda", _, _, "function", name]
            | ["arn", _, "lambda", _, _, "function", name, "$LATEST"] => name.to_owned(),
            _ => return Err(arn.invalid("must be a function's ARN, with no version or alias but $LATEST")),
        };
        let retries = parameters.number("NumberOfRetries", 0..=limits::TRANSFORM_RETRIES_MAX)?;
        let mib = parameters
            .number("BufferSizeInMBs", to_mib(limits::BATCH_BYTES_MIN)..=to_mib(limits::TRANSFORM_BYTES_MAX))?;
        // Only a hint, also in Firehose: the function runs when the destination's batch is due.
        parameters.number("BufferIntervalInSeconds", 0..=limits::INTERVAL_MS_MAX / 1000)?;
        parameters.values.remove("RoleArn").map(|role| role.text(1..=512)).transpose()?;
        self.transform = Some(Transform {
            function,
            retries: retries.or(Some(limits::TRANSFORM_RETRIES_DEFAULT)),
            batch_bytes: Some(mib.map_or(limits::TRANSFORM_BYTES_DEFAULT, |mib| (mib * MIB as f64) as u64)),
            ..Transform::default()
        });
        Ok(())
    }

    fn read_query(&mut self, parameters: &mut Parameters) -> Result<(), Fault> {
        self.query = parameters.required("MetadataExtractionQuery")?.required_text(VALUE_CHARS)?.to_owned();
        parameters.values.remove("JsonParsingEngine").map_or(Ok(()), |engine| engine.only(ENGINE))
    }

    fn read_newline(&mut self, parameters: &mut Parameters) -> Result<(), Fault> {
        self.newline = true;
        let spellings = [("\\n", ()), ("Cg==", ())];
        parameters.values.remove("Delimiter").map_or(Ok(()), |delimiter| delimiter.choice(&spellings).map(drop))
    }

    fn describe(&self) -> Value {
        let mut processors = Vec::new();
        let mut add = |kind: &str, parameters: &[(&str, &str)]| {
            let pairs = parameters.iter().map(|(name, value)| json!({"ParameterName": name, "ParameterValue": value}));
            processors.push(json!({"Type": kind, "Parameters": pairs.collect::<Value>()}));
        };
        match self.split.as_deref() {
            None => {}
            Some([]) => add("RecordDeAggregation", &[("SubRecordType", "JSON")]),
            Some(bytes) => {
                add("RecordDeAggregation", &[("SubRecordType", "DELIMITED"), ("Delimiter", &STANDARD.encode(bytes))]);
            }
        }
        if let Some(transform) = &self.transform {
            let (retries, mib) = (transform.retries().to_string(), to_mib(transform.batch_bytes()).to_string());
            add(
                "Lambda",
                &[("LambdaArn", &transform.function), ("NumberOfRetries", &retries), ("BufferSizeInMBs", &mib)],
            );
        }
        if !self.query.is_empty() {
            add("MetadataExtraction", &[("MetadataExtractionQuery", &self.query), ("JsonParsingEngine", ENGINE)]);
        }
        if self.newline {
            add("AppendDelimiterToRecord", &[]);
        }
        json!({"Enabled": !processors.is_empty(), "Processors": processors})
    }
}

fn to_mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}

/// The parameters of a processor that have not been read yet.
struct Parameters<'a> {
    processor: &'a str,
    values: BTreeMap<&'a str, Member<'a>>,
}

impl<'a> Parameters<'a> {
    fn new(member: &Member<'a>) -> Result<Parameters<'a>, Fault> {
        let (processor, mut values) = (member.get("Type").required_text(1..=64)?, BTreeMap::new());
        for parameter in member.get("Parameters").list(COUNT)? {
            let name = parameter.get("ParameterName").required_text(1..=64)?;
            let value = parameter.get("ParameterValue").required()?;
            if let Some(first) = values.insert(name, value.renamed(format!("Parameter {name} of {processor}"))) {
                return Err(first.invalid("is given twice"));
            }
        }
        Ok(Parameters { processor, values })
    }

    fn required(&mut self, name: &str) -> Result<Member<'a>, Fault> {
        let found = self.values.remove(name);
        found.ok_or_else(|| Fault::argument(format!("Parameter {name} of {} is required.", self.processor)))
    }

    fn number<T>(&mut self, name: &str, range: RangeInclusive<T>) -> Result<Option<T>, Fault>
    where
        T: FromStr + PartialOrd + Display,
    {
        let Some(value) = self.values.remove(name) else { return Ok(None) };
        let number = value.required_text(VALUE_CHARS)?.parse().ok().filter(|number| range.contains(number));
        number.map(Some).ok_or_else(|| value.invalid(format!("must be from {} to {}", range.start(), range.end())))
    }
}
