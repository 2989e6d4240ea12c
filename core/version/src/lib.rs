//! What the programs print for `--version`. Every commit recompiles this crate and its dependents, so only programs use it.

use std::sync::LazyLock;

use braid_stream::Level;

/// Such as `0.3.0 (commit abc1234, feature level 15)`.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"));
        format!("{version} (commit {commit}, feature level {})", Level::NEWEST.0)
    });
    &TEXT
}
