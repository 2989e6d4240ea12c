//! What a directory, the simulated bucket and S3 have in common: one suite that all of them pass.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use braid_env::bucket::sim::{Faults, SimBucket};
use braid_env::bucket::{Bucket, Directory, IfExists, WHOLE, folder_of};
use braid_s3::{Options, S3};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use crate::{address, options};

/// S3 returns at most 1,000 names in a page.
const MANY: usize = 1_005;

/// The bucket must be empty.
async fn conforms(bucket: &dyn Bucket) {
    a_missing_object_is_not_found(bucket).await;
    a_listing_has_only_the_folders_own_objects(bucket).await;
    a_get_returns_the_part_of_the_range_that_exists(bucket).await;
    a_put_replaces_the_whole_object(bucket).await;
    a_conditional_put_keeps_the_first_object(bucket).await;
    one_of_concurrent_conditional_puts_wins(bucket).await;
    a_rename_happens_once(bucket).await;
}

#[tokio::test]
async fn a_directory_conforms() {
    let home = tempfile::tempdir().unwrap();
    conforms(&Directory::confined(home.path().into(), "not/yet".into())).await;
    let directory = Directory::new(home.path().join("new/root")).in_background();
    conforms(&directory).await;
    long_listings_are_complete(&directory).await;
}

#[tokio::test(start_paused = true)]
async fn the_simulated_bucket_conforms() {
    let bucket = SimBucket::default();
    conforms(&bucket).await;
    long_listings_are_complete(&bucket).await;
}

#[tokio::test]
async fn seaweedfs_conforms() {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/pipeline-server"));
    let mut server = script.arg("seaweedfs").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let port = BufReader::new(server.stdout.as_mut().unwrap()).lines().next().expect("the server starts").unwrap();
    let endpoint = format!("http://127.0.0.1:{port}");
    conforms(&S3::new(&address("lake", &endpoint), options()).unwrap()).await;
    let below = S3::new(&address("lake/a path é/", &endpoint), Options { has_checksums: true, ..options() }).unwrap();
    conforms(&below).await;
    long_listings_are_complete(&below).await;
    // This closes the server's input, which stops it.
    server.wait().unwrap();
}

