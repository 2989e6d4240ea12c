//! Keeps the program's relocations if `EMIT_RELOCS` is set, so that `scripts/build-bolt` can move its code. The same flag in
//! `RUSTFLAGS` would compile every dependency again.

fn main() {
    println!("cargo::rerun-if-env-changed=EMIT_RELOCS");
    if std::env::var_os("EMIT_RELOCS").is_some() {
        println!("cargo::rustc-link-arg-bins=-Wl,--emit-relocs");
    }
}
