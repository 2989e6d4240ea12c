//! Finds the DuckDB program.

use std::env;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::Error;

/// The version that `scripts/duckdb` installs and the packages include. Any release with this major version is accepted.
pub const VERSION: &str = "2.0.1";

/// A DuckDB program of a supported version.
#[derive(Clone, Debug)]
pub struct Program(PathBuf);

impl Program {
    /// Takes `$BRAID_DUCKDB` if it is set. Otherwise takes the first `duckdb` in: `lib` beside the running program
    /// (tarball), `../lib/braid` from it (package, image), the directory of `scripts/duckdb`, and `$PATH`.
    ///
    /// Blocks for some milliseconds, to check the version.
    pub fn find() -> Result<Program, Error> {
        if let Some(path) = env::var_os("BRAID_DUCKDB").filter(|path| !path.is_empty()) {
            return Program::at(Path::new(&path));
        }
        let mut directories = Vec::new();
        if let Some(own) = env::current_exe().ok().as_deref().and_then(Path::parent) {
            directories.extend([own.join("lib"), own.join("../lib/braid")]);
        }
        directories.extend(env::home_dir().map(|home| home.join(format!(".cache/braid/duckdb-{VERSION}"))));
        let path = env::var_os("PATH").unwrap_or_default();
        directories.extend(env::split_paths(&path).filter(|directory| directory.is_absolute()));
        let found = directories.iter().map(|directory| directory.join("duckdb")).find(|path| path.is_file());
        Program::at(&found.ok_or(Error::Missing)?)
    }

    /// Checks that `path` is a supported DuckDB.
    pub fn at(path: &Path) -> Result<Program, Error> {
        let unusable = |reason: String| Error::Unusable { path: path.to_owned(), reason };
        let path = without_launcher(path).map_err(|error| unusable(error.to_string()))?;
        let output = Command::new(&path).arg("-version").stdin(Stdio::null()).output();
        let output = output.map_err(|error| unusable(error.to_string()))?;
        let printed = String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr });
        if printed.strip_prefix('v').and_then(|version| version.split('.').next()) != VERSION.split('.').next() {
            return Err(unusable(format!("`-version` prints {:?}", printed.lines().next().unwrap_or_default())));
        }
        Ok(Program(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

/// pip installs a Python launcher that starts DuckDB as its own child, which our limits and signals would miss.
fn without_launcher(path: &Path) -> io::Result<PathBuf> {
    let path = fs::canonicalize(path)?;
    let mut start = [0; 2];
    File::open(&path)?.read_exact(&mut start)?;
    if &start != b"#!" {
        return Ok(path);
    }
    let libraries = fs::read_dir(path.with_file_name("../lib")).into_iter().flatten().flatten();
    libraries
        .flat_map(|python| {
            ["site", "dist"].map(|kind| python.path().join(format!("{kind}-packages/duckdb_cli/duckdb")))
        })
        .find(|program| program.is_file())
        .ok_or_else(|| io::Error::other("it is a script, not the program itself"))
}
