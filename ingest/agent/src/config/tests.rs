use serde_json::json;

use super::*;
use crate::convert::Context;
use crate::origin::Origin;

fn parse(text: &str) -> Result<Config, Vec<String>> {
    Config::parse(text, Path::new("/etc/braid/agent.json"))
}

/// The stored record for `text`, and why it was not converted.
fn convert(options: Value, text: impl AsRef<[u8]>) -> (String, Option<&'static str>) {
    let flows = json!({"flows": [{"filePattern": "a", "kinesisStream": "s", "dataProcessingOptions": options}]});
    let mut data = Vec::new();
    let origin = Origin::new(Some("h"), Path::new("/a\"b"), Path::new("/t"));
    let outcome =
        parse(&flows.to_string()).unwrap().flows[0].converter.convert(text.as_ref(), &Context::new(&origin), &mut data);
    (String::from_utf8_lossy(&data).into(), outcome.unconverted)
}

#[test]
fn the_kinesis_agents_spellings_are_read() {
    let config = parse(
        r#"{ // a comment
        "cloudwatch.emitMetrics": "true", "kinesis.endpoint": "http://a:1, b:2", "firehose.endpoint": "",
        "flows": [ /* two */
          {"filePattern": "logs/*.log", "kinesisStream": "s", "maxBufferAgeMillis": "2000", "initialPosition": "START_OF_FILE"},
          {"filePattern": "/tmp/app.log*", "deliveryStream": "d"}]}"#,
    )
    .unwrap();
    assert_eq!(config.describe_flows(), ["/etc/braid/logs/*.log -> stream s", "/tmp/app.log* -> delivery stream d"]);
    assert_eq!(config.kinesis_endpoints, ["http://a:1", "b:2"]);
    assert_eq!(config.checkpoint, Path::new("/var/lib/braid-agent/braid/agent.checkpoint"));
    assert_eq!(config.metrics_listen, Some(METRICS_LISTEN.into()));
    assert_eq!((config.flows[0].waits.buffer_age.as_millis(), config.flows[0].from_start), (2_000, true));
}

#[test]
fn the_packaged_configuration_is_valid() {
    assert_eq!(parse(include_str!("../../../../packaging/agent.json")).unwrap().flows.len(), 1);
}

