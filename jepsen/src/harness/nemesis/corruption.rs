//! Corrupts a file of one node while the node is down. The node must repair it from its peers, and never serve it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{Fault, Turn};
use crate::harness::history::Effect;

const BLOCK: usize = 4096;

pub(super) async fn corrupt(fault: Fault, turn: &mut Turn<'_>) -> Result<Effect> {
    let node = turn.testbed.node(turn.victim());
    node.kill().await;
    let (data_dir, mut rng) = (node.data_dir.clone(), ChaCha8Rng::from_rng(&mut turn.rng));
    let (place, count) = tokio::task::spawn_blocking(move || match fault {
        Fault::LostIndex => delete_index(&data_dir),
        _ => overwrite(&data_dir, fault == Fault::BitFlip, &mut rng),
    })
    .await??;
    turn.target += &format!(", {place}");
    node.start(&turn.testbed.plan.braid).await;
    Ok(Effect { count, unit: if fault == Fault::LostIndex { "files deleted" } else { "bytes changed" }.into() })
}

fn delete_index(data_dir: &Path) -> Result<(String, u64)> {
    let index = data_dir.join("index");
    let count = files(&index)?.len() as u64;
    std::fs::remove_dir_all(index)?;
    Ok(("index/".into(), count))
}

/// Flips a bit, or copies a block over another one. Returns the place, and the number of bytes that changed.
fn overwrite(data_dir: &Path, flip: bool, rng: &mut impl Rng) -> Result<(String, u64)> {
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
        let changed = new.iter().zip(&used[offset..]).filter(|(new, old)| new != old).count();
        if changed > 0 {
            let file = File::options().write(true).open(path)?;
            file.write_all_at(&new, offset as u64)?;
            file.sync_all()?;
            return Ok((format!("{} at byte {offset}", path.strip_prefix(data_dir)?.display()), changed as u64));
        }
    }
    Ok(("no file is large enough".into(), 0))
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
