//! What version 2 of the journal adds to a batch's header, stored so that an agent that knows only version 1 still opens it.
//!
//! ```text
//!  the last of the header's files: no path, closed, at offset 0, and in place of its first bytes:  version=2 | postcard
//! ```
//! Such an agent takes the entry for a deleted archive. It copies the entry into its own batches for a while, so an extension counts
//! only in a batch of the run that has written it.

use serde::{Deserialize, Serialize};

use crate::batch::{Header, LATER_RELEASE};
use crate::content::Position;
use crate::tail::{End, FileState, Lineage};
use crate::tracker::History;

const VERSION: u8 = 2;

#[derive(Serialize, Deserialize)]
struct Extension {
    run: u128,
    scanned_ns: u64,
    history: History,
    /// One for each of the header's files.
    lineages: Vec<Lineage>,
}

/// The header as version 1 stores it.
pub fn embed(header: &Header) -> Header {
    let mut stored = header.clone();
    if let Some(scanned_ns) = header.scanned_ns {
        let lineages = header.files.iter().map(|file| file.lineage.clone()).collect();
        let extension = Extension { run: header.run, scanned_ns, history: header.history.clone(), lineages };
        let mut position = Position::default();
        position.head = postcard::to_vec(&(VERSION, &extension)).expect("an extension can be encoded");
        stored.files.push(FileState { position, is_closed: true, ..FileState::default() });
    }
    stored
}

pub fn extract(mut header: Header) -> Result<Header, &'static str> {
    let entry = header.files.extract_if(.., |file| file.path.is_empty()).last();
    let extension: Option<Extension> = match entry.as_ref().map(|entry| &entry.position.head[..]) {
        None => None,
        Some([VERSION, rest @ ..]) => Some(postcard::from_bytes(rest).map_err(|_| "its extension is malformed")?),
        Some(_) => return Err(LATER_RELEASE),
    };
    match extension.filter(|extension| extension.run == header.run) {
        Some(extension) if extension.lineages.len() != header.files.len() => return Err("its extension is malformed"),
        Some(Extension { scanned_ns, history, lineages, .. }) => {
            (header.scanned_ns, header.history) = (Some(scanned_ns), history);
            header.files.iter_mut().zip(lineages).for_each(|(file, lineage)| file.lineage = lineage);
        }
        // Version 1 doesn't say for how long a rotated file was quiet.
        None => {
            let ended = header.files.iter_mut().filter(|file| file.is_rotated && file.unread_bytes() == 0);
            ended.for_each(|file| file.lineage.end = End::Seen);
        }
    }
    Ok(header)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use data_encoding::HEXLOWER;

    use super::*;
    use crate::batch::Batch;
    use crate::batch::tests::batch;
    use crate::gaps::{Cause, Gap};
    use crate::naming::{Bound, Naming, Template};

    fn extended() -> Batch {
        let mut batch = batch(1);
        let causes = [
            Cause::Vanished { offset: 1 },
            Cause::Truncated { offset: 2 },
            Cause::Lost { bytes: 3 },
            Cause::Compressed,
            Cause::Unidentified,
        ];
        let gaps = causes.map(|cause| Gap { id: 7, path: "/a".into(), log: "/l".into(), noticed_ms: 8, cause }).into();
        let template = Template::new(Path::new("/t.log"), Path::new("/t-1.log")).unwrap();
        let first = Bound { since_ns: 4, modified_ns: 5, timestamp: Some("2026".into()) };
        batch.header.history = History { namings: vec![Naming { log: "/l".into(), template, first }], gaps };
        batch.header.scanned_ns = Some(6);
        let lineage = |end| Lineage { log: Some("/l".into()), target: Some("/t.log".into()), end, seen_ns: 9 };
        let file = |end| FileState { lineage: lineage(end), ..batch.header.files[0].clone() };
        batch.header.files = [End::Unknown, End::Seen, End::Gap(7)].map(file).into();
        batch
    }

    #[test]
    fn an_extended_batch_has_golden_bytes() {
        let golden = "425241494441470107010000eabcf07f0b47ae7e022f2a00017380020902000400022f6100000606610a620a630ab4c4\
                      8de1f0dbfaa61a00000007000001000000022f6100000606610a620a630ab4c48de1f0dbfaa61a000000070000010000\
                      00022f6100000606610a620a630ab4c48de1f0dbfaa61a00000007000001000000000000008a01028002060100022f6c\
                      012f02742d0123042e6c6f670405010432303236050700022f6100022f6c0800010700022f6100022f6c080102070002\
                      2f6100022f6c0802030700022f6100022f6c08030700022f6100022f6c0804030100022f6c0100062f742e6c6f670009\
                      0100022f6c0100062f742e6c6f6701090100022f6c0100062f742e6c6f67020709000000000000000001000e00000022\
                      7c83bd0787f7a604000000610a620a02000000630a";
        let batch = extended();
        assert_eq!(HEXLOWER.encode(&[&batch.encode_start()[..], &batch.records].concat()), golden);
        assert_eq!(Batch::decode(1, HEXLOWER.decode(golden.as_bytes()).unwrap().into()), Ok(batch));
    }

    #[test]
    fn an_extension_that_an_older_agent_has_copied_is_dropped_and_a_later_one_refused() {
        let mut copied = Header { run: 1, ..embed(&extended().header) };
        (copied.scanned_ns, copied.history) = Default::default();
        let header = extract(copied.clone()).unwrap();
        assert_eq!((header.files.len(), header.scanned_ns, header.history), (3, None, History::default()));

        copied.files[3].position.head[0] += 1;
        assert_eq!(extract(copied), Err(LATER_RELEASE));
    }
}
