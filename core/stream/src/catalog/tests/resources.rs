//! The catalog's rules for resources.

use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;
use crate::limits::RESOURCES_MAX;

fn ready() -> Catalog {
    let mut catalog = active();
    catalog.apply(&set_level(Level::RESOURCES)).unwrap();
    catalog
}

pub(super) fn with_resource() -> Catalog {
    let mut catalog = ready();
    catalog.apply(&create("a", new(1, "orders"))).unwrap();
    catalog
}

fn key(text: &str) -> ResourceKey {
    ResourceKey::new("delivery", name(text))
}

fn change(text: &str, change: ResourceChange) -> CatalogCommand {
    CatalogCommand::ChangeResource(ChangeResource { at_ms: 30_000, key: key(text), change })
}

fn new(request: u8, source: &str) -> CreateResource {
    CreateResource {
        request: RequestDigest([request; 16]),
        uid: ResourceUid(request.into()),
        definition: Definition::default(),
        tags: BTreeMap::new(),
        paused: false,
        source: name(source),
        owns_source: false,
        error_stream: None,
        output_stream: None,
        start_ms: 0,
    }
}

fn create(text: &str, create: CreateResource) -> CatalogCommand {
    change(text, ResourceChange::Create(Box::new(create)))
}

fn update(request: u8, uid: u64, if_version: u64) -> CatalogCommand {
    let (request, uid, definition) = (RequestDigest([request; 16]), ResourceUid(uid), Definition::default());
    change("a", ResourceChange::Update(Box::new(UpdateResource { request, uid, if_version, definition })))
}

fn resource_commands() -> impl Strategy<Value = CatalogCommand> {
    let stream = || select(&["orders", "own", "orders.a.errors", "own.b.errors", "other/orders"][..]);
    prop_oneof![
        4 => ("[abc]", 0..3u8, stream(), any::<bool>(), option::of(stream()), option::weighted(0.2, stream())).prop_map(
            |(text, request, source, owns_source, errors, output)| {
                let (error_stream, output_stream) = (errors.map(name), output.map(name));
                create(&text, CreateResource { owns_source, error_stream, output_stream, ..new(request, source) })
            }
        ),
        2 => "[abc]".prop_map(|text| change(&text, ResourceChange::Delete)),
        1 => (0..5u8, 0..3u64, 0..3u64).prop_map(|(request, uid, version)| update(request, uid, version)),
        1 => stream().prop_map(delete_stream),
        1 => stream().prop_map(|text| create_stream(text, 1, RETENTION_MS_DEFAULT)),
        2 => (1..8u32).prop_map(stream_dropped),
        1 => (option::of(0..5u32), option::of(4..12u32)).prop_map(|(streams, shards)| {
            CatalogCommand::SetQuota(SetQuota { namespace: String::new(), quota: Quota { streams, shards } })
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_resource_and_its_streams_change_together_or_not_at_all(commands in vec(resource_commands(), 1..40)) {
        let mut catalog = ready();
        for command in &commands {
            let before = catalog.clone();
            if catalog.apply(command).is_err() {
                prop_assert_eq!(&before, &catalog, "a refusal changed something");
            }
            prop_assert_eq!(catalog.check(), vec![], "after {:?}", command);
        }
        prop_assert_eq!(&Catalog::decode(&catalog.encode()).unwrap(), &catalog);
    }
}

#[test]
fn a_retry_has_no_second_effect_and_a_stale_update_none() {
    let mut catalog = with_resource();
    for command in [update(2, 1, 1), update(2, 1, 1), create("a", new(1, "orders"))] {
        catalog.apply(&command).unwrap();
    }
    assert_eq!(catalog.resources()[&key("a")].version, 2);
    let conflict = ResourceError::VersionConflict { key: key("a"), current: 2, expected: 1 };
    assert_eq!(catalog.apply(&update(3, 1, 1)), Err(conflict.into()));
    assert_eq!(catalog.apply(&update(3, 9, 2)), Err(ResourceError::NotFound(key("a")).into()), "it is for a namesake");
}

#[test]
fn long_names_stay_distinct_up_to_the_limit_of_resources() {
    let mut catalog = ready();
    let long = |nth: usize| format!("{nth:x>128}");
    for nth in 0..RESOURCES_MAX {
        catalog.apply(&create(&long(nth), new(1, "orders"))).unwrap();
    }
    assert_eq!(catalog.streams().len(), 1 + RESOURCES_MAX);
    assert_eq!(catalog.apply(&create("more", new(1, "orders"))), Err(ResourceError::TooMany.into()));
    let group = key(&long(0)).consumer_group(ResourceUid(7));
    assert_eq!(ResourceKey::parse_consumer_group(&group), Some(("delivery", ResourceUid(7))));
    assert_eq!(ResourceKey::parse_consumer_group(&consumer("braid.delivery.a.7")), None);
}
