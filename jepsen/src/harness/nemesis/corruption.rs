//! Corrupts a file of one node while the node is down. The node must never serve the corrupt data.
//!
//! It may repair the file, or refuse to open the replica. The manual then has the operator replace the node. The
//! nemesis puts the old bytes back instead, so that the run can go on with the same members.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use braid_client::ReplicaRemedy;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::Turn;
use crate::harness::history::Effect;
use crate::harness::testbed::node::Node;
use crate::harness::testbed::{Testbed, retry};

const BLOCK: usize = 4096;

/// Bytes of a file, before and after their corruption.
struct Patch {
    path: PathBuf,
    offset: u64,
    old: Vec<u8>,
    new: Vec<u8>,
}

impl Patch {
    fn write(&self, bytes: &[u8]) -> std::io::Result<()> {
        let file = File::options().write(true).open(&self.path)?;
        file.write_all_at(bytes, self.offset)?;
        file.sync_all()
    }

    fn changed_bytes(&self) -> u64 {
        self.old.iter().zip(&self.new).filter(|(old, new)| old != new).count() as u64
    }
}

/// Flips a bit, or copies a block over another one.
pub(super) async fn overwrite(turn: &mut Turn<'_>, flip: bool) -> Result<Effect> {
    let testbed = turn.testbed;
    let node = testbed.node(turn.victim());
    node.kill().await;
    let (data_dir, mut rng) = (node.data_dir.clone(), ChaCha8Rng::from_rng(&mut turn.rng));
    let patch = tokio::task::spawn_blocking(move || choose(&data_dir, flip, &mut rng)).await??;
    patch.write(&patch.new)?;
    turn.target += &format!(", {} at byte {}", patch.path.strip_prefix(&node.data_dir)?.display(), patch.offset);
    let exits = node.exits();
    node.expect_exits(true);
    node.start(&testbed.plan.braid).await;
    if retry("the node to accept or refuse the file", || refuses(testbed, node, &patch.path, exits)).await? {
        turn.target += ", refused";
        turn.hold().await;
        node.kill().await;
        patch.write(&patch.old)?;
        node.start(&testbed.plan.braid).await;
    }
    node.expect_exits(false);
    Ok(Effect { count: patch.changed_bytes(), unit: "bytes changed".into() })
}

/// Whether the node has refused to open the replica with the file `path`. Fails while that is not clear yet.
async fn refuses(testbed: &Testbed, node: &Node, path: &Path, exits_before: u32) -> Result<bool> {
    let directory = path.parent().context("the file has no directory")?;
    // A node can't run without its catalog.
    if directory.ends_with("groups/0") && node.exits() > exits_before {
        return Ok(true);
    }
    let details = testbed.client.node_status(&node.address).await?.details;
    let mut failed = details.iter().flat_map(|details| &details.failed_replicas);
    // It rebuilds a data group's replica, unless a release has written its configuration.
    let stays_closed = testbed.plan.released.is_some() || directory.ends_with("groups/0");
    if stays_closed
        && failed
            .any(|replica| replica.remedy == ReplicaRemedy::Rebuild && directory.ends_with(replica.group.to_string()))
    {
        return Ok(true);
    }
    testbed.check_node(node).await.map(|()| false)
}

pub(super) async fn delete_index(turn: &mut Turn<'_>) -> Result<Effect> {
    let node = turn.testbed.node(turn.victim());
    node.kill().await;
    let index = node.data_dir.join("index");
    let count = files(&index)?.len() as u64;
    std::fs::remove_dir_all(index)?;
    node.start(&turn.testbed.plan.braid).await;
    Ok(Effect { count, unit: "files deleted".into() })
}

fn choose(data_dir: &Path, flip: bool, rng: &mut impl RngExt) -> Result<Patch> {
    let mut candidates = files(data_dir)?;
    candidates.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        ["segment-", "checkpoint-", "MANIFEST-"].iter().any(|kind| name.starts_with(kind)) || name.ends_with(".sst")
    });
    for _ in 0..100 {
        let path = candidates.choose(rng).context("the node has no files")?;
        let content = std::fs::read(path)?;
        // A segment is preallocated, and nobody would notice a change in its unused end.
        let blocks =
            content.chunks(BLOCK).rposition(|block| *block != [0; BLOCK][..block.len()]).map_or(0, |last| last + 1);
        let used = &content[..content.len().min(blocks * BLOCK)];
        let (offset, new) = match blocks {
            1.. if flip => {
                let offset = rng.random_range(0..=used.iter().rposition(|byte| *byte != 0).unwrap_or(0));
                (offset, vec![used[offset] ^ 1 << rng.random_range(0..8)])
            }
            3.. => {
                let [from, to] = [(); 2].map(|()| rng.random_range(0..blocks - 1) * BLOCK);
                (to, used[from..from + BLOCK].to_vec())
            }
            _ => continue,
        };
        let old = used[offset..offset + new.len()].to_vec();
        if old != new {
            return Ok(Patch { path: path.clone(), offset: offset as u64, old, new });
        }
    }
    bail!("the node has no file that is large enough")
}

/// All files below `directory`, sorted.
fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        found.extend(if path.is_dir() { files(&path)? } else { vec![path] });
    }
    found.sort();
    Ok(found)
}
