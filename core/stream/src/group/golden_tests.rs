//! Golden bytes of a data group's checkpoint, and of a manifest.

use super::{Group, Head};
use crate::golden::{assert_all_sections, assert_golden, sample, section_samples};
use crate::level::Level;
use crate::tier::manifest::Listing;

#[test]
fn checkpoint() {
    let empty = Group { head: sample(), ..Group::new(sample()) };
    let mut checkpoints = section_samples! { Group, empty;
        head, shards, gone, settings, tables, producers, consumers, only_producers, consumers.idle,
        tables.settings, tables.tokens, consumers.incarnations, consumers.commits, tables.device_tokens, extents,
        slots, device_store, tier, staged, tier.manifests, tier.losses,
    };
    assert_all_sections(&checkpoints, Group::decode);

    let (shards, gone, settings) = sample();
    let flat = Group { head: Head { level: Level::FIRST, ..sample() }, shards, gone, settings, ..empty };
    assert_eq!(Group::decode(&flat.encode()).as_ref(), Ok(&flat));
    checkpoints.insert("level-1".into(), flat.encode());
    assert_golden("data-group-checkpoint.txt", &checkpoints);
}

#[test]
fn manifest() {
    let listing: Listing = sample();
    assert_eq!(Listing::decode(&listing.encode()).as_ref(), Ok(&listing));
    assert_golden("manifest.txt", &[("listing".to_owned(), listing.encode().into())].into());
}
