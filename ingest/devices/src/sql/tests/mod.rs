mod functions;
mod nested;
mod time;

use serde_json::json;

use super::*;

fn run(sql: &str, payload: impl Into<Bytes>) -> Result<Option<Bytes>, String> {
    Query::parse(sql)?.evaluate(&Input::new("farm/pump/temp", &payload.into(), Some("pump.1"), "ab12", 1_700))
}

fn select(sql: &str, payload: Value) -> Option<Value> {
    run(sql, payload.to_string()).unwrap().map(|result| serde_json::from_slice(&result).unwrap())
}

/// `None` for Undefined.
fn value(expression: &str, payload: &Value) -> Option<Value> {
    select(&format!("SELECT {expression} AS x"), payload.clone()).unwrap().get("x").cloned()
}

#[track_caller]
fn assert_fails(sql: &str, payload: &Value, expected: &str) {
    let error = run(sql, payload.to_string()).expect_err(sql);
    assert!(error.contains(expected), "{sql}: {error}");
}

#[test]
fn where_runs_first_and_sees_no_aliases() {
    let sql = "SELECT *, topic(2) AS id FROM 'farm/+/temp' WHERE temp > 30";
    assert_eq!(select(sql, json!({ "temp": 31, "id": "forged" })), Some(json!({ "temp": 31, "id": "pump" })));
    assert_eq!(select(sql, json!({ "temp": "30.5" })), Some(json!({ "temp": "30.5", "id": "pump" })));
    for dropped in [json!({ "temp": 30 }), json!({ "temp": "warm" }), json!({ "temp": null }), json!({}), json!(7)] {
        assert_eq!(select(sql, dropped), None);
    }
    assert_eq!(select("SELECT a AS b FROM '#' WHERE b = 1", json!({ "a": 1 })), None);
    assert_eq!(select("SELECT clientid() AS id, * FROM '#'", json!({ "id": 1 })), Some(json!({ "id": "pump.1" })));
}

