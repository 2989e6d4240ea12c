//! Has each replica read the log entries that have no readable records: the catalog's, and a data group's trimmed ones.
//!
//! The scrub reads only full segments, and a quiet group never fills its last one. Without this, corruption there would stay unnoticed
//! until a restart, and then keep the replica closed.
//!
//! Deliberately absent: a comparison. Each replica purges these entries at its own time, and the states show what they did.

use std::ops::Range;

use braid_log::ReadError;
use serde::{Deserialize, Serialize};

use super::protocol::Request;
use super::records::{PIECE_BYTES, read};
use super::{Fault, Step};
use crate::peer::Refusal;
use crate::replication::GroupReplica;

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    /// The requested entries before `end` are intact, or the replica does not have them. It has read `bytes`.
    Intact { end: u64, bytes: u64 },
    /// A checksum is wrong, and the replica repairs that.
    Corrupt(String),
}

impl Step<'_> {
    /// Checks the first piece of `entries`, with which the remaining entries begin, and removes it from them.
    pub(super) async fn check_piece(&mut self, entries: Range<u64>) {
        let request = Request::Checksums { entries: entries.clone() };
        let mut replies = self.ask_peers::<Reply>(request.clone()).await;
        let own = self.ask::<Reply>(self.me, request).await;
        replies.push((self.me, own));
        let mut checked_end = entries.end;
        let mut piece_bytes = 0;
        let mut is_corrupt = false;
        for (node, reply) in replies {
            match reply {
                Ok(Reply::Intact { end, bytes }) => {
                    checked_end = checked_end.min(end);
                    piece_bytes = bytes.max(piece_bytes);
                }
                Ok(Reply::Corrupt(why)) => {
                    is_corrupt = true;
                    self.exclude(node, Fault::Damaged, why);
                }
                Err(error) => self.exclude(node, Fault::Unchecked, error.to_string()),
            }
        }
        // The caller repeats the removed entries to see the repair, and the corrupt one may lie beyond another replica's piece.
        self.result.rest.start = if is_corrupt { entries.end } else { checked_end };
        self.result.bytes += piece_bytes;
    }
}

pub(super) async fn answer(replica: &GroupReplica, entries: Range<u64>) -> Result<Reply, Refusal> {
    match read(replica, entries.clone(), PIECE_BYTES).await {
        Ok(piece) => {
            let end = piece.last().map_or(entries.end, |last| last.id().index.next().0);
            Ok(Reply::Intact { end, bytes: piece.iter().map(|entry| entry.wire_len() as u64).sum() })
        }
        Err(ReadError::Purged { first_index }) => Ok(Reply::Intact { end: first_index.0, bytes: 0 }),
        Err(error) if error.segment().is_some() => Ok(Reply::Corrupt(error.to_string())),
        Err(error) => Err(error.into()),
    }
}
