//! Takes the object store away. In a run with this fault, nodes evict records as soon as they can.

use std::fs;

use anyhow::{Result, ensure};

use super::Turn;
use crate::harness::history::Effect;
use crate::harness::testbed::{BUCKET, retry};

/// Leaves an empty directory in its place, as a lost mount does. What nodes write there is lost when the mount returns.
pub(super) async fn unmount(turn: &mut Turn<'_>) -> Result<Effect> {
    let (client, bucket) = (&turn.testbed.client, turn.testbed.scratch.join(BUCKET));
    let (away, mount_point) = (bucket.with_extension("away"), tempfile::tempdir_in(&turn.testbed.scratch)?);
    turn.target = "the object store".into();
    let objects = retry("a first object", || async {
        let objects: u64 = client.storage().await?.streams.iter().map(|stream| stream.objects).sum();
        ensure!(objects > 0, "nothing is uploaded");
        Ok(objects)
    });
    let count = objects.await?;
    fs::rename(&bucket, &away)?;
    fs::create_dir(&bucket)?;
    turn.hold().await;
    let noticed = retry("the nodes to notice", || async {
        ensure!(!client.storage().await?.node_errors.is_empty(), "no node reports an error");
        Ok(())
    });
    let noticed = noticed.await;
    fs::rename(&bucket, mount_point.path().join(BUCKET))?;
    fs::rename(&away, &bucket)?;
    noticed.map(|()| Effect { count, unit: "objects out of reach".into() })
}
