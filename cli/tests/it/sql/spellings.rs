//! What `put` and `reference set` read, and what a spreadsheet gets, is the value that was written.

use braid_client::NewResource;
use braid_pipeline::{Query, Spec};
use prost::Message;

use super::*;

impl Scene {
    /// Runs a command that ends with the name of a file with this text.
    fn load(&self, command: &[&str], text: &str) -> Output {
        let path = self.directory.path().join("input.txt");
        std::fs::write(&path, text).unwrap();
        self.cluster.braid(command).arg(path).output().unwrap()
    }

    fn column(&self, query: &str) -> Vec<String> {
        stdout(&self.sql(query, &["--format", "csv"])).lines().skip(1).map(str::to_owned).collect()
    }
}

#[track_caller]
fn assert_says(output: &Output, code: i32, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(message), "{}: {stderr}", output.status);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reference_table_keeps_codes_and_guesses_no_separator() {
    let scene = Scene::start().await;
    let set = |name: &str, flags: &[&str], text: &str| scene.load(&[&["reference", "set", name], flags].concat(), text);

    stdout(&set("releases", &[], "fw,price\n2.1,9.99\n2.10,12.50"));
    assert_eq!(scene.column("SELECT fw, price * 2 FROM releases"), ["2.1,19.98", "2.10,25.00"]);

    stdout(&set("zips", &[], "zip,rate\n10001,1.25"));
    let replaced = set("zips", &[], "zip,rate\n10001,1.25\n02134,1.50");
    assert_says(&replaced, 0, "\"zip\" changes from bigint to string");
    assert_says(&replaced, 0, "\"rate\" is a double, so 1.50 loses its last zero");
    assert_eq!(scene.column("FROM zips"), ["10001,1.25", "02134,1.5"]);
    stdout(&set("zips", &["--schema", "zip int"], "zip\n02134"));
    stdout(&set("zips", &[], r#"[{"zip":10001},{"zip":10002},{"zip":"02134"}]"#));
    assert_eq!(scene.column("FROM zips"), ["10001", "10002", "02134"]);

    let german = "part;stock;day\n2.1;1.200;01.02.2026\n007;12.000;02.02.2026";
    assert_says(&set("stock", &[], german), 2, "line 2: field \"stock\": the point in 1.200");
    stdout(&set("stock", &["--decimal-comma", "--schema", "day date", "--time-format", "day=%d.%m.%Y"], german));
    assert_eq!(scene.column("FROM stock"), ["2.1,1200,2026-02-01", "007,12000,2026-02-02"]);
    stdout(&set("weights", &[], "part;kg\na;1.205\nb;0.5"));
    assert_eq!(scene.column("SELECT kg FROM weights"), ["1.205", "0.5"]);

    let dates = set("dates", &[], "a,b,version\n1/2/26,1 Feb 2026,1.2.26");
    assert_says(&dates, 0, "\"a\" is text");
    assert_says(&dates, 0, "\"b\" is text");
    assert!(!String::from_utf8_lossy(&dates.stderr).contains("version"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_column_that_a_query_names_becomes_text_only_by_force() {
    let scene = Scene::start().await;
    for stream in ["orders", "placed"] {
        scene.create(stream, 1, &[""; 0]).await;
    }
    stdout(&scene.load(&["reference", "set", "zips"], "zip\n10001"));
    let query = Query {
        stream: "orders".into(),
        output_stream: "placed".into(),
        start_ms: Some(0),
        sql: "FROM orders JOIN zips USING (zip)".into(),
        references: vec!["zips".into()],
        ..Query::default()
    };
    scene.client.resources(Query::KIND).create("q", NewResource::new(query.encode_to_vec())).await.unwrap();

    assert_says(&scene.load(&["reference", "set", "zips"], "zip\n02134"), 4, "but query q names it");
    assert_eq!(scene.column("FROM zips"), ["10001"]);
    stdout(&scene.load(&["reference", "set", "zips", "--force"], "zip\n02134"));
    assert_eq!(scene.column("FROM zips"), ["02134"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn put_reads_a_files_notation_or_names_the_option() {
    let scene = Scene::start().await;
    scene.create("typed", 1, &[""; 0]).await;
    let put = |flags: &[&str], text: &str| {
        scene.load(&[&["put", "typed", "--format", "csv"], flags, &["--file"]].concat(), text)
    };
    for (schema, text, option) in [
        ("n int", "id;n\na;12.000", "--decimal-comma"),
        ("n double", "id;n\na;1,5", "--decimal-comma"),
        ("t date", "t\n2012/01/01", "--time-format"),
        ("t timestamp", "t\n2026022513", "--time-format"),
    ] {
        assert_says(&put(&["--schema", schema], text), 2, option);
    }
    assert_says(&put(&["--decimal-comma"], "n\n1"), 2, "need --schema");
    assert_says(&put(&["--schema", "n double", "--decimal-comma"], "n\n1.5"), 2, "no number with a decimal comma");

    let schema = ["--schema", "n double, t timestamp", "--null", "n. a."];
    let times = ["--time-format", "t=%d.%m.%Y %H:%M", "--time-zone", "Europe/Berlin"];
    let german = "id;n;t\n1.000;12.000,5;01.02.2026 14:20\nb;n. a.;";
    stdout(&put(&[&schema[..], &times, &["--decimal-comma", "--key", "k"]].concat(), german));
    stdout(&put(&["--schema", "n double", "--decimal-point"], "id;n\nc;1.200"));
    assert_eq!(
        scene.column("SELECT id, n, t FROM typed ORDER BY id"),
        ["1.000,12000.5,2026-02-01 13:20:00+00", "b,,", "c,1.2,"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_csv_stream_reports_another_order_and_ambiguous_values() {
    let scene = Scene::start().await;
    scene.create("trips", 1, &["a;b;12.000"]).await;
    let declare =
        ["schema", "set", "trips", "--format", "csv", "--delimiter", ";", "origin string, target string, m int"];
    assert_says(&scene.cluster.braid(&declare).output().unwrap(), 0, "the point in 12.000");

    let files = "origin;target;m\nc;d;1\ntarget;origin;m\nf;e;2";
    assert_says(&scene.load(&["put", "trips", "--file"], files), 2, "line 3: a header has \"origin\" as column 2");
    scene.put("trips", &["target;origin;m\nh;g;3"]).await;
    let query = "SELECT origin FROM trips ORDER BY 1";
    assert_eq!(scene.column(query), ["a", "c"]);
    assert_says(&scene.sql(query, &[]), 0, "would swap values");
}

#[test]
fn a_spreadsheet_gets_no_formula_and_a_program_gets_the_exact_text() {
    let query = r#"FROM (VALUES ('=1+1', -1), ('@SUM(1,1)', NULL), ('ü;="x"', 2), (NULL, 3)) t("=a", n)"#;
    let export = |format: &str| stdout(&offline(query).args(["--format", format]).output().unwrap());
    assert_eq!(
        export("spreadsheet"),
        "\u{feff}\"'=a\",\"n\"\n\"'=1+1\",\"-1\"\n\"'@SUM(1,1)\",\n\"ü;=\"\"x\"\"\",\"2\"\n,\"3\"\n"
    );
    assert!(export("csv").starts_with("=a,n\n=1+1,-1\n\"@SUM(1,1)\",\n"));
}
