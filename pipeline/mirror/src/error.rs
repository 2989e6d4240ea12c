//! Why a copy makes no progress. It always tries again: an operator may remove the cause at either site.

use std::fmt;

use braid_client::{ErrorKind, Reason};
use braid_stream::{Offset, ShardId};

/// The doctor looks for these words in a worker's report.
pub const PROMOTION_EXPIRED: &str = "the promotion has expired";

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Side {
    Source,
    Mirror,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum MirrorError {
    #[error("{side}: {error}")]
    Call { side: Side, error: braid_client::Error },
    /// A shard is moving, for example.
    #[error("{0}")]
    NotYet(&'static str),
    #[error(
        "a stream of this name exists here, and is no mirror of the source. Delete it, or choose a --prefix. After a forced \
         promotion of the other site, first save its own records: `braid mirror fence`"
    )]
    Occupied,
    #[error("it is a loop: the source is in this cluster, or is a mirror of a stream here")]
    Loop,
    #[error(
        "the source is in another cluster than the one that was copied, or was restored from a backup. Promote the mirror with \
         --force, or delete the stream here to copy it afresh"
    )]
    OtherCluster,
    #[error(
        "the source was deleted and created again. Promote the mirror with --force, or delete the stream here to copy the new one"
    )]
    Recreated,
    #[error(
        "{} here has diverged from the source: {why}. Save what only this site has with `braid mirror fence`, and then delete \
         the stream here to copy it afresh",
        ShardId::name_of(*shard)
    )]
    Diverged { shard: u32, why: &'static str },
    #[error(
        "gap: the source no longer has the records of {} at offsets {from} to {}",
        ShardId::name_of(*shard),
        to.0 - 1
    )]
    Gap { shard: u32, from: Offset, to: Offset },
    #[error(
        "gap: {} is past its retention at the source, and was not copied to its end. Promote the mirror with --force, or delete \
         the stream here to copy it afresh",
        ShardId::name_of(*shard)
    )]
    Forgotten { shard: u32 },
    #[error("the source was deleted. Delete the stream here, or keep it with `braid mirror promote --force --stream`")]
    Deleted,
    #[error(
        "{} before the source was fenced, and the copy goes on. Promote it again. To call it off, delete the mirror and create it \
         again, which copies nothing twice",
        PROMOTION_EXPIRED
    )]
    PromotionExpired,
    #[error(
        "{0} has yet to read records that this site had removed before it learned of the source's longer retention. Let it \
         catch up at the source, or move it past them. Then promote the mirror again, without --force"
    )]
    ReaderBehind(String),
    #[error("the checkpoints of KCL application {0} belong to another stream")]
    ForeignCheckpoints(String),
    #[error(
        "the lease table {0} here has checkpoints that are not known to be this stream's. If no application here needs them, \
         delete that table with DynamoDB's DeleteTable. Otherwise run the mirror without --kcl {0}"
    )]
    TableInUse(String),
}

impl MirrorError {
    /// Whether waiting alone will not help.
    pub fn is_lasting(&self) -> bool {
        match self {
            MirrorError::Call { error, .. } => self.is_denied() || error.kind() == ErrorKind::InvalidArgument,
            MirrorError::NotYet(_) => false,
            _ => true,
        }
    }

    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, MirrorError::Call { error, .. } if error.reason() == Some(Reason::PermissionDenied))
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "at the source",
            Side::Mirror => "in this cluster",
        })
    }
}
