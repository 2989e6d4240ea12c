//! Every decoder of a caller's bytes, each as a function that panics if its invariant breaks. For `tests/fuzz/`, and for the
//! test below, which needs no fuzzer.
//!
//! Not here: what Kinesis' formats mean; each decoder's own tests cover that.

use std::sync::LazyLock;

use http::Request;
use http::request::Parts;

use super::dynamodb::input::Input;
use super::dynamodb::json::{item, of_item};
use super::kinesis::iterator::{self, Decoded};
use super::kinesis::subscribe::frame;
use super::wire::table::{Operation, table};
use super::wire::value::Structure;
use super::wire::{self, Form, raw, validate};
use crate::access::{self, Asking, Policy, Provider};
use braid_aws::sigv4::{Signature, format_time, parameters, parse_time};
use braid_stream::batch::{BatchBuilder, BatchView, Part};
use braid_stream::ids::{ShardId, StreamId};
use braid_stream::iterator::IteratorToken;
use braid_stream::slice::EncodedRecords;

/// A JSON body. The first byte of the input chooses the operation.
pub fn json(bytes: &[u8]) {
    body(Form::Json, bytes);
    let bytes = bytes.get(1..).unwrap_or_default();
    for operation in table().operations() {
        if let Some(input) = wire::direct::put(operation, bytes) {
            assert_eq!(Ok(input), wire::by_tree(Form::Json, operation, bytes));
        }
    }
}

/// A slice of AppendSlices. If it is accepted, a reader of the log finds the same records in it, and they encode to the same bytes.
pub fn slice(bytes: &[u8]) {
    let Ok(records) = EncodedRecords::parse(bytes::Bytes::copy_from_slice(bytes)) else { return };
    assert!(records.keys_and_sizes().all(|(key, _)| std::str::from_utf8(key).is_ok()));
    let mut encoded = Vec::new();
    records.iter().for_each(|record| record.encode(&mut encoded));
    assert_eq!(encoded, bytes);
    // Repeated, so that even one record fills the lanes of the MD5.
    let slices = std::iter::repeat_n(&records, 20);
    let hashes: Vec<_> = slices.clone().flat_map(EncodedRecords::iter).map(|record| record.hash_key()).collect();
    assert_eq!(EncodedRecords::hash_keys(slices), hashes);
    assert!(records.keys_and_sizes().eq(records.iter().map(|record| (record.partition_key.as_bytes(), record.size()))));
    let mut batch = BatchBuilder::new(0);
    batch.push(ShardId { stream: StreamId(1), index: 0 }, Part::Encoded(records.clone()));
    let batch = BatchView::decode(batch.finish().payload).expect("every replica can apply it");
    let slice = batch.slices().next().expect("a batch has a slice");
    let mut stored = BatchView::records_at(batch.payload(), slice.pos).expect("a slice");
    assert!(stored.clone().eq(records.records().map(|record| Ok(record.into()))));
    assert_eq!(stored.take_encoded(|_| true), Some(records));
}

/// A compressed slice of AppendSlices. The first two bytes are its declared length. If it is accepted, a reader of the log finds the
/// same records, also between those of other calls.
pub fn compressed(bytes: &[u8]) {
    let Some((declared, frames)) = bytes.split_first_chunk() else { return };
    let declared = u16::from_le_bytes(*declared).into();
    let Ok(records) = EncodedRecords::parse_received(bytes::Bytes::copy_from_slice(frames), declared) else { return };
    let shard = ShardId { stream: StreamId(1), index: 0 };
    let mut batch = BatchBuilder::new(0);
    batch.compress(shard.stream);
    batch.push(shard, Part::Encoded(records.clone()));
    records.records().for_each(|record| batch.push(shard, record));
    batch.push(shard, Part::Encoded(records.clone()));
    let batch = BatchView::decode(batch.finish().payload).expect("every replica can apply it");
    let slice = batch.slices().next().expect("a batch has a slice");
    let stored = slice.read(batch.payload()).expect("every replica can read it");
    assert!(
        stored.eq(std::iter::repeat_n(&records, 3).flat_map(EncodedRecords::records).map(|record| Ok(record.into())))
    );
}

