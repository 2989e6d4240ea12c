//! The messages of reads that stay in their zone.

use braid_proto::v1;
use braid_stream::ids::NodeId;
use braid_stream::iterator::IteratorKind;
use bytes::Bytes;
use prost::Message;
use tonic::metadata::MetadataMap;

use super::records::{EventEncoder, from_event};
use crate::call::{Error, Event, Omission, Omitted};
use crate::read::{Accepted, StoredRecords};

/// The metadata key of an [`Omission`]. An older leader ignores it, and returns the records.
const OMISSION: &str = "braid-omit";

pub fn add_omission(metadata: &mut MetadataMap, Omission { replica, window }: Omission) {
    metadata.insert(OMISSION, format!("{replica},{window}").parse().expect("digits are valid metadata"));
}

pub fn find_omission(metadata: &MetadataMap) -> Option<Omission> {
    let (replica, window) = metadata.get(OMISSION)?.to_str().ok()?.split_once(',')?;
    Some(Omission { replica: NodeId(replica.parse().ok()?), window: window.parse().ok()? })
}

pub fn to_omitted(omitted: Option<Omitted>) -> Bytes {
    omitted.map(|omitted| postcard::to_vec(&omitted).expect("numbers can be encoded").into()).unwrap_or_default()
}

pub fn from_omitted(bytes: &[u8]) -> Result<Option<Omitted>, Error> {
    if bytes.is_empty() {
        return Ok(None);
    }
    postcard::from_bytes(bytes).map(Some).map_err(Error::lost)
}

/// A replica's reply with the omitted records.
pub fn to_reply(records: StoredRecords) -> Bytes {
    let event = Event { records, omitted: None, gap: None, continuation: None, behind_ms: 0, ended: None };
    let accepted = Accepted { metadata: true, compressed: true };
    EventEncoder::new(IteratorKind::TrimHorizon, Some(accepted)).encode(event).encode_to_vec().into()
}

pub fn from_reply(reply: Bytes) -> Result<StoredRecords, Error> {
    let event = v1::SubscribeToShardEvent::decode(reply).map_err(Error::lost)?;
    Ok(from_event(event)?.records)
}
