//! Which files belong to a flow: those that match its glob, and their rotated generations.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use glob::{MatchOptions, Pattern};
use regex::Regex;

use crate::tail::id;

/// As in a shell. Editors and rsync keep their temporary copies under a leading dot.
const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

/// How many globs the braces of a pattern may stand for.
const ALTERNATIVES_MAX: usize = 64;

/// Linux follows no longer chain of symbolic links.
const LINKS_MAX: usize = 40;

/// What logrotate and logging libraries add to a name: `.1`, `-20260131`, `.2026-01-31_14`.
const GENERATION: &str = r"(?:\.\d{1,4}|[-._]\d{4}-?\d\d-?\d\d(?:[-_.T]?\d+)*)";
static SUFFIX: LazyLock<Regex> = LazyLock::new(|| Regex::new(&format!(r"{GENERATION}?(?:\.gz)?$")).expect("valid"));
static INFIX: LazyLock<Regex> = LazyLock::new(|| Regex::new(&format!(r"{GENERATION}(\.[a-z]+)$")).expect("valid"));

pub struct FilePattern {
    /// Absolute.
    pub text: String,
    /// A glob for directories, and one for the names in them.
    globs: Vec<(Pattern, Pattern)>,
}

/// A regular file of a flow.
#[derive(Clone)]
pub struct Listed {
    pub path: PathBuf,
    pub metadata: Metadata,
    /// It is not written under this name.
    pub is_generation: bool,
    /// The logs that a naming or a search has linked it to.
    pub logs: Vec<PathBuf>,
}

impl FilePattern {
    pub fn new(text: &str, directory: &Path) -> Result<FilePattern, String> {
        if text.starts_with('~') {
            return Err(format!("{text:?}: ~ is not expanded; write the home directory's path"));
        }
        if text.is_empty() || text.ends_with('/') {
            return Err(format!("{text:?} must be a path that ends with the files' names, such as /var/log/app/*.log"));
        }
        let base = PathBuf::from(Pattern::escape(&directory.to_string_lossy()));
        let text = base.join(text).components().collect::<PathBuf>().to_string_lossy().into_owned();
        let globs = expand_braces(&text)?.into_iter().map(|glob| {
            let (directories, names) = glob.rsplit_once('/').unwrap_or_default();
            let (directories, names) = if names == "**" { (&*glob, "*") } else { (directories, names) };
            let parse = |part| Pattern::new(part).map_err(|error| format!("{glob:?}: {}", error.msg));
            Ok((parse(if directories.is_empty() { "/" } else { directories })?, parse(names)?))
        });
        Ok(FilePattern { globs: globs.collect::<Result<_, String>>()?, text })
    }

    /// Whether the glob itself matches the file's name.
    pub fn matches_name(&self, path: &Path) -> bool {
        self.globs.iter().any(|(_, names)| names.matches_with(&name(path), OPTIONS))
    }

    /// Whether the glob itself matches the path.
    pub fn matches(&self, path: &Path) -> bool {
        let directory = path.parent().unwrap_or(path);
        self.globs.iter().any(|(directories, names)| {
            // `a/**` includes `a`, but matches only `a/`.
            let is_inside =
                [directory, &directory.join("")].iter().any(|directory| directories.matches_path(directory));
            is_inside && names.matches_with(&name(path), OPTIONS)
        })
    }

    /// Whether [`list`](FilePattern::list) would include the path.
    pub fn selects(&self, path: &Path) -> bool {
        self.matches(path) || self.matches(&original_path(path))
    }

    /// A warning if the directory before the first wildcard doesn't exist, for any of the alternatives.
    pub fn missing_directory(&self) -> Option<String> {
        let roots = self.globs.iter().map(|(directories, _)| {
            // The configuration's directory is escaped, as in `a[[]1[]]`.
            let text = directories.as_str().replace("[[]", "\0").replace("[]]", "]");
            let parts = Path::new(&text).iter().map(|part| part.to_string_lossy());
            let literal = parts.take_while(|part| !part.contains(['*', '?', '[']));
            literal.map(|part| part.replace('\0', "[")).collect::<PathBuf>()
        });
        let roots: Vec<PathBuf> = roots.collect();
        let is_missing =
            |root: &PathBuf| root.metadata().map_or_else(|error| is_absent(&error), |found| !found.is_dir());
        roots.iter().all(is_missing).then(|| format!("the directory {:?} of a filePattern does not exist", roots[0]))
    }

