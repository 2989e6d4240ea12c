//! What the crate makes of the syntax trees of the real DuckDB.

use crate::{Access, Limits, Program, Session, ordered_values};

async fn session() -> Session {
    let limits = Limits { memory_bytes: 256 << 20, spill_bytes: None, time: None, threads: 1 };
    Session::start(&Program::find().unwrap(), limits, Access::Sandbox).await.unwrap()
}

#[tokio::test]
async fn select_stream_is_a_keyword_and_stream_stays_a_column() {
    let mut session = session().await;
    for query in [
        "SELECT STREAM a, b FROM s",
        "select /* é */ stream * from s",
        "select stream count(*) from s",
        "SELECT STREAM DISTINCT a FROM s",
        "SELECT STREAM \"a\" FROM (SELECT STREAM (a + 1) AS a FROM s)",
    ] {
        let blanked = query.replace("STREAM", "      ").replace("stream", "      ");
        assert_eq!(session.parse(query).await.unwrap().text, blanked);
    }
    for query in [
        "SELECT STREAM, a FROM s",
        "SELECT STREAM FROM s",
        "SELECT STREAM AS a FROM s",
        "SELECT STREAM * 2 FROM s",
        "SELECT STREAM.a FROM s",
        "SELECT STREAM IS NULL FROM s",
        "SELECT \"STREAM\" a FROM s",
        "SELECT stream a FROM s",
        "SELECT 'SELECT STREAM a', E'\\' SELECT STREAM a', $x$ SELECT STREAM a$x$ -- SELECT STREAM a",
    ] {
        assert_eq!(session.parse(query).await.unwrap().text, query);
    }
}

#[tokio::test]
async fn a_syntax_error_names_a_keyword_that_needs_quotes() {
    let mut session = session().await;
    for (query, hint) in [
        ("SELECT at, a FROM s ORDER BY at", Some("write \"at\"")),
        ("SELECT STREAM max(end) FROM s", Some("write \"end\"")),
        ("SELECT a FORM s", None),
        ("SELECT a FROM", None),
    ] {
        let error = session.parse(query).await.unwrap_err().to_string();
        assert!(hint.map_or(!error.contains("keyword"), |hint| error.contains(hint)), "{query}: {error}");
    }
}

#[tokio::test]
async fn ordered_values_are_followed_to_their_columns() {
    let mut session = session().await;
    let doubling = String::from_iter((1..60).map(|level| format!(", c{level} AS (SELECT *, * FROM c{})", level - 1)));
    for (query, expected) in [
        ("SELECT max(A), b.min(), count(c) FROM s", "a b"),
        ("FROM s WHERE a > '1' AND b NOT BETWEEN '1' AND '2' AND c = '1'", "a b"),
        ("FROM s WHERE a = '2026-02-25T13:20:00Z' OR b IN ('2026-02-25 13:20') OR c > 1", "a b"),
        ("SELECT b AS a FROM s ORDER BY a", "b"),
        ("SELECT c, b FROM s ORDER BY 2, a", "a b"),
        ("SELECT * EXCLUDE (b) FROM s ORDER BY ALL", "a c"),
        ("SELECT * REPLACE (a::INT AS a) RENAME (b AS x) FROM s ORDER BY a, x", "b"),
        ("SELECT a::INT AS a FROM s ORDER BY a, b::VARCHAR, len(c)", ""),
        ("SELECT a::INT AS a FROM s WHERE a > '1'", "a"),
        ("SELECT max(a) FROM (SELECT a::INT AS a FROM s)", ""),
        ("WITH t(x) AS (SELECT coalesce(nullif(trim(a), ''), b) FROM s) SELECT max(t.x) FROM t", "a b"),
        ("WITH s AS (SELECT 1 AS a) SELECT max(a) FROM s", ""),
        ("WITH RECURSIVE t(x) AS (SELECT a FROM s UNION SELECT x FROM t WHERE x < '9') FROM t", "a"),
        ("SELECT a FROM s UNION SELECT b FROM s ORDER BY 1", "a b"),
        ("SELECT arg_max(a, b), list(a ORDER BY c) FROM s", "b c"),
        ("SELECT rank() OVER (PARTITION BY a ORDER BY b) FROM s", "b"),
        ("SELECT max(CASE WHEN a = '' THEN b END) FILTER (c < 'x') FROM s", "b c"),
        ("SELECT max(s.a.x), min(b[1].y), max(c->>'$.p.q') FROM s", "a.x b.y c.p.q"),
        ("SELECT max(x) FROM s, unnest(a) u(x)", "a"),
        ("FROM s x WHERE a >= ALL (SELECT b FROM s WHERE c < x.c)", "a b c"),
        ("SELECT max(o.a) FROM s JOIN other o ON s.b < o.b", "b"),
        ("FROM s ASOF JOIN other USING (a, b)", "b"),
        ("PIVOT s ON a IN ('x') USING max(b)", "b"),
        ("SUMMARIZE s", "a b c"),
        (&format!("WITH c0 AS (FROM s ORDER BY a){doubling} FROM c59"), "a"),
    ] {
        let tree = session.parse(query).await.unwrap().tree;
        let ordered = ordered_values(&tree, &[("S", ["a", "B", "c"].map(String::from).into())]);
        assert_eq!(Vec::from_iter(ordered.iter().map(|origin| origin.path.join("."))).join(" "), expected, "{query}");
    }
}
