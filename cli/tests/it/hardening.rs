//! The program keeps the protections that the compiler gives it by default.

use braid_jepsen::cluster::command;

/// .cargo/config.toml takes full RELRO from the compiler, and gives it back to the linker.
#[test]
fn the_program_has_full_relro() {
    let headers = command("readelf").args(["--dynamic", "--segments", env!("CARGO_BIN_EXE_braid")]).output();
    let headers = String::from_utf8(headers.expect("binutils come with the linker").stdout).unwrap();
    assert!(headers.contains("GNU_RELRO") && headers.contains("BIND_NOW"), "{headers}");
}
