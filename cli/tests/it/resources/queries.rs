//! Continuous queries from the command line. `cli/tests/it/pipeline/queries.rs` tests them under faults.

use super::manual::{Page, run_page};
use super::shell::{Shell, records};

#[test]
fn the_page_on_queries_works_and_mistakes_lose_nothing() {
    let dev = run_page(&Page::read("use/queries.md", &[]), &[]);
    mistakes_are_refused_at_creation(&dev.shell);
    sql_that_fails_on_a_record_waits_for_an_update(&dev.shell);
    numbers_held_as_text_are_warned_of(&dev.shell);
    it_is_listed_paused_and_deleted_like_the_other_kinds(&dev.shell);
}

#[test]
fn the_pages_on_schemas_and_dashboards_work() {
    let dev = run_page(&Page::read("use/schemas.md", &[]), &[]);
    dev.shell.until("braid get long-calls", &[r#""phone":"007""#]);
    dev.shell.expect(
        "braid query create mixed --stream sensors --into mixed 'SELECT temp, new FROM sensors' --no-wait",
        0,
        "Its schema: temp double\n",
    );
    dev.shell.run("braid query delete mixed --yes");
    dev.shell.until("braid stream delete sensors --yes && echo gone", &["gone"]);
    let set = "printf 'k,p\n1,9\n2,10\n3,n/a' | braid reference set";
    dev.shell.expect(&format!("{set} texts -"), 0, "\"p\" is text");
    dev.shell.expect(&format!("{set} numbers - --null n/a"), 0, "p bigint");
    Page::read("use/dashboards.md", &[]).run(&dev.shell);
    dev.shell.expect(
        "braid dashboard export house | sed s/FROM/FORM/ | braid dashboard import typo -",
        2,
        "chart \"Temperature\"",
    );
    dev.shell.expect("braid dashboard export house", 0, r#""title": "Now""#);
    dev.shell.expect("braid dashboard export house | sed s/Now/Then/ | braid dashboard import house -", 4, "--replace");
}

#[test]
fn the_recipes_work() {
    let dev = run_page(&Page::read("use/query-recipes.md", &[]), &[]);
    dev.shell.expect("braid query update silent 'SELECT device, _time AS _emit_at FROM sensors'", 2, "lose or repeat");
    for (name, rows) in [("top", 2), ("monthly", 1), ("odd", 1), ("once", 5), ("visits", 2), ("counts", 1)] {
        dev.shell.until(
            &format!("braid query describe {name} -o json"),
            &[r#""complete":true"#, &format!(r#""results":{rows},"#)],
        );
    }
    let create = "braid query create --stream sensors --no-wait";
    let asof = "'SELECT a.temp FROM sensors a ASOF JOIN sensors b ON a._time > b._time'";
    dev.shell.expect(
        &format!("{create} asof --into asof --lookback 1m {asof}"),
        0,
        "warning: the SQL joins records at",
    );
    dev.shell.until("braid query describe asof", &["the SQL joins records at"]);
    dev.shell.expect(&format!("{create} days --into days --tumble 1w 'FROM sensors'"), 0, "--tumble week begin on");
    dev.shell.run(&format!("{create} months --into months --tumble month 'FROM sensors'"));
    dev.shell.until("braid query describe months", &["--retention 32d"]);
}

fn mistakes_are_refused_at_creation(shell: &Shell) {
    shell.write("bad.sql", "\u{feff}SELECT device\r\n  FORM sensors\r\n");
    for (arguments, exit_code, text) in [
        ("--file bad.sql", 2, "(line 2, column 8)"),
        ("'SELECT avg(temp) FROM sensors'", 2, "avg needs a window: add --tumble or --window (line 1, column 8)"),
        ("\"FROM sensors, read_text('bad.sql')\"", 2, "read_text() is not allowed"),
        ("", 2, "the SQL is missing"),
        ("--late 1s 'FROM sensors'", 2, "only with --tumble"),
        ("--tumble 1m --idle 1s 'FROM sensors'", 2, "only with --time-field"),
        ("--time-zone UTC 'FROM sensors'", 2, "only with --tumble"),
        ("--tumble 1d --time-zone Mars 'FROM sensors'", 2, "not an IANA time zone"),
        ("--tumble 1m --session-key device 'FROM sensors'", 2, "only with --session"),
        ("--tumble 1m --backfill --late 1s 'FROM sensors'", 2, "don't apply to --backfill"),
        ("--from 1h --until 2h 'FROM sensors'", 2, "--until: must be after the start"),
        ("'SELECT STREAM nope(a) OVER (RANGE INTERVAL 5 SECOND PRECEDING) FROM sensors'", 2, "nope does not exist"),
        ("--tumble year 'FROM sensors'", 2, "write week or month"),
        (
            "--lookback 1d 'SELECT avg(temp) OVER (ORDER BY _time RANGE INTERVAL 1 WEEK PRECEDING) FROM sensors'",
            2,
            "a frame spans 7days, but --lookback is 1day",
        ),
        ("--window 1m --hop 7s 'FROM sensors'", 2, "--hop: must divide"),
    ] {
        shell.expect(&format!("braid query create bad --stream sensors --into never {arguments}"), exit_code, text);
    }
    shell.expect("braid query create bad --stream absent --into never 'FROM absent'", 3, "absent");
    shell.expect(
        "BRAID_DUCKDB=/absent braid query create bad --stream sensors --into never 'FROM sensors'",
        2,
        "pipx install",
    );
    shell.expect("braid stream describe never", 3, "");
    shell.expect(
        "braid query create days --stream sensors --into days --tumble 2d 'FROM sensors'",
        0,
        "braid stream update sensors --retention 3d",
    );
    shell.run("braid query delete days");
}

fn sql_that_fails_on_a_record_waits_for_an_update(shell: &Shell) {
    shell.create_stream("ids", &records(120..130));
    shell.run("braid query create small --stream ids --into small 'SELECT id::TINYINT AS id FROM ids' --no-wait");
    shell.until(
        "braid query describe small",
        &[
            "waiting: the SQL fails on a batch: conversion error at line 1",
            "braid get ids -n 1 --from",
            "Nothing is lost",
        ],
    );
    shell.expect("braid doctor", 4, "Query small has been waiting");
    shell.run("braid query update small 'SELECT TRY(id::TINYINT) AS id FROM ids'");
    shell.until("braid query describe small", &["10 delivered, 0 failed", "10 rows", "id bigint"]);
    shell.until("braid query describe small -o json", &[r#""unread_records":0"#]);
}

fn numbers_held_as_text_are_warned_of(shell: &Shell) {
    let since = "SELECT count(*) AS n FROM averages WHERE window_start = '2026-02-25T13:20:00Z'";
    shell.expect(&format!("braid sql --strict -o json \"{since}\""), 0, r#"{"n":1}"#);

    shell.run("braid stream create weather && printf 'wind\\n9.2\\n37.9\\n' | braid put weather --format csv");
    let create = "braid query create gusts --stream weather --into gusts \"FROM weather WHERE wind > '30'\"";
    shell.expect(create, 0, r#"TRY_CAST("wind" AS DOUBLE)"#);
    shell.until("braid query describe gusts", &["warning", r#"TRY_CAST("wind" AS DOUBLE)"#]);
    shell.run("braid query update gusts 'FROM weather WHERE wind::DOUBLE > 30'");
    shell.until("braid query describe gusts -o json", &[r#""warnings":[]"#]);
    shell.run("braid query delete gusts");
}

fn it_is_listed_paused_and_deleted_like_the_other_kinds(shell: &Shell) {
    shell.expect("braid query list --stream sensors", 0, "averages");
    shell.expect("braid query replay per-minute", 4, "can't replay");
    shell.until("braid doctor", &["Query per-minute has left out late or unreadable records"]);
    shell.expect("braid stream delete small --yes", 4, "query small uses stream small");
    shell.expect("braid query pause small", 0, "is paused");
    shell.put("ids", &records(0..5));
    shell.until("braid query describe small", &["5 records, ", "10 rows"]);
    shell.expect("braid query resume small", 0, "running");
    shell.until("braid query describe small", &["15 rows"]);
    shell.run("braid query delete small");
    shell.expect("braid get small | wc -l", 0, "15");
    shell.expect("braid stream describe ids.small.errors", 3, "");
}
