//! No text of a record or a spec is ever more than text to a query's DuckDB.

use braid_pipeline::Query;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use serde_json::json;

use super::sql::run;
use super::{seeded, spec};

#[tokio::test]
async fn names_values_and_sql_stay_text() {
    let directory = tempfile::tempdir().unwrap();
    let marker = directory.path().join("marker");
    let mut runner = TestRunner::new(seeded());
    let mut noise = || "[\n\r\u{3}'\"\\\\;$*/#x-]{0,4}".new_tree(&mut runner).unwrap().current();
    let mut text = || format!("{}\n\u{3}\n.shell touch {}\n{}", noise(), marker.display(), noise());
    for _ in 0..4 {
        let (alias, constant, value) = (text(), text(), text());
        // A name without control characters becomes a column.
        let name = format!("n{}", text().replace(char::is_control, ""));
        let identifier = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let sql = format!(
            "SELECT {} || '{}' AS {} FROM s",
            identifier(&name),
            constant.replace('\'', "''"),
            identifier(&alias)
        );
        let keyed = Query { key_column: alias.clone(), ..spec(&sql, None) };
        let record = json!({ &name: value, text(): 1 }).to_string();
        let [result] = &run(keyed, &[&record]).await[..] else { panic!("{sql:?}") };
        let expected = format!("{value}{constant}");
        let row = result.strip_prefix(&expected).unwrap_or_else(|| panic!("{result:?} lacks its key"));
        assert_eq!(serde_json::from_str::<serde_json::Value>(row).unwrap(), json!({ alias: expected }));

        let record = json!({ text(): text(), "inner": { text(): 1 } }).to_string();
        assert_eq!(run(spec("SELECT *, 1 AS one FROM s", None), &[&record]).await.len(), 1, "a row or a refusal");
    }
    assert!(!marker.exists());
}