#[test]
fn all_mistakes_are_named_at_once() {
    let text = json!({
        "assumeRoleARN": "x", "kinesis.endpoint": "kinesis.us-east-1.amazonaws.com", "awsAccessKeyId": "ID",
        "flows": [
            {"filepattern": "a", "kinesisStream": "s", "deliveryStream": "d", "maxBufferSizeRecords": 501},
            {"filePattern": "a[", "kinesisStream": "a b", "multiLineStartPattern": "(?!x)", "rotatedDirectories": ["~/old"], "dataProcessingOptions": [
                {"optionName": "ADDEC2METADATA"},
                {"optionName": "CSVTOJSON", "customFieldNames": ["a", "a"], "delimiter": "\\s+"},
                {"optionName": "LOGTOJSON", "logFormat": "SYSLOG", "customFieldNames": ["a"], "jsonFormat": "PRETTYPRINT"},
            ]},
        ],
    });
    let mistakes = parse(&text.to_string()).err().unwrap();
    let expected = [
        "kinesis.endpoint: \"kinesis.us-east-1.amazonaws.com\" is an address of AWS",
        "awsAccessKeyId: give both",
        "flows[0].filePattern: is missing",
        "flows[0].kinesisStream: a flow needs either",
        "flows[0].maxBufferSizeRecords: must be a whole number from 1 to 500",
        "flows[0].filepattern: unknown option; did you mean filePattern?",
        "flows[1].filePattern: \"/etc/braid/a[\"",
        "flows[1].kinesisStream: \"a b\" is not",
        "flows[1].rotatedDirectories: \"~/old\" must be a path",
        "flows[1].multiLineStartPattern: look-around is not supported",
        "flows[1].dataProcessingOptions[0].optionName: \"ADDEC2METADATA\" is not one of",
        "flows[1].dataProcessingOptions[1].delimiter:",
        "flows[1].dataProcessingOptions[1].customFieldNames: must have at least one name, and none twice",
        "flows[1].dataProcessingOptions[2].jsonFormat:",
        "flows[1].dataProcessingOptions[2].customFieldNames: has 1 names for the pattern's 5 groups",
        "assumeRoleARN: not supported",
    ];
    assert_eq!(mistakes.len(), expected.len(), "{mistakes:#?}");
    mistakes.iter().zip(expected).for_each(|(mistake, start)| assert!(mistake.starts_with(start), "{mistake}"));

    let flow = r#"{"filePattern": "a", "kinesisStream": "s"}"#;
    for (text, expected) in [
        (r#"{"flows": [], "flows": []}"#, "\"flows\" is given twice"),
        ("{}", "flows: must have 1 to"),
        (&format!(r#"{{"flows": [{flow}, {flow}]}}"#), "flows: two flows send"),
    ] {
        assert!(parse(text).err().unwrap()[0].starts_with(expected), "{text}");
    }
}

#[test]
fn log_formats_have_the_kinesis_agents_fields() {
    for (format, line, expected) in [
        (
            "COMMONAPACHELOG",
            r#"::1 - ann [31/Jan/2026:10:00:00 +0100] "GET / HTTP/1.1" 304 -"#,
            r#"{"host":"::1","ident":null,"authuser":"ann","datetime":"31/Jan/2026:10:00:00 +0100","request":"GET / HTTP/1.1","response":"304","bytes":null}"#,
        ),
        (
            "COMBINEDAPACHELOG",
            r#"10.0.0.1 - - [t] "GET /\"" 200 5 "-" "curl/8 (é)" 0.1"#,
            r#"{"host":"10.0.0.1","ident":null,"authuser":null,"datetime":"t","request":"GET /\\\"","response":"200","bytes":"5","referer":null,"agent":"curl/8 (é)"}"#,
        ),
        (
            "APACHEERRORLOG",
            "[Sat Jan 31 10:00:00.5 2026] [core:error] [pid 7:tid 8] [client 10.0.0.1:99] no file",
            r#"{"timestamp":"Sat Jan 31 10:00:00.5 2026","module":"core","severity":"error","processid":"7","threadid":"8","client":"10.0.0.1:99","message":"no file"}"#,
        ),
        (
            "SYSLOG",
            "Jan  3 10:00:00 web-1 kernel: up: 1",
            r#"{"timestamp":"Jan  3 10:00:00","hostname":"web-1","program":"kernel","processid":null,"message":"up: 1"}"#,
        ),
        (
            "RFC3339SYSLOG",
            "2026-01-31T10:00:00.1+01:00 web-1 sshd[42]: -",
            r#"{"timestamp":"2026-01-31T10:00:00.1+01:00","hostname":"web-1","program":"sshd","processid":"42","message":"-"}"#,
        ),
    ] {
        let options = json!([{"optionName": "LOGTOJSON", "logFormat": format}]);
        assert_eq!(convert(options.clone(), line), (format!("{expected}\n"), None));
        assert_eq!(convert(options, "other"), ("other\n".into(), Some("it does not match logFormat or matchPattern")));
    }
}

#[test]
fn csv_is_converted_or_kept_as_it_is() {
    let csv =
        |delimiter| json!([{"optionName": "CSVTOJSON", "customFieldNames": ["b", "a", "c"], "delimiter": delimiter}]);
    assert_eq!(
        convert(csv(","), r#""x,""y""",5" disk"#).0,
        "{\"b\":\"x,\\\"y\\\"\",\"a\":\"5\\\" disk\",\"c\":null}\n"
    );
    assert_eq!(convert(csv("\\t"), "1\t\t3\t").0, "{\"b\":\"1\",\"a\":\"\",\"c\":\"3\"}\n");
    assert_eq!(convert(csv("\\|"), " "), (String::new(), None));
    assert_eq!(convert(csv(","), ",,"), (String::new(), None));
    for line in ["b,a,c", "B, a, c", "1,2,3,4", "1;2;3", "end\",3", "1,\"2", "\"1\"x,2", "1,2\r3,4"] {
        let (data, why) = convert(csv(","), line);
        assert_eq!((data, why.is_some()), (format!("{line}\n"), true));
    }
    assert_eq!(convert(csv(","), b"1,\xe9").1, Some("it is not UTF-8"));
}

#[test]
fn patterns_are_javas_unless_the_flow_or_their_syntax_says_otherwise() {
    let fields = |syntax: Option<&str>, pattern: &str, text: &str| {
        let options = json!([{"optionName": "LOGTOJSON", "matchPattern": pattern, "customFieldNames": ["a"]}]);
        let flow =
            json!({"filePattern": "a", "kinesisStream": "s", "regexSyntax": syntax, "dataProcessingOptions": options});
        let mut data = Vec::new();
        match parse(&json!({"flows": [flow]}).to_string()) {
            Ok(config) => {
                config.flows[0].converter.convert(text.as_bytes(), &Context::new(&Origin::default()), &mut data);
                data.extend(config.flows[0].warnings.concat().bytes());
            }
            Err(mistakes) => return mistakes[0].clone(),
        }
        String::from_utf8(data).unwrap()
    };
    assert_eq!(fields(None, r"^\<(\d+)\>.*", "<13>hello"), "{\"a\":\"13\"}\n");
    assert_eq!(fields(None, r"(\w+).*", "café"), "{\"a\":\"caf\"}\n");
    assert_eq!(fields(None, r"(?P<a>\w+).*", "café"), "{\"a\":\"café\"}\n");
    assert_eq!(fields(Some("RUST"), r"\<([[:alpha:]]\w+)\>.*", "café"), "{\"a\":\"café\"}\n");
    let posix = fields(None, "([[:alpha:]])", "x");
    assert!(posix.starts_with("{\"a\":\"x\"}\n") && posix.ends_with("\"regexSyntax\" to \"RUST\""), "{posix}");
    assert!(fields(Some("JAVA"), "([[:alpha:]])", "x").contains("matchPattern: Java reads [:name:]"));
}

#[test]
fn a_java_start_pattern_sees_the_line_ending_and_bytes_that_are_not_utf_8() {
    let flow = json!({"filePattern": "a", "kinesisStream": "s", "multiLineStartPattern": r"\<e.\>$|-\s"});
    let (config, mut records) = (parse(&json!({"flows": [flow]}).to_string()).unwrap(), Vec::new());
    let text = b"<e1>\ne2\n<e\xe9>\r\n<e4> x\n-\n";
    config.flows[0].splitter.split(text, &mut Default::default(), crate::split::Flush::Lines, None, &mut |record| {
        records.push(record.to_vec());
        std::ops::ControlFlow::Continue(())
    });
    assert_eq!(records, [&b"<e1>\ne2"[..], b"<e\xe9>\n<e4> x", b"-"]);
}

#[test]
fn options_apply_in_order() {
    let options = json!([
        {"optionName": "SINGLELINE"},
        {"optionName": "LOGTOJSON", "matchPattern": "(\\w+):(.*)", "customFieldNames": ["level", "text"]},
        {"optionName": "ADDMETADATA", "metadata": {"host": "a"}},
    ]);
    let expected = r#"{"metadata":{"host":"a"},"data":"{\"level\":\"E\",\"text\":\"oneat two\"}"}"#;
    assert_eq!(convert(options, "E:one\n  at two").0.trim_end(), expected);
}

#[test]
fn a_record_that_grows_too_long_stays_valid_json() {
    let (data, _) = convert(json!([{"optionName": "ADDMETADATA", "timestamp": "true"}]), "é\"".repeat(340_000));
    let record: Value = serde_json::from_str(&data).unwrap();
    assert!((1_000_000..=RECORD_BYTES_MAX).contains(&data.len()), "{}", data.len());
    humantime::parse_rfc3339(record["ts"].as_str().unwrap()).unwrap();
}

#[test]
fn the_origin_joins_the_metadata_also_of_an_unconverted_record() {
    let options = json!([
        {"optionName": "CSVTOJSON", "customFieldNames": ["a", "b"]},
        {"optionName": "ADDMETADATA", "metadata": {"x": 1}, "originFields": ["path", "pod"], "embedJson": true},
    ]);
    for (text, data, is_converted) in [
        ("1,2", r#"{"a":"1","b":"2"}"#, true),
        ("{bad", r#""{bad""#, false),
        ("{\n}", "{ }", false),
        ("7", r#""7""#, false),
    ] {
        let (record, why) = convert(options.clone(), text);
        assert_eq!(record.trim_end(), format!(r#"{{"metadata":{{"x":1,"path":"/a\"b","pod":null}},"data":{data}}}"#));
        assert_eq!(why.is_none(), is_converted);
    }
}

#[test]
fn origin_and_format_options_that_would_have_no_effect_are_refused() {
    let assert_refused = |host: Option<&str>, mut flow: Value, expected: &str| {
        (flow["filePattern"], flow["kinesisStream"]) = ("a".into(), "s".into());
        let mistakes = parse(&json!({"hostName": host, "flows": [flow]}).to_string()).err().expect(expected);
        assert!(mistakes.len() == 1 && mistakes[0].contains(expected), "{mistakes:?}");
    };
    for (host, expected) in
        [("h", "no flow has"), ("", "1 to 253"), ("$NO_SUCH_NAME", "can't read"), ("a-$B", "whole value")]
    {
        assert_refused(Some(host), json!({}), expected);
    }
    let steps = |steps: Value| json!({"dataProcessingOptions": steps});
    let metadata = |fields: &[&str], constant: Value| {
        steps(json!([{"optionName": "ADDMETADATA", "originFields": fields, "metadata": constant}]))
    };
    let csv = json!({"optionName": "CSVTOJSON", "useHeader": true});
    for (flow, expected) in [
        (json!({"partitionKeyFields": ["path"]}), "needs \"partitionKeyOption\""),
        (json!({"partitionKeyOption": "ORIGIN", "partitionKeyFields": ["time"]}), "is not one of host, path"),
        (json!({"partitionKeyOption": "ORIGIN", "partitionKeyFields": []}), "at least one"),
        (json!({"partialLineWaitMillis": 1}), "needs \"containerLogs\""),
        (json!({"containerLogs": true, "skipHeaderLines": 1}), "skipHeaderLines: can't"),
        (json!({"containerLogs": true, "dataProcessingOptions": [csv]}), "useHeader: can't"),
        (steps(json!([{"optionName": "ADDMETADATA"}, csv])), "only SINGLELINE"),
        (steps(json!([{"optionName": "CSVTOJSON"}])), "customFieldNames: is missing"),
        (steps(json!([{"optionName": "CSVTOJSON", "useHeader": true, "customFieldNames": ["a"]}])), "useHeader: can't"),
        (metadata(&["stream"], Value::Null), "needs \"containerLogs\""),
        (metadata(&["pod", "pod"], Value::Null), "twice"),
        (metadata(&["pod"], json!({"pod": 1})), "also in metadata"),
        (metadata(&["pod"], json!("text")), "must be an object"),
    ] {
        assert_refused(None, flow, expected);
    }
}
