//! Sections: the parts of the checkpoints of the catalog and the data groups.
//!
//! ```text
//!  tag u8 │ version u8 │ length u32 LE │ payload │ tag …     tags ascend; a section with its default value is omitted
//! ```
//! Invariant: a tag never gets a second meaning. The order of fields in a section is its format, so another order needs
//! a new version of that section. A section written by a newer version is refused, not skipped.
//!
//! Not here: the list of sections (`catalog/checkpoint.rs`, `group/checkpoint.rs`).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::versioned::{self, DecodeError};

/// All sections still have their first version.
const SECTION_VERSION: u8 = 1;

/// Appends a section, unless it has its default value. Tags must ascend.
pub(crate) fn write<T: Serialize + Default + PartialEq>(out: &mut Vec<u8>, tag: u8, section: &T) {
    if *section == T::default() {
        return;
    }
    let payload = versioned::encode(&[], section);
    let length = u32::try_from(payload.len()).expect("a section is far below 4 GiB");
    out.extend([tag, SECTION_VERSION]);
    out.extend(length.to_le_bytes());
    out.extend(payload);
}

/// A checkpoint's sections, not decoded yet.
pub(crate) struct Sections<'a>(BTreeMap<u8, &'a [u8]>);

impl<'a> Sections<'a> {
    /// Splits `bytes` into sections. `known` are the tags that this version can read.
    pub(crate) fn split(bytes: &'a [u8], known: RangeInclusive<u8>) -> Result<Sections<'a>, DecodeError> {
        let malformed = DecodeError::Malformed { bytes: bytes.len() };
        let (mut found, mut rest) = (BTreeMap::new(), bytes);
        while !rest.is_empty() {
            let Some((&[tag, version, a, b, c, d], after)) = rest.split_first_chunk() else { return Err(malformed) };
            if !known.contains(&tag) || version != SECTION_VERSION {
                return Err(DecodeError::UnknownSection { found: tag });
            }
            let length = u32::from_le_bytes([a, b, c, d]) as usize;
            let Some((payload, after)) = after.split_at_checked(length) else { return Err(malformed) };
            if found.last_key_value().is_some_and(|(last, _)| *last >= tag) {
                return Err(malformed);
            }
            found.insert(tag, payload);
            rest = after;
        }
        Ok(Sections(found))
    }

    /// The section with this tag, or its default if it was omitted.
    pub(crate) fn read<T: DeserializeOwned + Default>(&self, tag: u8) -> Result<T, DecodeError> {
        self.0.get(&tag).map_or_else(|| Ok(T::default()), |payload| versioned::decode_body(payload))
    }
}
