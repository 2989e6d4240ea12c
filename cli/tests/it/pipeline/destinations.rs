//! The destinations: how each is set up, taken down and read back.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::TempDir;

use super::stdout;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts");

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Destination {
    Directory,
    /// Each attempt at a batch puts its records into other files.
    PartitionedByClock,
    /// It gets new columns as it grows.
    Iceberg,
    S3,
    Postgres,
    OpenSearch,
    Function,
}

impl Destination {
    pub fn kind(self) -> &'static str {
        if self == Destination::Function { "trigger" } else { "delivery" }
    }

    pub fn name(self) -> String {
        format!("{self:?}")
    }
}

pub struct Destinations {
    directory: TempDir,
    python: PathBuf,
    servers: BTreeMap<Destination, Server>,
}

impl Destinations {
    /// Writes the workers' configuration, `worker.toml`.
    pub fn new() -> Destinations {
        let (directory, python) = (tempfile::tempdir().unwrap(), tool("python").join("python"));
        let config = format!(
            "directories = ['.']\nhosts = ['127.0.0.1']\n\
             [functions.handler]\ncommand = [{python:?}, '-m', 'awslambdaric', 'handler.handle']\n\
             directory = '.'\nconcurrency = 2\n"
        );
        let files = [
            ("worker.toml", config.as_str()),
            ("handler.py", include_str!("handler.py")),
            ("clients.py", include_str!("clients.py")),
            ("password", "secret"),
            ("s3-key", "braid:secret"),
            ("obstacle", ""),
        ];
        files.iter().for_each(|(name, text)| fs::write(directory.path().join(name), text).unwrap());
        Destinations { directory, python, servers: BTreeMap::new() }
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Sets the destination up, and adds its flags to `create`.
    pub fn prepare(&mut self, destination: Destination, create: &mut Command) {
        let parquet = ["--format=parquet", "--schema=id bigint, amount bigint, tick bigint"];
        let to_files = format!("--to=file://{}/lake/{destination:?}", self.directory().display());
        create.current_dir(self.directory()).args((destination != Destination::Function).then_some("--every=500ms"));
        let mut serve = |kind| self.servers.entry(destination).or_insert(Server::start(kind)).address.clone();
        match destination {
            Destination::Directory => create.arg(to_files).args(parquet),
            Destination::PartitionedByClock => create
                .arg(to_files)
                .args(parquet)
                .args(["--jq=.tick = (now * 1000000 | floor) % 3", "--partition-by=tick"]),
            Destination::Iceberg => create
                .args([
                    &to_files,
                    "--format=iceberg",
                    parquet[1],
                    "--partition-by=bucket(2, id)",
                    "--keep-snapshots=20s",
                ])
                .arg(r#"--jq=.["digits_\(.id | tostring | length)"] = true"#),
            Destination::S3 => {
                create.arg(format!("--s3-endpoint=http://{}", serve("seaweedfs"))).args(parquet);
                create.args(["--to=s3://lake/events/", "--s3-region=us-east-1", "--s3-key-file=s3-key"])
            }
            Destination::Postgres => {
                create.arg(format!("--to=postgres://braid@{}/postgres", serve("postgres")));
                self.sql("CREATE TABLE events (id bigint, amount bigint)");
                create.args(["--table=events", "--password-file=password"])
            }
            Destination::OpenSearch => {
                let address = serve("opensearch");
                self.client("create_index", &format!("http://{address}"));
                create.arg(format!("--to=opensearch+http://{address}/events"))
            }
            Destination::Function => create.args(["--function=handler", "--parallelism=2", "--batch-size=500"]),
        };
    }

    /// Crashes the servers, puts a file in the place of the directory, and makes the handler fail.
    pub fn take_down(&mut self) {
        self.take_handler_failure(); // of an earlier outage
        self.servers.values_mut().for_each(|server| server.command("stop"));
        self.swap_directory();
        fs::write(self.directory().join("down"), "").unwrap();
    }

    /// Whether the handler has failed since the last call.
    pub fn take_handler_failure(&self) -> bool {
        fs::remove_file(self.directory().join("failed")).is_ok()
    }

    pub fn bring_up(&mut self) {
        fs::remove_file(self.directory().join("down")).unwrap();
        self.swap_directory();
        self.servers.values_mut().for_each(|server| server.command("start"));
    }

    /// A command of `scripts/pipeline-server`.
    pub fn command_postgres(&mut self, command: &str) {
        self.servers.get_mut(&Destination::Postgres).unwrap().command(command);
    }

    /// The number of rows in PostgreSQL with an id up to `id_max`, and the highest of these ids.
    pub fn count_rows(&self, id_max: i64) -> (u64, i64) {
        let row = self.sql(&format!("SELECT count(*), coalesce(max(id), -1) FROM events WHERE id <= {id_max}"));
        let (count, id) = row.trim().split_once('|').unwrap();
        (count.parse().unwrap(), id.parse().unwrap())
    }

    /// The gaps that workers have ever found in PostgreSQL.
    pub fn count_gaps(&self) -> u64 {
        self.sql("SELECT count(*) FROM braid_positions WHERE delivery LIKE '%.gaps.%'").trim().parse().unwrap()
    }

    fn swap_directory(&self) {
        let [lake, obstacle] = ["lake", "obstacle"].map(|name| self.directory().join(name));
        renameat_with(CWD, lake, CWD, obstacle, RenameFlags::EXCHANGE).unwrap();
    }

    /// The ids of all records at the destination, with duplicates. The handler's are in the order in which it got them.
    pub fn read(&self, destination: Destination) -> Vec<u64> {
        let endpoint = || format!("http://{}", self.servers[&destination].address);
        let ids = match destination {
            Destination::Directory | Destination::PartitionedByClock => {
                self.client("read_directory", &format!("lake/{destination:?}"))
            }
            Destination::Iceberg => stdout(
                Command::new(tool("iceberg").join("python"))
                    .arg(format!("{SCRIPTS}/../python/tests/tables/lakes.py"))
                    .arg(self.directory().join("lake/Iceberg")),
            ),
            Destination::S3 => self.client("read_bucket", &endpoint()),
            Destination::Postgres => self.sql("SELECT id FROM events"),
            Destination::OpenSearch => self.client("read_index", &endpoint()),
            Destination::Function => {
                let log = fs::read_to_string(self.directory().join("handled")).unwrap();
                Vec::from_iter(log.lines().filter_map(|line| line.strip_suffix('.'))).join(" ")
            }
        };
        ids.split_whitespace().map(|id| id.parse().unwrap()).collect()
    }

    fn client(&self, function: &str, location: &str) -> String {
        let mut python = Command::new(&self.python);
        python.current_dir(self.directory()).env("AWS_EC2_METADATA_DISABLED", "true");
        stdout(python.args(["clients.py", function, location]))
    }

    fn sql(&self, statement: &str) -> String {
        let url = format!("postgres://braid:secret@{}/postgres", self.servers[&Destination::Postgres].address);
        stdout(Command::new(tool("postgres").join("psql")).args(["-XAt", "-c", statement, &url]))
    }
}

fn tool(name: &str) -> PathBuf {
    stdout(Command::new(format!("{SCRIPTS}/pipeline-tools")).arg(name)).trim().into()
}

/// A running `scripts/pipeline-server`.
struct Server {
    script: Child,
    address: String,
}

impl Server {
    fn start(kind: &str) -> Server {
        let mut command = Command::new(format!("{SCRIPTS}/pipeline-server"));
        let script = command.arg(kind).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut server = Server { script, address: String::new() };
        server.address = format!("127.0.0.1:{}", server.reply());
        server
    }

    fn command(&mut self, command: &str) {
        writeln!(self.script.stdin.as_mut().unwrap(), "{command}").unwrap();
        self.reply();
    }

    fn reply(&mut self) -> String {
        BufReader::new(self.script.stdout.as_mut().unwrap()).lines().next().expect("the server runs").unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.script.wait(); // closes its input, which ends it
    }
}
