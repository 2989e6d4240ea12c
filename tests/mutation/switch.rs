
/// Whether mutant `id` is active. The mutated crate calls this wherever that mutant could make a difference.
fn mutant(id: usize) -> bool {
    use std::sync::{LazyLock, Once};
    static ACTIVE: LazyLock<[bool; 8192]> = LazyLock::new(|| {
        let mut active = [false; 8192];
        for id in std::env::var("MUTANT").unwrap_or_default().split(',').filter_map(|id| id.parse::<usize>().ok()) {
            active[id] = true;
        }
        active
    });
    static REACHED: [Once; 8192] = [const { Once::new() }; 8192];
    REACHED[id].call_once(|| eprintln!("reached {id}"));
    ACTIVE[id]
}