    /// The flow's files. What can't be listed is added to `problems`.
    pub fn list(&self, problems: &mut Vec<String>) -> Vec<Listed> {
        let mut files = Vec::new();
        for (directories, names) in &self.globs {
            for directory in list_directories(directories.as_str(), problems) {
                let entries = fs::read_dir(&directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
                for path in or_report(entries, &directory, problems).into_iter().flatten().map(|entry| entry.path()) {
                    let (name, original) = (name(&path), original_name(&path));
                    if names.matches_with(&name, OPTIONS) || names.matches_with(&original, OPTIONS) {
                        let is_generation = original != name && self.matches_name(Path::new(&original));
                        files.extend(regular_file(path, problems).map(|file| Listed { is_generation, ..file }));
                    }
                }
            }
        }
        if files.is_empty() {
            problems.extend(self.missing_directory());
        }
        files
    }
}

/// Adds `more` to `files`. A file that both have keeps its first name, and gets the logs of both.
pub fn merge(files: &mut Vec<Listed>, more: Vec<Listed>) {
    if more.is_empty() {
        return;
    }
    let mut indexes: BTreeMap<_, _> =
        files.iter().enumerate().rev().map(|(index, file)| (id(&file.metadata), index)).collect();
    for file in more {
        let index = *indexes.entry(id(&file.metadata)).or_insert(files.len());
        match files.get_mut(index) {
            Some(first) => first.logs.extend(file.logs),
            None => files.push(file),
        }
    }
}

pub fn list_directories(glob: &str, problems: &mut Vec<String>) -> Vec<PathBuf> {
    // The glob crate's own rule for leading dots panics at a name that is not UTF-8.
    let found = glob::glob(glob).expect("the pattern was checked");
    // A final `**` yields only what is below its parent.
    let parents = glob.strip_suffix("/**").map(|parents| list_directories(parents, problems));
    let found = found.filter_map(|found| found.map_err(|error| problems.push(error.to_string())).ok());
    found.chain(parents.into_iter().flatten()).collect()
}

/// The names in a directory that are UTF-8.
pub fn list_names(directory: &Path, problems: &mut Vec<String>) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = or_report(entries, directory, problems).into_iter().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Follows symbolic links.
pub fn regular_file(path: PathBuf, problems: &mut Vec<String>) -> Option<Listed> {
    let metadata = or_report(fs::metadata(&path), &path, problems).filter(Metadata::is_file)?;
    Some(Listed { path, metadata, is_generation: false, logs: Vec::new() })
}

fn or_report<T>(result: std::io::Result<T>, path: &Path, problems: &mut Vec<String>) -> Option<T> {
    if let Some(error) = result.as_ref().err().filter(|error| !is_absent(error)) {
        problems.push(format!("can't read {path:?}: {error}"));
    }
    result.ok()
}

fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Where the path leads, even if no file is there.
pub fn resolve(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = path.read_link() else { break };
        path = path.with_file_name("").join(target);
    }
    resolve_directory(&path)
}

/// An absolute path without links, except perhaps its last name.
pub fn resolve_directory(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.parent().and_then(|parent| parent.canonicalize().ok()).zip(path.file_name());
    resolved.map_or_else(|| path.clone(), |(directory, name)| directory.join(name))
}

pub fn is_archive(path: &Path) -> bool {
    is_gzip(path) || is_other_archive(path)
}

pub fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

/// Whether the name says that the file is compressed in a format that the agent can't read.
pub fn is_other_archive(path: &Path) -> bool {
    const EXTENSIONS: [&str; 11] = ["bz2", "zip", "xz", "zst", "lz4", "lz", "lzma", "lzo", "br", "7z", "Z"];
    path.extension().is_some_and(|extension| EXTENSIONS.iter().any(|known| extension == *known))
}