/// A CBOR body. The first byte of the input chooses the operation.
pub fn cbor(bytes: &[u8]) {
    body(Form::Cbor, bytes);
}

/// A decoded input matches the table, and a refusal can be written in both forms.
fn body(form: Form, bytes: &[u8]) {
    let Some((chosen, bytes)) = bytes.split_first() else { return };
    let all: Vec<&Operation> = table().operations().collect();
    let operation = all[usize::from(*chosen) % all.len()];
    match wire::read(form, operation, bytes) {
        Ok(input) => {
            assert_eq!(validate::check(operation.input, &input), Ok(()));
            wire::write(form, &input);
        }
        Err(fault) => {
            wire::write(Form::Json, &fault.body());
            wire::write(Form::Cbor, &fault.body());
        }
    }
}

/// An event's frame with these bytes in its body, decoded again.
pub fn event(bytes: &[u8]) {
    for form in [Form::Json, Form::Cbor] {
        let body = Structure::new().with("Data", bytes::Bytes::copy_from_slice(bytes));
        let frame = frame("event", "SubscribeToShardEvent", form, &body);
        let (headers, payload) = unframe(&frame).expect("our own frame");
        let expected = [(":message-type", "event"), (":event-type", "SubscribeToShardEvent")];
        let expected = expected.into_iter().chain([(":content-type", form.content_type())]);
        assert!(headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).eq(expected));
        assert_eq!(payload, wire::write(form, &body));
    }
    // Arbitrary bytes must not pass as a frame.
    assert!(unframe(bytes).is_none() || bytes.len() >= 16);
}

/// A frame's headers by name; all values are strings.
type Headers = Vec<(String, String)>;

/// Decodes a frame as an SDK does: its headers and its body.
fn unframe(frame: &[u8]) -> Option<(Headers, &[u8])> {
    let number = |at: usize| Some(u32::from_be_bytes(frame.get(at..at + 4)?.try_into().ok()?));
    let end = frame.len().checked_sub(4)?;
    let whole = number(0)? as usize == frame.len()
        && number(8)? == crc32fast::hash(&frame[..8])
        && number(end)? == crc32fast::hash(&frame[..end]);
    if !whole {
        return None;
    }
    let length = number(4)? as usize;
    let (mut rest, payload) = frame.get(12..end)?.split_at_checked(length)?;
    let mut headers = Vec::new();
    while let Some((length, after)) = rest.split_first() {
        let (name, after) = after.split_at_checked(usize::from(*length))?;
        let ([7, high, low], after) = after.split_at_checked(3)? else { return None };
        let (value, after) = after.split_at_checked(usize::from(u16::from_be_bytes([*high, *low])))?;
        headers.push((String::from_utf8(name.to_vec()).ok()?, String::from_utf8(value.to_vec()).ok()?));
        rest = after;
    }
    Some((headers, payload))
}

/// A request: one line each for its target and for every header (`name: value`). The body follows an empty line.
pub fn signature(bytes: &[u8]) {
    let (head, body) = match bytes.windows(2).position(|it| it == b"\n\n") {
        Some(at) => (&bytes[..at], &bytes[at + 2..]),
        None => (bytes, &[][..]),
    };
    let Some(head) = head_of(head) else { return };
    if let Ok(signature) = Signature::parse(&head) {
        // No input can contain a correct signature.
        assert!(signature.verify("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY", "kinesis", &head, body).is_err());
        if let Some(ms) = parse_time(&signature.date) {
            assert_eq!(format_time(ms), signature.date);
        }
    }
}

fn head_of(text: &[u8]) -> Option<Parts> {
    let mut lines = text.split(|it| *it == b'\n');
    let mut request = Request::builder().method("POST").uri(lines.next()?);
    for line in lines {
        let at = line.iter().position(|it| *it == b':')?;
        request = request.header(&line[..at], line[at + 1..].trim_ascii());
    }
    Some(request.body(()).ok()?.into_parts().0)
}

