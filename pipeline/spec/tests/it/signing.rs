//! Signed requests, and upserts that a column orders.

use braid_pipeline::*;
use braid_stream::level::Level;

use crate::specs::{check, delivery};

const SECRET: &str = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX";

fn level<S: Spec>(spec: &S) -> Level {
    Kind::named(S::KIND).unwrap().level(&check(spec, None).unwrap().spec)
}

fn endpoint(signed: bool) -> Delivery {
    delivery(Destination::Http(Http { url: "https://app.example".into(), signed, ..Http::default() }))
}

fn webhook(signed: bool) -> Trigger {
    let handler = Some(Handler::Webhook("https://app.example".into()));
    Trigger { stream: "s".into(), handler, signed, ..Trigger::default() }
}

fn upserts(version_column: &str, delete_older: bool) -> Delivery {
    let table = Postgres { url: "postgres://u@h/d".into(), table: "t".into(), ..Postgres::default() };
    let upsert =
        Upsert { key: vec!["k".into()], version_column: version_column.into(), delete_older, ..Upsert::default() };
    Delivery { upsert: Some(upsert), ..delivery(Destination::Postgres(table)) }
}

#[test]
fn only_a_signed_spec_takes_a_signing_secret_and_needs_its_level() {
    for (signed, expected) in [(false, Level::RESOURCES), (true, Level::ALERTS)] {
        assert_eq!(level(&endpoint(signed)), expected);
        assert_eq!(level(&webhook(signed)), expected);
        for checked in [check(&endpoint(signed), None), check(&webhook(signed), None)] {
            assert_eq!(checked.unwrap().uses.secrets.contains(&secret::SIGNING_SECRET), signed);
        }
    }
    let function = Trigger { handler: Some(Handler::Function("f".into())), ..webhook(true) };
    assert_eq!(check(&function, None).unwrap_err().field, "signed");
}

#[test]
fn a_signing_secret_is_one_or_two_standard_keys() {
    assert_eq!(Http::signing_keys(SECRET).unwrap(), [Vec::from_iter(0..24_u8)]);
    assert_eq!(Http::signing_keys(&format!("{SECRET} {SECRET}")).unwrap().len(), 2);
    let three = [SECRET; 3].join(" ");
    let too_long = format!("whsec_{}", "A".repeat(88));
    for text in ["", "whsec_", "whsec_AAAA", "whsec_!", &SECRET[6..], &three, &too_long] {
        assert!(Http::signing_keys(text).is_err(), "{text}");
    }
}

#[test]
fn a_version_column_is_for_postgres_and_never_changes() {
    assert_eq!(level(&upserts("", false)), Level::SOURCES);
    assert_eq!(level(&upserts("ts", false)), Level::ALERTS);
    assert_eq!(level(&upserts("k", true)), Level::ALERTS);
    let index = OpenSearch { url: "https://search.example".into(), index: "i".into(), ..OpenSearch::default() };
    let search = Delivery { destination: Some(Destination::OpenSearch(index)), ..upserts("ts", false) };
    let stored = check(&upserts("ts", false), None).unwrap().spec;
    for (field, spec, old) in [
        ("version_column", search, None),
        ("version_column", upserts("k", false), None),
        ("version_column", upserts("a\0", false), None),
        ("delete_older", upserts("", true), None),
        ("version_column", upserts("", false), Some(&stored[..])),
        ("version_column", upserts("other", false), Some(&stored[..])),
        ("delete_older", upserts("ts", true), Some(&stored[..])),
    ] {
        assert_eq!(check(&spec, old).unwrap_err().field, field);
    }
}

#[test]
fn specs_keep_their_bytes() {
    assert_eq!(Trigger { signed: true, ..Trigger::default() }.encode_to_vec(), b"\x90\x01\x01");
    assert_eq!(Http { signed: true, ..Http::default() }.encode_to_vec(), b"\x20\x01");
    assert_eq!(upserts("v", true).upsert.unwrap().encode_to_vec(), b"\n\x01k\x1a\x01v\x20\x01");
}