/// Tells by their names the files that rotation may have copied or compressed to `copy`.
pub fn sources(copy: &Path) -> impl Fn(&Path) -> bool {
    let original = |path: &Path| INFIX.replace(&original_name(path), "$1").into_owned();
    let wanted = original(copy);
    let stem = copy.with_file_name(&wanted).with_extension("").to_string_lossy().into_owned();
    let is_rotated = wanted != name(copy);
    move |source| {
        // This runs for every pair of files, so the cheap tests come first.
        is_rotated
            && source.to_string_lossy().starts_with(&stem)
            && source != copy
            && source.parent() == copy.parent()
            && wanted == if is_gzip(copy) { original(source) } else { name(source) }
    }
}

pub fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// `app.log` for `app.log.2.gz`
pub fn original_path(path: &Path) -> PathBuf {
    path.with_file_name(original_name(path))
}

fn original_name(path: &Path) -> String {
    SUFFIX.replace(&name(path), "").into_owned()
}

/// `a.{log,txt}` stands for two globs.
fn expand_braces(text: &str) -> Result<Vec<String>, String> {
    let Some((before, rest)) = text.split_once('{') else { return Ok(vec![text.to_owned()]) };
    let braces = rest.split_once('}').filter(|(inside, _)| !inside.contains('{'));
    let (inside, after) = braces.ok_or("braces must be closed, and not nested")?;
    if text.matches('{').count() > ALTERNATIVES_MAX {
        return Err(format!("it has more than {ALTERNATIVES_MAX} braces"));
    }
    let ends = expand_braces(after)?;
    let globs = inside.split(',').flat_map(|word| ends.iter().map(move |end| format!("{before}{word}{end}")));
    let globs: Vec<String> = globs.take(ALTERNATIVES_MAX + 1).collect();
    if globs.len() > ALTERNATIVES_MAX {
        return Err(format!("its braces stand for more than {ALTERNATIVES_MAX} patterns"));
    }
    Ok(globs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_selects_its_matches_and_their_generations() {
        let directory = tempfile::Builder::new().prefix("a[1]").tempdir().unwrap();
        fs::create_dir_all(directory.path().join("x/y")).unwrap();
        let names = ["a.log", "a.log-20260131", "a.log.2.gz", "a.log.bak", "a.log-1", ".a.log", "b.txt", "x/y/c.log"];
        names.iter().for_each(|name| fs::write(directory.path().join(name), "").unwrap());
        let list = |pattern| {
            let files = FilePattern::new(pattern, directory.path()).unwrap().list(&mut Vec::new());
            let mut names: Vec<_> = files.iter().map(|file| name(&file.path)).collect();
            names.sort();
            names.join(" ")
        };
        assert_eq!(list("./a.log"), "a.log a.log-20260131 a.log.2.gz");
        assert_eq!(list("**/*.log"), "a.log a.log-20260131 a.log.2.gz c.log");
        assert_eq!(list("{b,x/*/c}.{txt,log}"), "b.txt c.log");
        assert_eq!(list("x/**"), "c.log");
        assert_eq!(list("missing/*"), "");

        let pattern = |text| FilePattern::new(text, directory.path()).unwrap();
        let missing = ["missing/*", "missing/*/a", "a.log/*", "x/*/z/*", "{missing,x}/*", "*.csv"];
        assert_eq!(
            missing.map(|text| pattern(text).missing_directory().is_some()),
            [true, true, true, false, false, false]
        );
        let matches =
            ["**/*.log", "*.log", "x/*.log"].map(|text| pattern(text).matches(&directory.path().join("a.log")));
        assert_eq!(matches, [true, true, false]);
    }

    #[test]
    fn a_tilde_is_refused_and_not_taken_for_a_directory() {
        let refused = FilePattern::new("~/a.log", Path::new("/etc")).err().unwrap();
        assert!(refused.contains("~ is not expanded"), "{refused}");
    }

    #[test]
    fn only_names_that_rotation_makes_may_be_copies() {
        for (copy, source, expected) in [
            ("a.log.1", "a.log", true),
            ("a.log.2026-01-31_14", "a.log", true),
            ("a-20260131.log", "a.log", true),
            ("a.log.3.gz", "a.log.1", true),
            ("a.log.2", "a.log.1", false),
            ("part.2.csv", "part.1.csv", false),
            ("b.log", "a.log", false),
            ("x/a.log", "y/a.log", false),
        ] {
            assert_eq!(sources(Path::new(copy))(Path::new(source)), expected, "{copy} of {source}");
        }
    }
}
