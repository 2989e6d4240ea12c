//! VALUE and nested SELECTs.

use super::*;

#[test]
fn value_is_a_keyword_only_where_it_cannot_be_a_field() {
    let payload = json!({ "value": 7, "unit": "bar" });
    for (sql, expected) in [
        ("SELECT value", json!({ "value": 7 })),
        ("SELECT value FROM '#'", json!({ "value": 7 })),
        ("SELECT value WHERE value > 1", json!({ "value": 7 })),
        ("SELECT value, unit", payload.clone()),
        ("SELECT value AS v", json!({ "v": 7 })),
        ("SELECT value -1 AS v", json!({ "v": 6 })),
        ("SELECT value NOT IN (1) AS v", json!({ "v": true })),
        ("SELECT value [0] AS v", json!({})),
        ("SELECT value.raw", json!({})),
        ("SELECT value value FROM '#'", json!(7)),
        ("SELECT VALUE cast(value AS String)", json!("7")),
        ("SELECT VALUE [unit]", json!(["bar"])),
        ("SELECT VALUE (-value)", json!(-7)),
        ("SELECT VALUE {'u': unit}", json!({ "u": "bar" })),
    ] {
        assert_eq!(select(sql, payload.clone()), Some(expected), "{sql}");
    }
    assert_eq!(run("SELECT VALUE missing", "{}"), Ok(Some(Bytes::new())));
    assert_fails("SELECT value[0]", &payload, "needs a name");
    assert_fails("SELECT value - 1", &payload, "needs a name");
    assert_fails("SELECT VALUE a, b", &payload, "one expression");
}

#[test]
fn a_nested_select_reads_the_items_of_an_array_or_one_object() {
    let tanks = json!([{ "id": "é')", "value": 4, "taps": [{ "n": 1 }] }, { "id": "b", "value": 9 }, 5]);
    let payload = json!({ "tanks": tanks, "site": { "id": "north" }, "outer": 1 });
    for (expression, expected) in [
        ("(SELECT VALUE value FROM tanks)", json!([4, 9])),
        ("(SELECT value\nFROM tanks WHERE id = 'é'')')", json!([{ "value": 4 }])),
        ("(SELECT * FROM tanks)", tanks.clone()),
        ("(SELECT *, topic(2) AS id FROM tanks WHERE value > 5)", json!([{ "id": "pump", "value": 9 }])),
        ("(SELECT id AS a.b FROM site)", json!({ "a": { "b": "north" } })),
        ("(SELECT VALUE (SELECT VALUE n FROM taps) FROM tanks)", json!([[1]])),
        ("(SELECT VALUE v FROM (SELECT value + 1 AS v FROM tanks))[1]", json!(10)),
        ("get((SELECT id FROM tanks), 1).id", json!("b")),
        ("(SELECT VALUE outer FROM tanks)", json!([])),
        ("'b' IN (SELECT VALUE id FROM tanks)", json!(true)),
        ("[(SELECT a FROM missing), (SELECT a FROM outer), (SELECT id FROM site WHERE false)]", json!([])),
    ] {
        assert_eq!(value(expression, &payload), Some(expected), "{expression}");
    }
    assert_eq!(warnings("SELECT (SELECT a AS b FROM c WHERE d) AS e, b FROM '#'"), [""; 0]);
}

#[test]
fn mistakes_in_a_nested_select_are_named() {
    for (sql, expected) in [
        ("SELECT (SELECT a FROM b)", "`(SELECT …)` needs a name"),
        ("SELECT (SELECT a) AS x", "needs FROM"),
        ("SELECT (SELECT a FROM 'b') AS x", "without quotes"),
        ("SELECT (SELECT a FROM b LIMIT 1) AS x", "found: LIMIT at Line: 1, Column: 25"),
        ("SELECT (SELECT a FROM b AS x", "Expected: )"),
        ("SELECT ? AS x", "not supported"),
        (&format!("SELECT VALUE {}a{}", "(SELECT * FROM ".repeat(5), ")".repeat(5)), "deeper than 4"),
    ] {
        assert_fails(sql, &json!({}), expected);
    }
}

#[test]
fn the_work_limit_admits_a_full_payload_but_not_its_square() {
    let payload = json!({ "all": vec![json!({ "name": "pressure", "value": 21.5, "at": 100 }); 3_000] });
    let all = value("(SELECT *, value * 1.8 + 32 AS f, topic(2) AS id FROM `all` WHERE at > 1)", &payload);
    assert_eq!(all.unwrap().as_array().unwrap().len(), 3_000);

    let square = "isUndefined((SELECT VALUE encode(*, 'base64') FROM `all`))";
    assert_fails(&format!("SELECT * WHERE {square}"), &payload, "exceeds the limit");
    let bytes = payload.to_string().into();
    let input = Input::new("t", &bytes, None, "", 0);
    assert!(Template::parse(&format!("${{{square}}}")).unwrap().render(&input).unwrap_err().contains("limit"));
    // The next rule has a budget of its own.
    assert!(Query::parse("SELECT VALUE (SELECT at FROM `all`)").unwrap().evaluate(&input).is_ok());
}
