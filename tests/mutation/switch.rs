
/// Whether mutant `id` is active. The mutated crate calls this wherever that mutant could make a difference.
fn mutant(id: usize) -> bool {
    use std::sync::{LazyLock, Once};
    static ACTIVE: LazyLock<Option<usize>> = LazyLock::new(|| std::env::var("MUTANT").ok()?.parse().ok());
    static REACHED: [Once; 8192] = [const { Once::new() }; 8192];
    REACHED[id].call_once(|| eprintln!("reached {id}"));
    *ACTIVE == Some(id)
}
