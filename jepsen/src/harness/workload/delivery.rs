//! A delivery to a directory, by a real `braid-worker` that is killed every few seconds, while shards split and merge.

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::append::{reshard, writers};
use super::{Clients, Workload, up_to};
use crate::harness::history::{Action, Api, Outcome};
use crate::harness::record::RecordId;
use crate::harness::testbed::{Testbed, execute, retry};

/// The delivered files' extension. A worker's unfinished files have other names.
const EXTENSION: &str = "records";

fn destination(testbed: &Testbed) -> PathBuf {
    testbed.scratch.join("delivered")
}

pub(super) async fn create(testbed: &Testbed) -> Result<()> {
    std::fs::create_dir(destination(testbed))?;
    let name = Workload::Delivery.to_string();
    let mut create = testbed.tool(&testbed.plan.braid);
    create.args(["delivery", "create", &name, "--stream", &name, "--no-wait", "--every", "1s", "--format", "lines"]);
    create.args([
        "--extension",
        &format!(".{EXTENSION}"),
        "--to",
        &format!("file://{}", destination(testbed).display()),
    ]);
    execute(&mut create).await?;
    Ok(())
}

pub(super) async fn run(clients: Clients<'_>) -> Result<()> {
    let testbed = clients.testbed;
    let produce = async {
        let (acknowledged, ()) = tokio::join!(writers(clients, 4), reshard(clients));
        // If the delivery never catches up, the checker names the records that it missed.
        let _ = retry("the delivery", || async {
            let delivered: HashSet<RecordId> = delivered(&destination(testbed))?.into_iter().collect();
            ensure!(acknowledged.iter().all(|id| delivered.contains(id)));
            Ok(())
        })
        .await;
    };
    tokio::select! {
        () = produce => {}
        failed = workers(clients) => failed?,
    }
    let invoked = testbed.recorder.now();
    let records = delivered(&destination(testbed))?;
    testbed.recorder.complete(None, Api::Files, invoked, Outcome::Ok, Action::Delivered { records });
    Ok(())
}

/// Runs one worker after the other. The last one is not killed.
async fn workers(clients: Clients<'_>) -> Result<()> {
    let testbed = clients.testbed;
    let log = File::create(testbed.out.join("worker.log"))?;
    let mut command = testbed.tool(&testbed.plan.worker);
    command.args(["--name", "worker", "--allow-directory"]).arg(destination(testbed));
    command.stdout(log.try_clone()?).stderr(log);
    loop {
        let mut worker = command.spawn()?;
        if clients.pause(Duration::from_secs(3) + up_to(Duration::from_secs(20))).await {
            worker.kill().await?;
        } else {
            worker.wait().await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// The records in all delivered files below `directory`.
fn delivered(directory: &Path) -> Result<Vec<RecordId>> {
    let mut records = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            records.extend(delivered(&path)?);
        } else if path.extension().is_some_and(|extension| extension == EXTENSION) {
            let lines = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
            records.extend(lines.lines().map(|line| RecordId::decode(line.as_bytes())));
        }
    }
    Ok(records)
}