fn pieces(text: &str) -> Vec<Bytes> {
    text.split_inclusive(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

async fn put(bucket: &dyn Bucket, key: &str, text: &str) {
    bucket.create_folder(folder_of(key)).await.unwrap();
    bucket.put(key, pieces(text), IfExists::Replace).await.unwrap();
    bucket.sync(&[folder_of(key)]).await.unwrap();
}

async fn read(bucket: &dyn Bucket, key: &str) -> Bytes {
    bucket.get(key, WHOLE).await.unwrap()
}

async fn a_missing_object_is_not_found(bucket: &dyn Bucket) {
    for key in ["missing", "no/folder"] {
        for range in [WHOLE, 0..1] {
            assert_eq!(bucket.get(key, range).await.unwrap_err().kind(), ErrorKind::NotFound);
        }
        assert!(!bucket.exists(key).await.unwrap());
        assert!(bucket.list(key, "").await.unwrap().is_empty());
        assert!(bucket.list_page(key, "").await.unwrap().is_empty());
        bucket.delete(key).await.unwrap();
        bucket.sync(&[folder_of(key)]).await.unwrap();
    }
}

async fn a_listing_has_only_the_folders_own_objects(bucket: &dyn Bucket) {
    for key in ["top.json", "list/b", "list/a%2F ü", "list/ab", "list/z/below", "list-2/a"] {
        put(bucket, key, key).await;
    }
    assert_eq!(bucket.list("", "top").await.unwrap(), ["top.json"]);
    assert_eq!(bucket.list("list", "a").await.unwrap(), ["a%2F ü", "ab"]);
    assert_eq!(read(bucket, "list/a%2F ü").await, "list/a%2F ü");
    // Only a directory lists its folders.
    let objects = |names: Vec<String>| Vec::from_iter(names.into_iter().filter(|name| name != "z"));
    assert_eq!(objects(bucket.list("list", "").await.unwrap()), ["a%2F ü", "ab", "b"]);
    assert_eq!(objects(bucket.list_page("list", "aa").await.unwrap()), ["ab", "b"]);
    assert!(bucket.list("", "").await.unwrap().contains(&"top.json".to_owned()));
    assert_eq!(bucket.list_folders("list").await.unwrap(), ["z"]);
    assert!(bucket.list_folders("missing").await.unwrap().is_empty());

    bucket.delete("list/ab").await.unwrap();
    assert!(!bucket.exists("list/ab").await.unwrap());
    assert_eq!(bucket.list("list", "a").await.unwrap(), ["a%2F ü"]);
}

async fn a_get_returns_the_part_of_the_range_that_exists(bucket: &dyn Bucket) {
    put(bucket, "get/text", "one two").await;
    for (range, expected) in [(WHOLE, "one two"), (2..5, "e t"), (4..100, "two"), (7..9, ""), (50..60, "")] {
        assert_eq!(bucket.get("get/text", range).await.unwrap(), expected);
    }
    put(bucket, "get/empty", "").await;
    assert!(bucket.exists("get/empty").await.unwrap());
    assert_eq!(read(bucket, "get/empty").await, "");
    assert_eq!(bucket.get("get/empty", 0..1).await.unwrap(), "");
}

async fn a_put_replaces_the_whole_object(bucket: &dyn Bucket) {
    bucket.put_atomically("put/new/a", pieces("the longest text"), IfExists::Replace).await.unwrap();
    put(bucket, "put/new/a", "less text").await;
    assert_eq!(read(bucket, "put/new/a").await, "less text");
    bucket.put_atomically("put/new/a", pieces("a b"), IfExists::Replace).await.unwrap();
    assert_eq!(read(bucket, "put/new/a").await, "a b");
    assert_eq!(bucket.list("put/new", "").await.unwrap(), ["a"]);
}

async fn a_conditional_put_keeps_the_first_object(bucket: &dyn Bucket) {
    bucket.put_atomically("once/a", pieces("first"), IfExists::Fail).await.unwrap();
    bucket.put("once/b", pieces("first"), IfExists::Fail).await.unwrap();
    for key in ["once/a", "once/b"] {
        let error = bucket.put(key, pieces("second"), IfExists::Fail).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        let error = bucket.put_atomically(key, pieces("second"), IfExists::Fail).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert_eq!(read(bucket, key).await, "first");
    }
    assert_eq!(bucket.list("once", "").await.unwrap(), ["a", "b"]);
}

async fn one_of_concurrent_conditional_puts_wins(bucket: &dyn Bucket) {
    let texts = ["a", "b", "c", "d"];
    let results = join_all(texts.map(|text| bucket.put_atomically("race/key", pieces(text), IfExists::Fail))).await;
    let winners = Vec::from_iter(texts.into_iter().zip(results).filter_map(|(text, put)| put.is_ok().then_some(text)));
    assert_eq!(winners.len(), 1, "{winners:?}");
    assert_eq!(read(bucket, "race/key").await, winners[0]);
}

async fn a_rename_happens_once(bucket: &dyn Bucket) {
    for text in ["first", "second"] {
        put(bucket, "staged/file", text).await;
        assert!(bucket.rename("staged/file", "final/a=1%2F ü/file").await.unwrap());
        assert!(!bucket.exists("staged/file").await.unwrap());
        assert!(!bucket.rename("staged/file", "final/a=1%2F ü/file").await.unwrap());
        assert_eq!(read(bucket, "final/a=1%2F ü/file").await, text);
    }
}

async fn long_listings_are_complete(bucket: &dyn Bucket) {
    let names = Vec::from_iter((0..MANY).map(|number| format!("{number:04}")));
    bucket.create_folder("many").await.unwrap();
    let put = async |name| bucket.put(&format!("many/{name}"), pieces("x"), IfExists::Replace).await.unwrap();
    stream::iter(&names).for_each_concurrent(16, put).await;
    assert_eq!(bucket.list("many", "").await.unwrap(), names);
    let mut paged: Vec<String> = Vec::new();
    loop {
        let page = bucket.list_page("many", paged.last().map_or("", String::as_str)).await.unwrap();
        if page.is_empty() {
            break;
        }
        paged.extend(page);
    }
    assert_eq!(paged, names);
}

#[tokio::test]
async fn only_a_confined_directory_refuses_links() {
    let home = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("file"), "outside").unwrap();
    symlink(outside.path(), home.path().join("folder")).unwrap();
    symlink(outside.path().join("file"), home.path().join("file")).unwrap();
    let confined = Directory::confined(home.path().into(), "".into());
    for key in ["folder/file", "file"] {
        assert!(confined.get(key, WHOLE).await.is_err());
        assert!(confined.put(key, pieces("changed"), IfExists::Replace).await.is_err());
        assert_eq!(read(&Directory::new(home.path().into()), key).await, "outside");
    }
    assert_eq!(confined.get("../file", WHOLE).await.unwrap_err().to_string(), "a key leaves the directory");
}

/// A delivery recognizes its disk by a folder, so a put must not bring that back.
#[tokio::test]
async fn a_plain_put_creates_no_folder() {
    let home = tempfile::tempdir().unwrap();
    let put = Directory::new(home.path().into()).put("gone/file", pieces("text"), IfExists::Replace).await;
    assert_eq!(put.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn a_delayed_conditional_put_keeps_the_object_that_overtook_it() {
    let bucket = SimBucket::default();
    bucket.set_faults(Faults { delayed: 1_000, ..Faults::default() });
    bucket.put("key", pieces("late"), IfExists::Fail).await.unwrap_err();
    bucket.set_faults(Faults::default());
    bucket.put("key", pieces("first"), IfExists::Fail).await.unwrap();
    bucket.complete_delayed();
    assert_eq!(read(&bucket, "key").await, "first");
}
