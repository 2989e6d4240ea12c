//! The frames that devices in the field rely on.

use braid_remote::wire::{Call, HELLO_TIMEOUT, Hello, Reply, receive, send};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde::Serialize;
use serde::de::DeserializeOwned;

async fn round_trip<T: Serialize + DeserializeOwned>(json: &str) {
    let (frame, mut sent) = ([&[1, 0, json.len() as u8], json.as_bytes()].concat(), Vec::new());
    send(&mut sent, &receive::<T>(&mut &frame[..], HELLO_TIMEOUT).await.unwrap()).await.unwrap();
    assert_eq!(sent, frame);
    let mut rng = ChaCha8Rng::seed_from_u64(38);
    for _ in 0..2_000 {
        let cut = rng.next_u32() as usize % frame.len();
        assert!(receive::<T>(&mut &frame[..cut], HELLO_TIMEOUT).await.is_err());
        let mut changed = frame.clone();
        changed[cut] = rng.next_u32() as u8;
        let _ = receive::<T>(&mut &changed[..], HELLO_TIMEOUT).await;
    }
}

#[tokio::test]
async fn frames_keep_their_form_and_corruption_causes_no_panic() {
    round_trip::<Hello>(r#"{"offer":{"thing":"t"}}"#).await;
    round_trip::<Hello>(r#"{"open":{"secret":"s","is_probe":false,"is_forwarded":true}}"#).await;
    round_trip::<Vec<Call>>(r#"["ping",{"connect":{"tunnel":"t","service":"ssh","is_probe":true}}]"#).await;
    round_trip::<Vec<Reply>>(r#"["ok",{"refused":"why"},{"unavailable":"why"}]"#).await;
}
