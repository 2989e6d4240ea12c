name: Tools
description: Installs what Braid's scripts don't install themselves
runs:
  using: composite
  steps:
    - name: Rust, in the version that scripts/toolchain names
      shell: bash
      run: |
        source scripts/toolchain
        rustup toolchain install "$RELEASE_RUST" --profile default --target aarch64-unknown-linux-gnu
        echo "RUSTUP_TOOLCHAIN=$RELEASE_RUST" >>"$GITHUB_ENV"
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-nextest
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - uses: actions/setup-node@v4
      with:
        node-version: 26
