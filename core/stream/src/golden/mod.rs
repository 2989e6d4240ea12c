//! Golden bytes of every command and checkpoint section, in `core/stream/golden/`.
//!
//! Postcard is positional: reordering fields or variants passes every round-trip test, and corrupts stored data. So each
//! format is encoded from [samples](sample) and compared with a file. A line has the sample's name and its bytes in hex.
//!
//! Invariant: a line is never changed or removed. A new variant, command tag or section tag fails until it has a line.

mod commands;
mod mirror_calls;
mod sample;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::versioned::DecodeError;
pub(crate) use sample::{sample, samples};

/// Encoded samples, by name.
pub(crate) type Encodings = BTreeMap<String, Bytes>;

/// Compares `encodings` with a golden file. With `WRITE_GOLDEN` in the environment, adds the lines that are missing.
#[allow(clippy::disallowed_methods)] // the file belongs to the tests, not to a node
pub(crate) fn assert_golden(file: &str, encodings: &Encodings) {
    let path = format!("{}/golden/{file}", env!("CARGO_MANIFEST_DIR"));
    let golden = std::fs::read_to_string(&path).expect("the golden file exists");
    let golden: BTreeSet<String> = golden.lines().map(str::to_owned).collect();
    let hex = |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let current: BTreeSet<String> = encodings.iter().map(|(name, bytes)| format!("{name} {}", hex(bytes))).collect();
    let (lost, new) = (&golden - &current, &current - &golden);
    assert!(
        lost.is_empty(),
        "a stored format has changed. Undo that, and add a variant, command or section at a new feature level. (Samples \
         depend on names: give a renamed field its old name with #[serde(rename)].)\n{file}: {lost:#?}\nnow: {new:#?}"
    );
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        return std::fs::write(path, Vec::from_iter(current).join("\n") + "\n").expect("the golden file is writable");
    }
    assert!(new.is_empty(), "{file} lacks {new:#?}\nTo add them: WRITE_GOLDEN=1 ./scripts/test -p braid-stream golden");
}

/// Asserts that every section that `decode` knows occurs in one of the checkpoints.
pub(crate) fn assert_all_sections<T>(checkpoints: &Encodings, decode: fn(&[u8]) -> Result<T, DecodeError>) {
    let mut sampled = BTreeSet::new();
    let mut version = 0;
    for checkpoint in checkpoints.values() {
        version = checkpoint[0];
        let mut rest = &checkpoint[1..];
        while let Some((&[tag, _, length @ ..], payload)) = rest.split_first_chunk::<6>() {
            sampled.insert(tag);
            rest = &payload[u32::from_le_bytes(length) as usize..];
        }
    }
    let is_known =
        |tag: &u8| !matches!(decode(&[version, *tag, 1, 0, 0, 0, 0]), Err(DecodeError::UnknownSection { .. }));
    let known: BTreeSet<u8> = (0..=u8::MAX).filter(is_known).collect();
    assert_eq!(sampled, known, "add the new section to this test's list");
}

/// The checkpoints of `$base` with each sample of each of the listed fields. Asserts that they decode to the same state.
macro_rules! section_samples {
    ($state:ident, $base:expr; $($($field:ident).+,)*) => {{
        let mut checkpoints = $crate::golden::Encodings::new();
        $(for (choices, section) in $crate::golden::samples() {
            let mut state = $base.clone();
            state.$($field).+ = section;
            assert_eq!($state::decode(&state.encode()).as_ref(), Ok(&state));
            checkpoints.insert([$(stringify!($field)),+].join(".") + &choices, state.encode());
        })*
        checkpoints
    }};
}
pub(crate) use section_samples;
