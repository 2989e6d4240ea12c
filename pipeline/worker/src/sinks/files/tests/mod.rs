//! Tests against a real directory and SeaweedFS, with DuckDB as the reader.

mod commit;
mod directory;
mod formats;
mod keys;
mod parquet;
mod readers;
mod s3;
mod sweep;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use braid_pipeline::Files;
use serde_json::Value;
use tempfile::TempDir;
use url::Url;

use crate::batch::{Attempt, Batch};
use crate::config::Config;
use crate::context::Context;
use crate::sinks::conformance::publish;
use crate::sinks::{Recovered, Sink, Transaction};
use crate::stall::Stall;
use crate::testing;

/// A delivery to `lake` in a temporary directory.
struct Lake {
    home: TempDir,
    context: Context,
    spec: Files,
}

impl Lake {
    fn new(spec: Files) -> Lake {
        let home = tempfile::tempdir().unwrap();
        let context = testing::context(Config { directories: vec![home.path().into()], ..testing::config() });
        Lake { spec: Files { url: url(&home.path().join("lake")), ..spec }, home, context }
    }

    fn with_prefix(prefix: &str) -> Lake {
        Lake::new(Files { prefix: Some(prefix.into()), ..Files::default() })
    }

    fn root(&self) -> PathBuf {
        self.home.path().join("lake")
    }

    /// The sink of a new worker.
    fn open(&self) -> Arc<dyn Sink> {
        open(&self.context, &self.spec, "data").unwrap()
    }

    /// Returns the messages of the rejected records.
    async fn write(&self, first: u64, records: &[impl ToString]) -> Vec<String> {
        deliver(&*self.open(), &testing::batch(first, records.iter().map(ToString::to_string))).await
    }

    /// Of all files, also the staged ones.
    fn keys(&self) -> Vec<String> {
        let (mut keys, mut paths) = (Vec::new(), vec![self.root()]);
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                keys.push(path.strip_prefix(self.root()).unwrap().to_str().unwrap().to_owned());
            }
        }
        keys.sort();
        keys
    }

    fn read(&self, key: &str) -> Vec<u8> {
        fs::read(self.root().join(key)).unwrap()
    }

    /// DuckDB's result, with an object for each row.
    fn query(&self, sql: &str) -> Value {
        let program = "import duckdb, sys
db = duckdb.connect(config={'threads': 1, 'autoinstall_known_extensions': False})
db.execute('SET enable_progress_bar = false')
rows = db.execute(f'SELECT to_json(result) FROM ({sys.argv[1]}) result').fetchall()
print('[' + ','.join(row for row, in rows) + ']')";
        let mut python = Command::new(testing::tool("python").join("python"));
        let output = python.args(["-Xutf8", "-c", program, sql]).current_dir(self.root()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

fn open(context: &Context, spec: &Files, output: &'static str) -> Result<Arc<dyn Sink>, Stall> {
    braid_runner::sinks::files::open(&context.to_dyn(), spec, output)
}

fn url(path: &Path) -> String {
    Url::from_file_path(path).unwrap().into()
}

/// Returns the messages of the rejected records.
async fn deliver(sink: &dyn Sink, batch: &Batch) -> Vec<String> {
    let prepared = sink.prepare(batch).await.unwrap();
    let messages = prepared.rejected.iter().map(|rejection| rejection.message.clone()).collect();
    publish(prepared).await;
    messages
}

/// Its field `part` differs between attempts, as after a transform that is not deterministic.
fn numbered(ids: Range<u64>, epoch: u64) -> Batch {
    let batch = testing::batch(ids.start, ids.map(|id| format!(r#"{{"id":{id},"part":"{epoch}/ü {id}"}}"#)));
    Batch { attempt: Attempt { epoch, number: 1 }, ..batch }
}

async fn stage(sink: &dyn Sink, ids: Range<u64>, epoch: u64) -> Transaction {
    sink.prepare(&numbered(ids, epoch)).await.unwrap().transaction.unwrap()
}

async fn recover(sink: &dyn Sink, ids: Range<u64>, epoch: u64, receipt: &[u8]) -> Result<Recovered, Stall> {
    sink.recover(numbered(ids, epoch).id, Attempt { epoch, number: 2 }, Some(receipt)).await
}

/// The sorted ids in JSON Lines.
fn ids(lines: &[u8]) -> Vec<u64> {
    let id = |line| serde_json::from_str::<Value>(line).unwrap()["id"].as_u64().unwrap();
    let mut ids = Vec::from_iter(str::from_utf8(lines).unwrap().lines().map(id));
    ids.sort_unstable();
    ids
}

#[track_caller]
fn assert_stalls<T>(result: Result<T, Stall>, cause: &str) {
    let Err(Stall(reason)) = result else { panic!("no stall for: {cause}") };
    assert!(reason.contains(cause), "{reason}");
}

#[track_caller]
fn assert_rejected(messages: &[String], causes: &[&str]) {
    assert_eq!(messages.len(), causes.len(), "{messages:#?}");
    for (message, cause) in messages.iter().zip(causes) {
        assert!(message.contains(cause), "{message:?} lacks {cause:?}");
    }
}
