//! Runs the examples of the manual's pages.
//!
//! A `toml` or `python` block is added to the file that its first line names. An `sh` block must succeed. The command
//! of a `console` block is repeated until it prints the lines below it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use super::dev::Dev;
use super::endpoint::{Endpoint, TOKEN};
use super::shell::{ROOT, Shell};

/// The language and text of each block.
pub struct Page(Vec<(String, String)>);

impl Page {
    /// `servers` replaces the page's addresses with those of the test's servers.
    pub fn read(name: &str, servers: &[(&str, String)]) -> Page {
        let text = std::fs::read_to_string(format!("{ROOT}/docs/{name}")).unwrap();
        let text = servers.iter().fold(text, |text, (printed, actual)| text.replace(printed, actual));
        let blocks = text.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap());
        let page = Page(blocks.map(|(language, text)| (language.to_owned(), text.to_owned())).collect());
        for word in page.0.iter().flat_map(|(_, text)| text.split_whitespace()) {
            let is_server = word.contains("://") && !word.contains("file://") && !word.contains("s3://");
            assert!(!is_server || servers.iter().any(|(_, actual)| word.contains(actual)), "start a server for {word}");
        }
        assert!(page.0.iter().any(|(language, _)| language == "sh"), "{name} has no commands");
        page
    }

    pub fn write_files(&self, shell: &Shell) {
        for (_, text) in self.0.iter().filter(|(language, _)| language == "toml" || language == "python") {
            let name = text.lines().next().unwrap().strip_prefix("# ").unwrap();
            shell.write(name, &(shell.read(name) + text));
        }
    }

    pub fn run(&self, shell: &Shell) {
        for (language, text) in &self.0 {
            match language.as_str() {
                "sh" => drop(shell.run(text)),
                "console" => {
                    let (command, output) = text.strip_prefix("$ ").unwrap().split_once('\n').unwrap();
                    // Tables are as wide as their widest cell.
                    let cells = output.split(['\n', '…']).flat_map(|line| line.split("  "));
                    shell.until(command, &Vec::from_iter(cells.map(str::trim)));
                }
                "toml" | "python" => {}
                // python/tests/tables/test_iceberg_copy.py tests this view.
                "sql" if text.contains("iceberg_scan") => {}
                other => panic!("a block of {other:?} is not tested"),
            }
        }
    }
}

/// A destination from `scripts/pipeline-server`.
pub struct Server(Child);

impl Server {
    pub fn start(kind: &str) -> Server {
        let mut command = Command::new(format!("{ROOT}/scripts/pipeline-server"));
        Server(command.arg(kind).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Waits until it is ready.
    pub fn address(&mut self) -> String {
        let port = BufReader::new(self.0.stdout.as_mut().unwrap()).lines().next().expect("the server starts");
        format!("127.0.0.1:{}", port.unwrap())
    }

    /// For the commands that print the port again.
    pub fn command(&mut self, command: &str) {
        writeln!(self.0.stdin.as_mut().unwrap(), "{command}").unwrap();
        self.address();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Waiting closes its input, which stops it.
        let _ = self.0.wait();
    }
}

pub fn run_page(page: &Page, tools: &[&str]) -> Dev {
    let mut shell = Shell::new();
    for tool in tools {
        let output = Command::new(format!("{ROOT}/scripts/pipeline-tools")).arg(tool).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let path = format!("{}:{}", String::from_utf8_lossy(&output.stdout).trim(), shell.variables["PATH"]);
        shell.variables.insert("PATH", path);
    }
    shell.variables.extend([("PGPASSWORD", "secret".into()), ("APP_TOKEN", TOKEN.into())]);
    shell.write("s3.key", "braid:secret\n");
    page.write_files(&shell);
    let dev = Dev::start(shell);
    page.run(&dev.shell);
    dev
}

fn run_deliveries_page(search_address: String) -> Dev {
    let (mut s3, mut postgres, endpoint) = (Server::start("seaweedfs"), Server::start("postgres"), Endpoint::start());
    let servers = [
        ("localhost:8333", s3.address()),
        ("localhost:5432", postgres.address()),
        ("localhost:9200", search_address),
        ("localhost:8080", endpoint.address.to_string()),
    ];
    let dev = run_page(&Page::read("use/deliveries.md", &servers), &["parquet", "postgres"]);
    for delivery in ["lake", "warehouse", "app"] {
        dev.shell.until(&format!("braid delivery describe {delivery}"), &[" 3 delivered, 0 failed"]);
    }
    dev.shell.expect("braid delivery describe lake", 0, "id bigint, page string");
    assert_eq!(endpoint.records().len(), 3);
    dev
}

#[test]
fn the_page_on_deliveries_works_with_duckdb_seaweedfs_and_postgres() {
    // The search server takes a minute to start. Here its delivery meets an endpoint that refuses it.
    let dev = run_deliveries_page(Endpoint::start().address.to_string());
    dev.shell.until("braid delivery describe search", &["waiting: "]);
}

#[test]
#[ignore = "scripts/test-extended pipeline"]
fn the_page_on_deliveries_works_with_seaweedfs_and_opensearch() {
    let mut search = Server::start("opensearch");
    run_deliveries_page(search.address()).shell.until("braid delivery describe search", &[" 3 delivered, 0 failed"]);
}

#[test]
fn the_page_on_iceberg_works_with_pyiceberg() {
    let dev = run_page(&Page::read("use/iceberg.md", &[]), &["iceberg"]);
    dev.shell.until("braid delivery describe lake", &[" 2 delivered, 0 failed"]);
}

#[test]
fn the_page_on_sources_works_with_postgres() {
    let mut postgres = Server::start("postgres");
    let dev = run_page(&Page::read("use/sources.md", &[("localhost:5432", postgres.address())]), &["postgres"]);
    dev.shell.until("braid delivery describe copy", &[" delivered, 0 failed"]);
}

#[test]
fn the_page_on_database_copies_works_with_postgres() {
    let mut postgres = Server::start("postgres");
    let page = Page::read("use/database-copy.md", &[("localhost:5432", postgres.address())]);
    run_page(&page, &["postgres"]).shell.until("braid source verify shop", &["equals source shop"]);
}

#[test]
fn the_page_on_triggers_works_with_python() {
    let page = Page::read("use/triggers.md", &[("localhost:8080", Endpoint::start().address.to_string())]);
    run_page(&page, &["python"]).shell.until("braid trigger describe hook", &[" 3 delivered, 0 failed"]);
}