/// A credentials file.
pub fn credentials(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Err(why) = access::parse_keys(text)
    {
        assert!(!why.is_empty());
    }
}

/// A resource policy.
pub fn policy(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let asking = Asking {
        account: "123456789012",
        user: "u",
        subject: None,
        action: crate::access::Operation::get("kinesis:PutRecord"),
        resource: "arn:aws:kinesis:a",
        tags: &Default::default(),
        from: None,
        context: Default::default(),
    };
    match Policy::parse(text) {
        Ok(policy) => drop(policy.decide(&asking)),
        Err(why) => assert!(!why.is_empty()),
    }
}

/// The body of a call for lease tables: its item and its expressions, in both forms.
pub fn tables(bytes: &[u8]) {
    let Some(raw) = raw::of_json(bytes) else { return };
    let Ok(input) = Input::of(&raw) else { return };
    if let Ok(Some(found)) = input.item("Item") {
        let again = raw::of_json(of_item(&found).to_string().as_bytes()).expect("our own JSON");
        assert_eq!(item(&again), Ok(found));
    }
    let refusals = [
        input.condition().err(),
        input.either("FilterExpression", "ScanFilter").err(),
        input.actions().err(),
        input.projection().err(),
    ];
    assert!(refusals.into_iter().flatten().all(|why| !why.is_empty()));
}

/// The form with which a program exchanges an OpenID token for an access key.
pub fn token(bytes: &[u8]) {
    // The key of the examples in RFC 7517.
    const KEYS: &str = r#"{"keys":[{"kty":"EC","crv":"P-256","alg":"ES256","kid":"1",
        "x":"MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4","y":"4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"}]}"#;
    static PROVIDER: LazyLock<Provider> =
        LazyLock::new(|| Provider::new("https://id.example", "braid", serde_json::from_str(KEYS).expect("a key set")));
    let given = parameters(&String::from_utf8_lossy(bytes));
    // No input can contain a correct signature.
    assert!(given.get("WebIdentityToken").is_none_or(|token| PROVIDER.user(token).is_err()));
}

