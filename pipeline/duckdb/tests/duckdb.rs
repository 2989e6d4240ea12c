//! Tests against the real DuckDB, which `scripts/duckdb` installs.

// These tests use real files.
#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::time::Duration;

use braid_duckdb::{Access, Error, Limits, Position, Program, Session, VERSION, identifier, literal, subquery};
use serde_json::{Value, json};

const LIMITS: Limits = Limits { memory_bytes: 64 << 20, spill_bytes: Some(0), time: None, threads: 1 };

async fn start(limits: Limits, access: Access) -> Session {
    Session::start(&Program::find().unwrap(), limits, access).await.unwrap()
}

async fn sandboxed(query: &str) -> Result<Vec<Value>, Error> {
    start(LIMITS, Access::Sandbox).await.rows(&format!("FROM {}", subquery(query))).await
}

#[test]
fn the_script_installs_the_version_that_errors_name() {
    assert!(include_str!("../../../scripts/duckdb").contains(&format!("\nversion={VERSION}\n")));
    for path in ["/no/such/duckdb", "/bin/true"] {
        let error = Program::at(Path::new(path)).unwrap_err().to_string();
        assert!(error.contains(path) && error.contains(&format!("duckdb-cli=={VERSION}")), "{error}");
    }
}

#[tokio::test]
async fn quoted_text_stays_text() {
    let mut session = start(LIMITS, Access::Sandbox).await;
    for text in [
        "a'b\"c\\",
        "';\n.print x\n",
        "\";\n.print x\n",
        "x\n\u{3}\n.print x\n",
        "é\u{a0}\u{2003}--",
        "/* $$",
        "end-of-script\n",
    ] {
        let query = format!("SELECT {} AS {}", literal(text), identifier(text));
        let rows = session.rows(&format!("FROM {}", subquery(&query))).await.unwrap();
        assert_eq!(rows, [json!({ text: text })]);
    }
    assert_eq!(session.rows(&format!("SELECT {} AS a", literal("\0\r\n"))).await.unwrap(), [json!({"a": "\0\r\n"})]);
}

#[tokio::test]
async fn a_script_that_the_shell_would_act_on_is_refused() {
    let mut session = start(LIMITS, Access::User).await;
    for script in [".print x", "SELECT 1;\n .print x", "SELECT 1 AS \"\n\u{3}\""] {
        let error = session.run(script).await.unwrap_err().to_string();
        assert!(error.contains("a command of the shell"), "{script:?}: {error}");
    }
}

#[tokio::test]
async fn a_session_keeps_its_tables_until_an_error() {
    let mut session = start(LIMITS, Access::Sandbox).await;
    let file = session.directory().join("in.json");
    std::fs::write(&file, "{\"a\":1}\n").unwrap();
    session.run(&format!("CREATE TABLE t AS FROM read_json({})", literal(file.to_str().unwrap()))).await.unwrap();
    assert_eq!(session.rows(&format!("FROM {}", subquery("FROM t; -- all"))).await.unwrap(), [json!({"a": 1})]);

    let query = "SELECT 'é',\n  b FROM t";
    let Err(Error::Sql(error)) = session.run(&format!("FROM {}", subquery(query))).await else { panic!() };
    assert_eq!(error.locate(query).position, Some(Position { line: 2, column: 3 }));
    assert!(matches!(session.run("SELECT 1").await, Err(Error::Stopped(_))));
    drop(session);
    assert!(!file.exists());
}

#[tokio::test]
async fn the_sandbox_refuses_files_settings_and_commands() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("private.csv");
    std::fs::write(&file, "a\n1\n").unwrap();
    let file = literal(file.to_str().unwrap());
    let mut output = Vec::new();
    start(LIMITS, Access::User).await.finish(&format!("FROM {file}"), &mut output).await.unwrap();
    assert_eq!(output, b"{\"a\":1}\n");

    for (query, kind) in [
        (format!("FROM read_csv({file})"), "permission"),
        (format!("COPY (SELECT 2) TO {file}"), "parser"),
        ("SELECT getenv('HOME')".to_owned(), "permission"),
        ("SELECT 1;\n.print x".to_owned(), "parser"),
        ("SET memory_limit = '1TB'".to_owned(), "parser"),
    ] {
        let result = sandboxed(&query).await;
        assert!(matches!(&result, Err(Error::Sql(error)) if error.kind == kind), "{query}: {result:?}");
    }
    // These functions change settings from within a SELECT.
    let log = literal(directory.path().join("log.json").to_str().unwrap());
    for call in [
        format!("enable_profiling(format = 'json', save_location = {log})"),
        format!("enable_logging(storage_path = {log})"),
    ] {
        let script = format!("FROM {}; SELECT 1", subquery(&format!("FROM {call}")));
        let result = start(LIMITS, Access::Sandbox).await.run(&script).await;
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 1, "{call}: {result:?}");
    }
    let locked = start(LIMITS, Access::Sandbox).await.run("SET enable_external_access = true").await;
    assert!(locked.unwrap_err().to_string().contains("locked"));
}

#[tokio::test]
async fn limits_end_a_query() {
    for query in ["SELECT len(list(range)) FROM range(100000000)", "SELECT len(repeat('x', 2000000000))"] {
        let result = sandboxed(query).await;
        assert!(matches!(result, Err(Error::Memory(_))), "{query}: {result:?}");
    }
    let mut session = start(Limits { time: Some(Duration::from_millis(200)), ..LIMITS }, Access::Sandbox).await;
    let result = session.run("SELECT sum(hash(range)) FROM range(1000000000000000)").await;
    assert!(matches!(result, Err(Error::Time(_))), "{result:?}");
}

#[tokio::test]
async fn parsing_gives_the_tables_or_the_position() {
    let mut session = start(LIMITS, Access::Sandbox).await;
    for (query, tables) in [
        ("FROM a JOIN \"b-c\" USING (k), 'f.csv', d.e WHERE k IN (FROM g)", &["a", "b-c", "d.e", "f.csv", "g"][..]),
        ("WITH a AS (FROM a), b AS (FROM A) FROM b, range(3)", &["a"]),
        ("WITH RECURSIVE r AS (FROM s UNION ALL FROM r) FROM r", &["s"]),
        ("FROM (WITH a AS (SELECT 1) FROM a), a", &["a"]),
        ("DESCRIBE a", &["a"]),
    ] {
        assert_eq!(Vec::from_iter(session.parse(query).await.unwrap().tables), tables, "{query}");
    }
    for (query, message) in [
        ("SELECT 1,\n'é' FROM a WHERE WHERE", "syntax error at or near \"WHERE\" (line 2, column 18)"),
        ("-- nothing", "the query is empty"),
        ("SELECT 1; SELECT 2", "expected one statement, found 2"),
        ("DROP TABLE a", "only a SELECT statement is allowed"),
    ] {
        let error = session.parse(query).await.unwrap_err().to_string();
        assert!(error.starts_with(message), "{query}: {error}");
    }
}