#[test]
fn a_payload_never_supplies_the_things_name() {
    let payload = Bytes::from(r#"{"thing":"forged","meta":{"thing":"forged"}}"#);
    let columns = "thingname() AS thing, thingname() AS meta.thing";
    for thing in [Some("pump"), None] {
        let input = Input { thing, ..Input::new("farm/forged/temp", &payload, Some("forged"), "ab12", 0) };
        for sql in [format!("SELECT *, {columns}"), format!("SELECT {columns}, *")] {
            let result = Query::parse(&sql).unwrap().evaluate(&input).unwrap().unwrap();
            let expected = json!({ "thing": thing, "meta": { "thing": thing } });
            assert_eq!(serde_json::from_slice::<Value>(&result).unwrap(), expected, "{sql}");
        }
        assert_eq!(Template::parse("${thingname()}").unwrap().render(&input).ok().as_deref(), thing);
    }
}

#[test]
fn expressions_have_iots_values() {
    let payload = json!({ "a": { "b": [10, { "c": 2.5 }] }, "s": "Héllo", "n": null, "interval": 3, "odd-name": 1 });
    for (expression, expected) in [
        ("a.b[1].c * 2", json!(5.0)),
        ("get(a.b, 0) / 4.0", json!(2.5)),
        ("interval + `odd-name` - -1", json!(5)),
        ("10 / 5 + 7 % 4", json!(5)),
        ("s + 1", json!("Héllo1")),
        ("'2' * 3", json!(6)),
        ("'2' = 2 OR 2.0 <> 2", json!(false)),
        ("missing > 1 OR interval >= 3", json!(true)),
        ("NOT (missing > 1 AND false)", json!(true)),
        ("interval IN (1, 3)", json!(true)),
        ("[isUndefined(missing), isUndefined(n), isNull(n)]", json!([true, false, true])),
        ("{'k': \"text\", 'gone': missing}", json!({ "k": "text" })),
        ("CASE interval WHEN 1 THEN 'a' WHEN 3 THEN 'b' END", json!("b")),
        ("CASE WHEN interval > 5 THEN 1 ELSE 2 END", json!(2)),
        ("[cast('2.6' AS Int), cast(1 AS String), cast(0 AS Boolean)]", json!([2, "1", false])),
        ("[substring(s, 1, 3), substring(s, 3), upper(s), length(s)]", json!(["él", "lo", "HÉLLO", 5])),
        ("concat(replace(s, 'l', 'L'), '-', trim(' x '))", json!("HéLLo-x")),
        ("[floor(-1.5), ceil(1.2), round(2.5), abs(-3), power(2, 3), sqrt(4)]", json!([-2, 2, 3, 3, 8.0, 2.0])),
        ("regexp_matches(s, '^H.l+o$') AND startswith(s, 'H') AND endswith(s, 'o')", json!(true)),
        ("decode(encode(a, 'base64'), 'base64').b[0]", json!(10)),
        ("[topic(), principal(), timestamp(), length(newuuid())]", json!(["farm/pump/temp", "ab12", 1_700, 36])),
        ("9223372036854775807 + 1", json!(9_223_372_036_854_775_808_u64)),
        ("9223372036854775807 * 4", json!(3.6893488147419103e19)),
        ("[7 / 2, -7 / 2, 1772025600500 / 1000, 7 / 2.0, '7' / 2]", json!([3, -3, 1_772_025_600, 3.5, 3.5])),
        ("[cast(215 AS Decimal) / 10, 215 * 1.0 / 10, -7 % 2, 7.5 % 2]", json!([21.5, 21.5, -1, 1.5])),
        ("[0.1 + 0.2, 21.7 * 1.8 + 32, 1 / 3.0, floor(4.35 * 100)]", json!([0.3, 71.06, 1.0 / 3.0, 435])),
        ("[cast(29.6 AS Int), cast(-0.5 AS Int), cast(true AS Int)]", json!([29, -1, 1])),
        ("cast('18446744073709551615' AS Int)", json!(u64::MAX)),
        ("[cast(10.0 AS String), cast(10.05 AS String), 'n' + 100.0]", json!(["10", "10.05", "n100"])),
        ("[isNull(missing), NOT isNull(missing), isNull(0)]", json!([false, true, false])),
        ("[substring(s, 2.9), substring(s, -1e200, '1.9'), substring(s, 1e200)]", json!(["llo", "H", ""])),
        ("[get(s, 1), get(a.b, '0.9'), get(a.b, 0.9).c]", json!(["é", 10, 2.5])),
        ("[[1, {'k': 2}] = [1.0, {'k': 2.0}], [1] = [1, 1], {'k': n} = {'j': n}]", json!([true, false, false])),
        ("decode('not base64', 'base64')", json!(null)),
    ] {
        let result = select(&format!("SELECT {expression} AS x FROM '#'"), payload.clone());
        assert_eq!(result, Some(json!({ "x": expected })), "{expression}");
    }
    for undefined in [
        "missing",
        "a.b[2]",
        "s.x",
        "1 / 0",
        "1 % 0",
        "1.5 / 0.0",
        "1.5 % 0",
        "1e308 * 10",
        "get(s, 5)",
        "s * 2",
        "topic(0)",
        "topic(4)",
        "sqrt(-1)",
        "n + 1",
    ] {
        assert_eq!(select(&format!("SELECT {undefined} AS x"), payload.clone()), Some(json!({})), "{undefined}");
    }
    let nested = select("SELECT s AS p.q, interval AS p.r, a.b", payload.clone());
    assert_eq!(nested, Some(json!({ "p": { "q": "Héllo", "r": 3 }, "b": payload["a"]["b"] })));
}

#[test]
fn a_payload_that_is_not_json_fails_only_the_queries_that_read_its_fields() {
    let payload = Bytes::from(r#"{"temp": 45, "humidity": nan}"#);
    let input = Input::new("farm/pump/temp", &payload, None, "ab12", 1_700);
    let evaluate = |sql| Query::parse(sql).unwrap().evaluate(&input);
    for sql in ["SELECT temp FROM '#'", "SELECT * FROM '#' WHERE temp > 30"] {
        assert!(evaluate(sql).is_err_and(|why| why.contains("not JSON") && why.contains("column")), "{sql}");
    }
    assert_eq!(evaluate("SELECT * FROM '#' WHERE topic(2) = 'pump'"), Ok(Some(payload.clone())));
    assert_eq!(run("SELECT * FROM '#' WHERE temp > 30", ""), Ok(None));
    assert_eq!(run("SELECT *, topic(2) AS id FROM '#'", ""), Ok(Some(r#"{"id":"pump"}"#.into())));
}

#[test]
fn binary_payloads_pass_whole_or_encoded() {
    let bytes = &[0xff, 0, 1][..];
    assert_eq!(run("SELECT * FROM '#'", bytes), Ok(Some(bytes.into())));
    assert_eq!(run("SELECT encode(*, 'base64') AS data FROM '#'", bytes), Ok(Some(r#"{"data":"/wAB"}"#.into())));
    assert!(run("SELECT *, topic() AS topic FROM '#'", bytes).unwrap_err().contains("not a JSON object"));
}

#[test]
fn mistakes_are_named() {
    for (sql, expected) in [
        ("SELECT FROM 'a'", "Expected: an expression, found: FROM"),
        ("SELECT * FROM a/b", "a topic filter in single quotes"),
        ("SELECT * FROM 'a/#/b'", "`#` the last one"),
        ("SELECT * FROM 'a' GROUP BY b", "Expected: the end, found: GROUP"),
        ("SELECT a + 1 FROM 'a'", "needs a name"),
        ("SELECT device-id FROM 'a'", "in backquotes"),
        ("SELECT * FROM 'a' WHERE a IS NOT NULL", "use isNull"),
        ("SELECT avg(a) AS b FROM 'a'", "no function avg()"),
        ("SELECT abs(DISTINCT a) AS b FROM 'a'", "not supported"),
        ("SELECT topic(1, 2) AS b FROM 'a'", "takes 0 to 1 arguments"),
        ("SELECT * FROM 'a' WHERE a LIKE 'b'", "not supported"),
        ("SELECT * FROM 'a' WHERE regexp_matches(a, '(')", "unclosed group"),
        (&format!("SELECT * WHERE {}1{}", "(".repeat(500), ")".repeat(500)), "nests deeper"),
        (&format!("SELECT * WHERE 1{}", "+1".repeat(2_000)), "more than 100 operators"),
        (&" ".repeat(5_000), "the limit is 4096"),
    ] {
        let error = run(sql, "{}").unwrap_err();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}

#[test]
fn valid_sql_that_would_drop_messages_or_values_gets_a_warning() {
    for (sql, expected) in [
        ("SELECT * FROM 'farm/*'", "* in 'farm/*' matches only itself"),
        ("SELECT * FROM '#' WHERE device-id = 1", "`device-id`"),
        ("SELECT c * 1.8 + 32 AS f FROM '#' WHERE f > 90", "field f, not the alias"),
        ("SELECT DS18B20-1 AS t FROM '#'", "`DS18B20-1`"),
        ("SELECT a.temp, b.temp FROM '#'", "two columns are named temp"),
        ("SELECT 0.5 AS a, round(raw / 10) AS b FROM '#'", "drops the remainder"),
        ("SELECT 1.8 * (raw / 10) + 32 AS f FROM '#'", "drops the remainder"),
        ("SELECT 0.5 + raw / 10 AS t FROM '#'", "drops the remainder"),
        ("SELECT CASE WHEN v > 0.5 THEN raw / 10 END AS t FROM '#'", "drops the remainder"),
        ("SELECT floor(negative / 10) AS t FROM '#'", "drops the remainder"),
    ] {
        assert!(matches!(&warnings(sql)[..], [warning] if warning.contains(expected)), "{:?}", warnings(sql));
    }
    for sql in [
        "SELECT *, a - b AS c, `x-y`, a-1 AS d, '*' AS e FROM 'farm/#' WHERE a > 1",
        "SELECT temp * 2 AS temp FROM '#' WHERE temp > 1",
        "SELECT a / 10.0 AS b, (a + 0.5) / 2 AS c, a * 1.0 / n AS d, cast(a AS Decimal) / 2 AS e FROM 'a/b'",
        "SELECT topic() AS topic, 1 AS id FROM '#' WHERE topic(2) = 'a' AND sensor.id = 1",
    ] {
        assert_eq!(warnings(sql), [""; 0], "{sql}");
    }
}
