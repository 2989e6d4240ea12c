//! Golden bytes of the calls between two sites, which upgrade at different times.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Encodings, assert_golden, samples};
use crate::mirror::calls::{ReadCall, Reply, Request, SwitchCall, WriteCall, decode, encode};

#[test]
fn mirror_calls() {
    let mut encodings = Encodings::new();
    add::<Request<ReadCall>>("Read", &mut encodings);
    add::<Request<WriteCall>>("Write", &mut encodings);
    add::<Request<SwitchCall>>("Switch", &mut encodings);
    add::<Reply>("Reply", &mut encodings);
    assert_golden("mirror-calls.txt", &encodings);
}

fn add<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, encodings: &mut Encodings) {
    for (choices, message) in samples::<T>() {
        assert_eq!(decode::<T>(&encode(&message)).as_ref(), Ok(&message));
        encodings.insert(format!("{name}{choices}"), encode(&message));
    }
}
