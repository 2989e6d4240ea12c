//! Has no code. Cargo compiles a dependency with the features that the *selected* crates ask for, so `-p braid-node` would
//! compile tokio and all above it again. This crate's dev-dependencies ask for all features of the workspace, and are never
//! compiled for it. `scripts/test` selects it beside any other crate. Users' builds never see it.
