//! On which groups a stream's shards start.

use super::*;
use crate::catalog_command::SetPacking;

/// Three nodes with six groups.
fn packing(shards_per_group: u32) -> Catalog {
    let mut catalog = Catalog::new();
    let nodes = [init(Settings::default()), put_node(1, 1, "a"), put_node(2, 1, "b"), put_node(3, 1, "c")];
    let groups = (1..=6).map(|group| create_group(group, &[1, 2, 3]));
    let packing = [set_level(Level::PACKING), CatalogCommand::SetPacking(SetPacking { shards_per_group })];
    for command in nodes.into_iter().chain(groups).chain(packing) {
        catalog.apply(&command).unwrap();
    }
    catalog
}

/// The group of each of the new stream's shards.
fn create(catalog: &mut Catalog, text: &str, shards: u32, limits: LimitOverrides) -> Vec<u32> {
    let CatalogCommand::CreateStream(create) = create_stream(text, shards, RETENTION_MS_DEFAULT) else {
        unreachable!()
    };
    catalog.apply(&CatalogCommand::CreateStream(CreateStream { limits, ..create })).unwrap();
    catalog.stream(&name(text)).unwrap().shards.values().map(|shard| shard.group.0).collect()
}

/// The groups of the children of the first stream's change.
fn reshard(catalog: &mut Catalog, shapes: &[Reshape]) -> Vec<u32> {
    catalog.apply(&stream_opened(1)).unwrap();
    catalog.apply(&begin_reshard(1, 20_000, shapes)).unwrap();
    let Some(Change::Reshard(steps)) = catalog.change(StreamId(1)) else { panic!("it has begun") };
    steps.iter().flat_map(|step| step.children.values()).map(|child| child.group.0).collect()
}

#[test]
fn a_stream_gets_as_many_groups_as_its_limits_need_and_the_next_one_gets_others() {
    let mut catalog = packing(4);
    assert_eq!(create(&mut catalog, "small", 4, LimitOverrides::default()), [1, 1, 1, 1]);
    assert_eq!(create(&mut catalog, "larger", 5, LimitOverrides::default()), [2, 3, 2, 3, 2]);
    let doubled = LimitOverrides { write_records_per_s: Some(2_000), ..LimitOverrides::default() };
    assert_eq!(create(&mut catalog, "raised", 3, doubled), [4, 5, 4]);
    assert_eq!(create(&mut catalog, "huge", 30, LimitOverrides::default()), [1, 2, 3, 4, 5, 6].repeat(5));
}

#[test]
fn children_stay_in_their_streams_group_until_that_is_full() {
    let split = [Reshape::Split { shard: 0, at: HashKey(1) }];
    for (shards, children) in [(3, [1, 1]), (4, [2, 2])] {
        let mut catalog = packing(4);
        create(&mut catalog, "orders", shards, LimitOverrides::default());
        assert_eq!(reshard(&mut catalog, &split), children);
    }
}

#[test]
fn a_stream_from_before_the_setting_stays_where_it_is_and_packs_as_it_is_resharded() {
    let mut catalog = packing(0);
    assert_eq!(create(&mut catalog, "orders", 3, LimitOverrides::default()), [1, 2, 3]);
    catalog.apply(&CatalogCommand::SetPacking(SetPacking { shards_per_group: 128 })).unwrap();
    let mut restarted = Catalog::decode(&catalog.encode()).unwrap();
    assert_eq!(reshard(&mut restarted, &[Reshape::Merge { shard: 0, adjacent: 1 }]), [3]);
}
