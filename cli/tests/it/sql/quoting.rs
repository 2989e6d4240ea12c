//! No text of a record, a query or a path is ever more than text: in `braid sql`, and in the console's sandbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_sql::{Access, Limits, Source, Statement};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;

/// What DuckDB's shell, its SQL parser or its JSON reader treat specially.
const PIECES: [&str; 20] = [
    "\n\u{3}\n",
    "\n",
    "\r",
    "\u{3}",
    "\u{4}",
    "\u{1b}",
    "'",
    "\"",
    "\\",
    ";",
    "\ngo\n",
    "\n/\n",
    "--",
    "/*",
    "$$",
    "#",
    "\u{a0}",
    "\u{2028}",
    "end-of-script\n",
    "x",
];

/// Texts that would create `marker` if the shell took them for a script. No two are the same name in SQL.
fn texts(marker: &Path, count: usize) -> Vec<String> {
    let pieces = || prop::collection::vec(prop::sample::select(&PIECES[..]), 0..4);
    let mut runner = TestRunner::new(Config { rng_seed: RngSeed::Fixed(56), ..Config::default() });
    let text = |index| {
        let (before, after) = (pieces(), pieces()).new_tree(&mut runner).unwrap().current();
        format!("{index}_{}\n.shell touch {}\n{}", before.concat(), marker.display(), after.concat())
    };
    (0..count).map(text).collect()
}

fn quoted(text: &str, quote: &str) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &quote.repeat(2)))
}

impl Scene {
    /// The only row of a query, as the console gets it.
    async fn sandboxed(&self, query: &str) -> BTreeMap<String, String> {
        let limits = Limits { memory_bytes: 256 << 20, spill_bytes: None, time: Some(BOUND), threads: 1 };
        let mut statement = Statement::prepare(query, limits, Access::Sandbox).await.unwrap();
        let source = Source {
            client: self.client.clone(),
            reader: "braid-console-sql",
            since: None,
            until: None,
            keeps_non_json: false,
            spool_bytes_max: u64::MAX,
        };
        statement.load(&source, &Arc::default()).await.unwrap();
        let result = statement.rows(2, 1 << 20).await.unwrap();
        let [row] = &result.rows[..] else { panic!("{result:?}") };
        result.columns.into_iter().map(|column| column.name).zip(row.iter().map(|cell| cell.clone().unwrap())).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_values_queries_and_paths_stay_text() {
    let scene = Scene::start().await;
    let marker = scene.directory.path().join("marker");
    let texts = texts(&marker, 100);
    let fields: BTreeMap<String, String> = texts.iter().map(|text| (text.clone(), text.clone())).collect();
    scene.create("flat", 1, &[json!(fields).to_string()]).await;
    scene.create("nested", 1, &[json!({ "inner": fields }).to_string()]).await;

    let select = |column: fn(&str) -> String, from: &str| {
        let columns = texts.iter().map(|text| format!("{} AS {}", column(text), quoted(text, "\"")));
        format!("SELECT {} {from}", Vec::from_iter(columns).join(", "))
    };
    for query in [
        "SELECT * EXCLUDE (_key, _shard, _sequence_number, _arrival) FROM flat".to_owned(),
        select(|text| quoted(text, "\""), "FROM flat"),
        select(|text| quoted(text, "'"), ""),
    ] {
        assert_eq!(scene.rows(&query, &[]), json!([fields]));
        assert_eq!(scene.sandboxed(&query).await, fields);
    }
    assert_eq!(
        scene.rows("SELECT * EXCLUDE (_key, _shard, _sequence_number, _arrival) FROM nested", &[]),
        json!([{ "inner": fields }])
    );
    let inner = &scene.sandboxed("SELECT to_json(nested.inner) AS j FROM nested").await["j"];
    assert_eq!(serde_json::from_str::<Value>(inner).unwrap(), json!(fields));

    // The marker's path has slashes, so these are several levels of directories.
    let directory = scene.directory.path().join(format!("'\"\n\u{3}\n.shell touch {}\n", marker.display()));
    std::fs::create_dir_all(&directory).unwrap();
    let out = directory.join("out.json");
    let mut braid = scene.cluster.braid(&["sql", "SELECT count(*) AS n FROM flat", "--out"]);
    stdout(&braid.arg(&out).env("TMPDIR", &directory).output().unwrap());
    assert_eq!(std::fs::read_to_string(out).unwrap(), "{\"n\":1}\n");
    assert!(!marker.exists());
}
