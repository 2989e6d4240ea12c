//! The recorder keeps up with the code (`tests/releases/README.md`).

use super::run_tool;

#[test]
fn every_feature_level_stored_format_and_command_has_a_recording() {
    let missing = run_tool("python3", &["-B", "tests/releases/completeness.py", env!("CARGO_BIN_EXE_braid")]);
    assert!(missing.is_empty(), "{missing}");
}
