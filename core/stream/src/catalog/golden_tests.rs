//! Golden bytes of the catalog's checkpoint.

use super::{Catalog, Head};
use crate::golden::{assert_all_sections, assert_golden, sample, section_samples};
use crate::level::Level;

#[test]
fn checkpoint() {
    let empty = Catalog { head: sample(), ..Catalog::default() };
    let mut checkpoints = section_samples! { Catalog, empty;
        head, members, replicas, streams, changes, attributes, former, access, stream_keys, quotas, only_producers,
        safeguards, resources, packing, shard_moves, topology, procedures, homes, storage, documents, storage.tenancy,
        access.roles, storage_quotas, write_modes, warm_streams, mirrors,
    };
    assert_all_sections(&checkpoints, Catalog::decode);

    let (members, replicas, streams, changes, attributes) = sample();
    let head = Head { level: Level::FIRST, ..sample() };
    let flat = Catalog { head, members, replicas, streams, changes, attributes, ..empty };
    assert_eq!(Catalog::decode(&flat.encode()).as_ref(), Ok(&flat));
    checkpoints.insert("level-1".into(), flat.encode());
    assert_golden("catalog-checkpoint.txt", &checkpoints);
}
