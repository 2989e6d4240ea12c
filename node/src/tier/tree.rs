//! Lists all objects below some [manifests](braid_stream::tier::manifest), wherever these are read from: the bucket, a node or a backup.

use std::mem;

use braid_stream::tier::Object;
use braid_stream::tier::manifest::{Listing, Manifest};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::ObjectError;

/// Manifests that are read at once.
const AT_ONCE: usize = 16;

/// The result of a [walk](Tree::walk).
#[derive(Default)]
pub struct Tree {
    /// The objects with records, and the manifests that were read or skipped. Sorted by id.
    pub files: Vec<Object>,
    /// The manifests that are missing or corrupt. The objects below them are unknown.
    pub lost: Vec<(Manifest, ObjectError)>,
}

impl Tree {
    /// Calls `read` for each manifest in and below `root`. To skip a manifest, `read` returns an empty listing. Its inner error says
    /// that the manifest is lost, and its outer error ends the walk.
    pub async fn walk<E, Read>(root: Listing, read: impl Fn(Manifest) -> Read) -> Result<Tree, E>
    where
        Read: Future<Output = Result<Result<Listing, ObjectError>, E>>,
    {
        let mut tree = Tree { files: root.objects, lost: Vec::new() };
        let mut unread = root.manifests;
        while !unread.is_empty() {
            let manifests = mem::take(&mut unread);
            let reads = Vec::from_iter(manifests.iter().copied().map(&read));
            let listings: Vec<_> = stream::iter(reads).buffered(AT_ONCE).try_collect().await?;
            for (manifest, listing) in manifests.into_iter().zip(listings) {
                match listing {
                    Ok(listing) => {
                        tree.files.push(manifest.file);
                        tree.files.extend(listing.objects);
                        unread.extend(listing.manifests);
                    }
                    Err(error) => tree.lost.push((manifest, error)),
                }
            }
        }
        tree.files.sort_unstable_by_key(|file| file.id);
        Ok(tree)
    }
}