/// A shard iterator. Every token has exactly one text, and no input can contain a genuine token.
pub fn iterator(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Some(Decoded { token, stream }) = iterator::decode(text) {
        assert_eq!(iterator::encode(&token, &stream), text.trim_matches('"'));
        assert!(IteratorToken::decode(&token, &[7; 32], 0).is_err());
    }
    assert!(IteratorToken::decode(text, &[7; 32], 0).is_err());
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    /// A valid sample for each decoder; the test mutates them.
    const SAMPLES: &[&[u8]] = &[
        b"\x0d{\"StreamName\":\"a\",\"Records\":[{\"Data\":\"aGVsbG8=\",\"PartitionKey\":\"k\"}],\"Tags\":{\"a\":\"b\"}}",
        b"\x14\xbf\x6aStreamName\x7f\x61a\xff\x67Records\x9f\xa1\x64Data\x43\x01\x02\x03\xff\x64Time\xc1\x1b\0\0\0\0\0\0\0\x01\xff",
        b"/?a=%20b&X-Amz-Expires=60\nauthorization: AWS4-HMAC-SHA256 Credential=K/20150830/us-east-1/kinesis/aws4_request, \
          SignedHeaders=host;x-amz-date, Signature=5fa00fa3\nhost: a\nx-amz-date: 20150830T123600Z\n\n{}",
        b"/?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=K%2F20150830%2Fus-east-1%2Fkinesis%2Faws4_request&\
          X-Amz-Date=20150830T123600Z&X-Amz-SignedHeaders=host&X-Amz-Signature=00",
        b"[[key]]\nid = 'a'\nsecret = 's'\naccount = '000000000000'\nuser = 'u'\n\
          policy = [{ effect = 'Allow', action = ['kinesis:*'], resource = ['*'] }]\n",
        br#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":"123456789012"},
            "Action":["kinesis:Put*"],"Resource":"*","Condition":{"StringLike":{"aws:username":"u*"}}}]}"#,
        b"AAAAAAAAAAFUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVFRUVGNsaWNrcwAAAAAA\
          AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
        br##"{"Item":{"a":{"S":"x"},"n":{"N":"-1.5"},"l":{"L":[{"NULL":true}]}},"UpdateExpression":"SET n = n + :n REMOVE a.b[1]",
            "ConditionExpression":"attribute_not_exists(#o) AND (n < :n OR NOT a IN (:n))","ExpressionAttributeNames":{"#o":"o"},
            "ExpressionAttributeValues":{":n":{"N":"7"}},"ProjectionExpression":"a, #o",
            "ScanFilter":{"a":{"ComparisonOperator":"EQ","AttributeValueList":[{"BS":["AAE="]}]}}}"##,
        b"Action=AssumeRoleWithWebIdentity&RoleArn=arn%3Aaws&WebIdentityToken=eyJhbGciOiJFUzI1NiIsImtpZCI6IjEifQ.\
          eyJpc3MiOiJodHRwczovL2lkLmV4YW1wbGUiLCJhdWQiOlsiYnJhaWQiXSwic3ViIjoiYSIsImV4cCI6MX0.AAAA",
        b"\0\0\x01\0\x04\0\0\0kdata\x01\0\x02\0\0\0\0\0an explicit hash\xc3\xa4",
        b"\x04\0\x01\0\x04\0\0\0\x0f\0\x03\x07\0\0\0\0\0\0\0\x01\x02\0abckdata",
        b"\x63\x02\x28\xb5\x2f\xfd\x00\x48\x9d\x00\x00\x60\x00\x00\x03\x00\x58\x02\x00\x00\x6b\x65\x79\x78\x01\x00\x54\x2a\x90\x04",
    ];

    fn all(bytes: &[u8]) {
        for decoder in [json, cbor, event, signature, credentials, policy, iterator, slice, compressed, tables, token] {
            decoder(bytes);
        }
    }

    fn changed() -> impl Strategy<Value = Vec<u8>> {
        let changes = vec((any::<Index>(), vec(any::<u8>(), 0..4), 0..4usize), 0..6);
        (select(SAMPLES), changes).prop_map(|(sample, changes)| {
            let mut bytes = sample.to_vec();
            for (at, new, gone) in changes {
                let at = at.index(bytes.len() + 1);
                let end = (at + gone).min(bytes.len());
                bytes.splice(at..end, new);
            }
            bytes
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in vec(any::<u8>(), 0..300)) {
            all(&bytes);
        }

        #[test]
        fn nearly_right_bytes_are_decoded_or_refused(bytes in changed()) {
            all(&bytes);
        }
    }

    #[test]
    fn the_samples_are_what_they_are_meant_to_be() {
        all(&[]);
        let text = |nth: usize| std::str::from_utf8(SAMPLES[nth]).unwrap();
        assert!(
            Signature::parse(&head_of(SAMPLES[2].split(|it| *it == b'{').next().unwrap().trim_ascii()).unwrap())
                .is_ok()
        );
        assert!(Signature::parse(&head_of(SAMPLES[3]).unwrap()).is_ok());
        assert!(access::parse_keys(text(4)).is_ok());
        assert!(Policy::parse(text(5)).is_ok());
        assert_eq!(iterator::decode(text(6)).map(|it| it.stream).as_deref(), Some("clicks"));
        let raw = raw::of_json(SAMPLES[7]).unwrap();
        let input = Input::of(&raw).unwrap();
        assert!(input.item("Item").is_ok() && input.condition().is_ok() && input.actions().is_ok());
        assert!(input.projection().is_ok() && input.either("FilterExpression", "ScanFilter").is_ok());
        assert!(parameters(text(8))["WebIdentityToken"].ends_with(".AAAA"));
        assert_eq!(EncodedRecords::parse(SAMPLES[9].into()).map(|records| records.count()), Ok(2));
        assert!(EncodedRecords::parse(SAMPLES[10].into()).is_ok_and(|records| records.has_metadata()));
        assert!(EncodedRecords::parse_received(SAMPLES[11][2..].into(), 611).is_ok());
    }
}
