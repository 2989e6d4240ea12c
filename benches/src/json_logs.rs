//! The access log of a web shop, as JSON lines of about 300 bytes. Every run gets the same lines.

use std::sync::LazyLock;

use bytes::Bytes;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Far more than a compressor's window holds, so that no repeated line helps it.
const LINES: usize = 200_003;

const USER_AGENTS: [&str; 3] =
    ["Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", "okhttp/4.12.0", "curl/8.14.1"];

/// All lines. The first call generates them.
pub fn lines() -> &'static [Bytes] {
    static ALL: LazyLock<Vec<Bytes>> = LazyLock::new(|| {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        (0..LINES).map(|nth| line(nth, &mut rng)).collect()
    });
    &ALL
}

fn line(nth: usize, rng: &mut ChaCha8Rng) -> Bytes {
    let collection = pick(rng, &["orders", "products", "users", "carts"]);
    let [subnet, host] = rng.random::<[u8; 2]>();
    let line = serde_json::json!({
        "time": 1_800_000_000_000 + nth as u64 * 3,
        "level": pick(rng, &["info", "info", "info", "warn", "debug"]),
        "service": pick(rng, &["checkout", "catalog", "search", "accounts"]),
        "host": format!("web-{}", rng.random_range(0..40)),
        "message": "request completed",
        "method": pick(rng, &["GET", "GET", "GET", "POST", "PUT"]),
        "path": format!("/api/v2/{collection}/{}", rng.random_range(0..100_000)),
        "status": pick(rng, &["200", "200", "200", "200", "304", "404", "500"]),
        "duration_ms": rng.random_range(0..900),
        "client_ip": format!("10.{}.{subnet}.{host}", rng.random_range(0..4)),
        "user_agent": pick(rng, &USER_AGENTS),
        "request_id": format!("{:016x}", rng.random::<u64>()),
    });
    line.to_string().into()
}

fn pick(rng: &mut ChaCha8Rng, words: &[&'static str]) -> &'static str {
    words.choose(rng).expect("at least one word")
}
