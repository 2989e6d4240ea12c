use std::path::Path;

use super::library::{Library, VERSION};
use super::*;

/// One program a line.
const PROGRAMS: &str = include_str!("programs.txt");
const RECORD: &str = r#"{"u": 50, "n": -7, "price": 19.99, "ms": 1772025600000, "t": 1772025600, "x": "eu", "off": false,
    "arr": ["a", "b", "c", "d"], "user": {"name": "Ann", "id": 7}, "text": "Grüße \"an\" alle 😀!", "digits": "42",
    "items": [{"sku": "a", "q": 1}, {"sku": "b", "q": 3}, {"sku": "c", "q": 2}], "line": "GET /users/42  200",
    "iso": "2026-02-25T13:20:00Z", "nested": "{\"a\": [1, 2.5]}"}"#;

/// The outputs, one a line.
async fn run(program: &str, record: impl AsRef<[u8]>) -> Result<String, String> {
    let mut result = None;
    let jq = Jq::new(program, false, 1);
    jq.run(&[record.as_ref()], |record| (record, MetadataRef::default()), |_, outputs| result = Some(outputs))
        .await
        .expect(program);
    result.unwrap().map(|outputs| String::from_utf8(outputs.join(&b'\n')).unwrap())
}

#[tokio::test]
async fn results_are_those_of_the_jq_program() {
    let record = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&record, RECORD).unwrap();
    let (jq, mut differences) = (crate::testing::tool("jq").join("jq"), Vec::new());
    for program in PROGRAMS.lines() {
        // The space keeps a program that begins with a minus from being an option.
        let output = Command::new(&jq).args(["-c", &format!(" {program}")]).arg(record.path()).output().await;
        let output = output.unwrap();
        assert!(matches!(output.status.code(), Some(0 | 5)), "{program}: {output:?}");
        let expected = output.status.success().then(|| str::from_utf8(&output.stdout).unwrap().trim_end());
        let result = run(program, RECORD).await;
        if result.as_deref().ok() != expected {
            differences.push(format!("{program}: {result:?}, but jq gives {expected:?}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[tokio::test]
async fn numbers_that_a_program_passes_on_keep_their_digits() {
    let record = r#"{"a":9007199254740993,"b":9007199254740992,"c":0.1234567890123456789010,"s":"[9007199254740995]"}"#;
    for (program, expected) in [
        (".", record),
        (
            r#".a | tostring, "id-\(.)", ([.] | @csv)"#,
            "\"9007199254740993\"\n\"id-9007199254740993\"\n\"9007199254740993\"",
        ),
        (".s | fromjson", "[9007199254740995]"),
        (".a | tostring | tonumber", "9007199254740993"),
        ("[.a == .b, .a == 9007199254740993]", "[false,true]"),
    ] {
        assert_eq!(run(program, record).await.as_deref(), Ok(expected), "{program}");
    }
}

#[tokio::test]
async fn a_value_that_jq_would_replace_fails_its_record_unless_the_program_leaves_it_out() {
    for value in [&b"NaN"[..], b"-Infinity", b"\"\xff\"", br#""\udc00""#, b"1e9999999999", b"1e-9999999999"] {
        let record = [br#"{"id":1,"odd":"#, value, b"}"].concat();
        assert!(run(".", &record).await.unwrap_err().starts_with("jq would change"), "{}", value.escape_ascii());
        assert_eq!(run(".id", &record).await.as_deref(), Ok("1"));
    }
    assert_eq!(run(".", "[\"\u{fffd}\",null]").await.as_deref(), Ok("[\"\u{fffd}\",null]"));
    assert!(run("reduce range(10100) as $i (.; [.])", "1").await.is_err());
    assert!(run(".", "1 2").await.unwrap_err().starts_with("the record is not JSON"));
}

#[tokio::test]
async fn what_jq_1_6_lacks_and_earlier_releases_had_works() {
    let program = r#"[if .a then 1 end, pick(.a), (.a | abs, pow10, isnumber, isstring), (" x " | trim), add(.a, 1)]"#;
    assert_eq!(run(program, r#"{"a":-1,"b":2}"#).await.as_deref(), Ok(r#"[1,{"a":-1},1,0.1,true,false,"x",0]"#));
}

#[tokio::test]
async fn what_jq_refuses_and_earlier_releases_took_works() {
    for (program, record, expected) in [
        ("fromdate", r#""2026-02-25T13:20:00.123456789Z""#, "1772025600.123456"),
        ("fromdate", r#""2026-02-25T13:20:00.5-05:30""#, "1772045400.5"),
        ("fromdateiso8601", r#""2026-02-25T13:20:00+01""#, "1772022000"),
        ("map(fromdate?)", r#"["2026-02-25T13:20:00", "2026-02-25T13:20:001Z", "2026-13-25T13:20:00.1Z", 5]"#, "[]"),
        (r#"@htmld "\(.)" + @html "\("<")""#, r#""&amp;lt;&gt;&#39;""#, r#""&lt;>&#39;&lt;""#),
        ("map(ilogb)", "[1000, 0.3, 0]", "[9,-2,-2147483648]"),
        ("path_value(.[0]), if . == null then halt(1) else empty end", "[7]", "[[0],7]"),
    ] {
        assert_eq!(run(program, record).await.as_deref(), Ok(expected), "{program}");
    }
    let error = Jq::new("fromdate | nope", false, 1).start().await.err().unwrap();
    assert_eq!(error.to_string(), "nope/0 is not defined at line 1, column 12");
}

#[tokio::test]
async fn a_program_reaches_no_file_no_other_record_and_not_the_framing() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("module.jq"), "def secret: 1;").unwrap();
    let include = format!(r#"include "module" {{search: {:?}}}; secret"#, directory.path());
    assert!(matches!(Jq::new(&include, false, 1).start().await, Err(StartError::Program(_))));

    let program = r#"if . == 0 then [env, $ENV, input_filename, get_search_list, inputs] elif . == 1 then input
        elif . == 2 then "module" | modulemeta elif . == 3 then 1, ("\u0001\u0000\u0000\u0000\u0000" | halt_error(0))
        else "\u0001\u0000\u0000\u0000\u0000" | debug | stderr end"#;
    let mut results = Vec::new();
    let jq = Jq::new(program, true, 1);
    jq.run(
        &["0", "1", "2", "3", "4"],
        |record| (record.as_bytes(), MetadataRef::default()),
        |_, outputs| results.push(outputs),
    )
    .await
    .unwrap();
    let (output, error) = (|text: &'static str| Ok(vec![Bytes::from(text)]), |text: &str| Err(text.to_owned()));
    let expected = [
        output("[{},{},null,[]]"),
        error("No more inputs"),
        error("modules can't be imported"),
        error("the program halted"),
        output("\u{1}\0\0\0\0"),
    ];
    assert_eq!(results, expected);
}

#[test]
fn the_worker_looks_for_the_version_that_the_script_installs() {
    assert!(include_str!("../../../../../scripts/libjq").contains(&format!("\nversion={VERSION}\n")));
}

#[test]
fn a_missing_library_says_how_to_get_it() {
    let message = Library::load(Path::new("/absent/libjq.so.1")).err().unwrap();
    assert!(message.contains("/absent/libjq.so.1") && message.contains("scripts/libjq"), "{message}");
}
