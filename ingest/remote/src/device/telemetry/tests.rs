use std::fs;
use std::path::{Path, PathBuf};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::buffer::Buffer;
use super::frame::{Frame, Message, PAYLOAD_BYTES_MAX};
use super::request;

const NOW_MS: u64 = 1_800_000_000_000;
const BYTES_MAX: u64 = 1 << 20;

fn message(index: u64, bytes: usize) -> Message {
    Message { taken_ms: index, topic: "a/pump".into(), payload: vec![index as u8; bytes] }
}

fn open(directory: &Path) -> Buffer {
    Buffer::open(directory, BYTES_MAX, "pump").unwrap()
}

fn read_all(buffer: &mut Buffer) -> Vec<Frame> {
    std::iter::from_fn(|| Some(buffer.read().unwrap()).filter(|frames| !frames.is_empty())).flatten().collect()
}

fn last_segment(directory: &Path) -> PathBuf {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap()
}

#[test]
fn the_files_keep_their_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let mut buffer = open(directory.path());
    buffer.append(&[Message { taken_ms: 5, topic: "t".into(), payload: b"p".into() }]).unwrap();
    buffer.advance(0, 1, &[]).unwrap();
    let hex = |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes);
    let segment = fs::read(directory.path().join("00000000000000000000.log")).unwrap();
    assert_eq!(hex(&segment), "1400000036469c340000000000000000050000000000000001007470");
    let cursor = fs::read(directory.path().join("cursor")).unwrap();
    assert_eq!(hex(&cursor[4_096..4_124]), "01000000000000000000000000000000010000000000000099af4eee");
}

/// A power cut leaves any part of the last write, and may fill the rest with zeros or garbage.
#[test]
fn accepted_messages_survive_power_cuts_and_are_read_once() {
    for seed in 0..8 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut below = |limit: usize| rng.next_u32() as usize % limit;
        let directory = tempfile::tempdir().unwrap();
        let mut accepted = Vec::new();
        let mut sent = 0;
        for round in 0..12 {
            let mut buffer = open(directory.path());
            let sizes = [0, 20, 3_000, PAYLOAD_BYTES_MAX];
            let batch =
                Vec::from_iter((0..below(4) + 1).map(|index| message(round * 9 + index as u64, sizes[below(4)])));
            buffer.append(&batch).unwrap();
            accepted.extend(batch);
            let frames = read_all(&mut buffer);
            assert!(frames.iter().map(|frame| &frame.message).eq(&accepted[sent..]), "seed {seed}");
            assert!(frames.iter().map(|frame| frame.number).eq(sent as u64..accepted.len() as u64));
            let before = std::mem::replace(&mut sent, accepted.len() - below(frames.len().min(2)));
            buffer.advance(before as u64, sent as u64, &[]).unwrap();

            let mut torn = Vec::new();
            message(99, 500).encode(accepted.len() as u64, &mut torn);
            let kept = below(torn.len() - 1);
            torn[kept..].fill([0, 0xab][below(2)]);
            torn.truncate(kept + below(torn.len() - kept));
            let path = last_segment(directory.path());
            fs::write(&path, [fs::read(&path).unwrap(), torn].concat()).unwrap();
        }
    }
}

#[test]
fn a_torn_cursor_falls_back_to_the_one_before() {
    let directory = tempfile::tempdir().unwrap();
    let mut buffer = open(directory.path());
    buffer.append(&[message(0, 1), message(1, 1), message(2, 1)]).unwrap();
    let frames = read_all(&mut buffer);
    buffer.advance(0, 1, &[]).unwrap();
    buffer.advance(1, 2, &[(frames[1].clone(), "why".into())]).unwrap();
    let path = directory.path().join("cursor");
    let mut slots = fs::read(&path).unwrap();
    slots[17] ^= 1;
    fs::write(&path, slots).unwrap();
    let mut buffer = open(directory.path());
    assert_eq!(read_all(&mut buffer), frames[1..]);
    assert_eq!(buffer.status()["refused_bytes"], 0, "the refused message is sent again");
}

