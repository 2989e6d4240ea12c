//! `--version` tells builds apart.

use std::path::Path;

use braid_jepsen::cluster::command;
use braid_stream::Level;

#[test]
fn every_program_names_its_version_commit_and_feature_level() {
    let (version, level) = (env!("CARGO_PKG_VERSION"), Level::NEWEST.0);
    for name in ["braid", "braid-worker", "braid-gateway"] {
        let output = command(Path::new(env!("CARGO_BIN_EXE_braid")).with_file_name(name)).arg("--version").output();
        let printed = String::from_utf8(output.unwrap().stdout).unwrap();
        let commit = printed.strip_prefix(&format!("{name} {version} (commit ")).expect(&printed);
        let commit = commit.strip_suffix(&format!(", feature level {level})\n")).expect(&printed);
        let git = |arguments: &[&str]| command("git").args(arguments).output().is_ok_and(|done| done.status.success());
        let is_checkout = git(&["ls-files", "--error-unmatch", "Cargo.toml"]);
        assert_eq!(git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]), is_checkout, "{printed}");
    }
}