#[test]
fn corruption_loses_only_its_message_and_is_counted() {
    let directory = tempfile::tempdir().unwrap();
    open(directory.path()).append(&[message(0, 10), message(1, 10), message(2, 10)]).unwrap();
    let path = last_segment(directory.path());
    let whole = fs::read(&path).unwrap();
    for index in whole.len() / 3..whole.len() / 3 * 2 {
        let mut bytes = whole.clone();
        bytes[index] ^= 0x40;
        fs::write(&path, bytes).unwrap();
        let mut buffer = open(directory.path());
        assert_eq!(Vec::from_iter(read_all(&mut buffer).iter().map(|frame| frame.number)), [0, 2]);
        assert_eq!(buffer.status()["lost"], 1);
    }
}

#[test]
fn a_full_buffer_keeps_the_oldest_and_reports_the_gap() {
    let directory = tempfile::tempdir().unwrap();
    let mut buffer = open(directory.path());
    let results = Vec::from_iter((0..13).map(|index| buffer.append(&[message(index, 100_000)]).is_ok()));
    assert_eq!(results, [[true; 10].as_slice(), &[false; 3]].concat());
    assert!(buffer.append(&[message(13, 1)]).is_err(), "a small message must not overtake the gap's report");
    assert!(buffer.status()["bytes"].as_u64().unwrap() <= BYTES_MAX);
    let mut frames = read_all(&mut buffer);
    buffer.advance(0, frames.len() as u64, &[]).unwrap();
    buffer.append(&[message(14, 1)]).unwrap();
    frames.extend(read_all(&mut buffer));
    let report = |frame: &Frame| serde_json::from_slice::<serde_json::Value>(&frame.message.payload).unwrap();
    assert_eq!(
        (frames[10].message.topic.as_str(), &report(&frames[10])["event"]),
        ("braid/pump/buffer", &"full".into())
    );
    assert_eq!(report(&frames[11])["turned_away"], 4);
    assert_eq!(frames[12].message, message(14, 1));
}

#[test]
fn a_request_keeps_its_text_and_gains_its_time() {
    let payload = |members: &str| {
        let parsed = request::parse(format!(r#"{{"topic":"t",{members}}}"#).as_bytes(), "taken_ms", NOW_MS);
        parsed.map(|message| String::from_utf8(message.payload).unwrap())
    };
    for (members, expected) in [
        (
            r#""payload":{"b":1.50,"a":12345678901234567890123}"#,
            r#"{"b":1.50,"a":12345678901234567890123,"taken_ms":1800000000000}"#,
        ),
        (r#""payload":{ },"taken_ms":1700000000000"#, r#"{ "taken_ms":1700000000000}"#),
        (r#""payload":{"taken_ms":"own"}"#, r#"{"taken_ms":"own"}"#),
        (r#""payload":"a\nb""#, "a\nb"),
        (r#""payload":[1]"#, "[1]"),
        (r#""base64":"e30=""#, "{}"),
    ] {
        assert_eq!(payload(members).unwrap(), expected);
    }
    for (members, named) in [
        (r#""payload":1,"taken_ms":1800000000"#, "milliseconds"),
        (r#""payload":1,"base64":"""#, "either"),
        (r#""payload":1,"qos":0"#, "qos"),
        (&format!(r#""payload":"{}""#, "a".repeat(PAYLOAD_BYTES_MAX + 1)), "limit"),
    ] {
        assert!(payload(members).unwrap_err().contains(named), "{named}");
    }
    let original = message(7, 3);
    assert_eq!(request::parse(request::to_line(&original, "why").as_bytes(), "taken_ms", NOW_MS), Ok(original));
}

#[test]
fn refused_messages_outlast_a_deleted_cursor() {
    let directory = tempfile::tempdir().unwrap();
    let mut buffer = open(directory.path());
    for index in 0..4 {
        buffer.append(&[message(index, 100_000)]).unwrap();
    }
    let first = read_all(&mut buffer).remove(0);
    buffer.advance(0, 4, &[(first, "denied".into())]).unwrap();
    drop(buffer);
    fs::remove_file(directory.path().join("cursor")).unwrap();
    open(directory.path());
    assert_eq!(fs::read_dir(directory.path().join("refused")).unwrap().count(), 1);
}
