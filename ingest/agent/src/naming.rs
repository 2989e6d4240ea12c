//! How a log's rotated generations are named.
//!
//! No list of names covers every tool. So the agent identifies one generation by its inode or content, and takes the naming from
//! that: the same name with other numbers. This finds the generations that it has never seen.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use glob::Pattern;
use regex::Regex;
use serde::{Deserialize, Serialize};

use crate::pattern::{Listed, is_archive, list_directories, list_names, name, regular_file};
use crate::tail::{Identity, modified_ns};

const SEPARATORS: [char; 3] = ['.', '-', '_'];

/// A number with this many digits is taken for a date, such as `260131`.
const DATE_DIGITS_MIN: usize = 6;

static NUMBER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"[0-9]+|\b(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)\b").expect("valid"));

/// Group 1 shows that the year doesn't come first, as in `01-31-2026-10-15`, or that it is part of another number.
static TIMESTAMP: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r"(?-u)(\d\d[-_.]\d\d[-_.]|\d)?20\d\d[-_.]?[01]\d[-_.]?[0-3]\d(?:[-_.T]?\d\d[-_.:]?\d\d(?:[-_.:]?\d\d)?)?";
    Regex::new(pattern).expect("valid")
});

/// The generations of one log, from the first one that the agent has identified.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Naming {
    pub log: OsString,
    pub template: Template,
    pub first: Bound,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Template {
    /// A glob.
    directories: String,
    prefix: String,
    /// The part between them, with `#` for each number.
    shape: String,
    suffix: String,
}

/// Separates new generations from those that were sent, or that predate the flow.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bound {
    /// The agent had seen the log unrotated at this time.
    pub since_ns: u64,
    /// The modification time of the first generation, and the [`timestamp`] in its name.
    pub modified_ns: u64,
    pub timestamp: Option<String>,
}

/// How a name is made from a log's name and a number.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Form {
    /// `app.log.1`, `app.log-20260131`, `app.1.log`
    Appended,
    /// `app-2026-01-31-1.log`
    Dated,
    /// `app-1.log`, which may as well be another log.
    Numbered,
}

/// The generations of `namings` that are new, or that `is_known` selects.
pub fn list(namings: &[Naming], is_known: impl Fn(&Metadata) -> bool, problems: &mut Vec<String>) -> Vec<Listed> {
    let mut directories: BTreeMap<&str, Vec<(PathBuf, BTreeSet<String>)>> = BTreeMap::new();
    let mut files = Vec::new();
    for Naming { log, template, first } in namings {
        let directories = directories.entry(&template.directories).or_insert_with(|| {
            let found = list_directories(&template.directories, problems).into_iter();
            found.map(|directory| (directory.clone(), list_names(&directory, problems))).collect()
        });
        for (directory, names) in directories.iter() {
            let names = names.range(template.prefix.clone()..).take_while(|name| name.starts_with(&template.prefix));
            let paths = names.map(|name| directory.join(name)).filter(|path| template.matches(path));
            let found = paths.filter_map(|path| regular_file(path, problems));
            let found = found.filter(|file| is_known(&file.metadata) || first.admits(file));
            files.extend(found.map(|file| Listed { logs: vec![log.into()], is_generation: true, ..file }));
        }
    }
    files
}

impl Template {
    /// `live`: the path that the log is written under. `None`: nothing in the generation's name can vary.
    pub fn new(live: &Path, generation: &Path) -> Option<Template> {
        let (name, stem) = (uncompressed_name(generation), split_extension(live).0);
        let is_word = |&(at, _): &(usize, &str)| {
            let after = &name[at + stem.len()..];
            (at == 0 || name[..at].ends_with(SEPARATORS)) && (after.is_empty() || after.starts_with(SEPARATORS))
        };
        // Numbers in the log's own name tell it from other logs, so they stay.
        let Some((at, _)) = name.match_indices(stem.as_str()).find(is_word) else {
            return Template::dated(live, generation);
        };
        let end = at + stem.len();
        let span = numbers(&name[end..]).map(|(from, to)| (end + from, end + to)).or_else(|| numbers(&name[..at]));
        let template = Template::around(live, generation, span.unwrap_or((name.len(), name.len())));
        (span.is_some() || template.directories.contains("[0-9]")).then_some(template)
    }

    /// For a name in which only a date varies.
    pub fn dated(live: &Path, generation: &Path) -> Option<Template> {
        static DATE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"[0-9]{4}(?:[-_.T:]?[0-9]+)+").expect("valid"));
        let name = uncompressed_name(generation);
        let date = DATE.find_iter(&name).find(|date| digits(date.as_str()) >= DATE_DIGITS_MIN)?;
        Some(Template::around(live, generation, (date.start(), date.end())))
    }

    fn around(live: &Path, generation: &Path, (from, to): (usize, usize)) -> Template {
        let name = uncompressed_name(generation);
        let shared = live.iter().zip(generation).take_while(|(a, b)| a == b).count();
        let directories = generation.parent().unwrap_or(generation).iter().enumerate().map(|(index, part)| {
            let part = part.to_string_lossy();
            let is_date = index >= shared && part.chars().all(|c| c.is_ascii_digit() || SEPARATORS.contains(&c));
            if is_date { part.replace(|c: char| c.is_ascii_digit(), "[0-9]") } else { Pattern::escape(&part) }
        });
        Template {
            directories: directories.collect::<PathBuf>().to_string_lossy().into_owned(),
            prefix: name[..from].into(),
            shape: shape(&name[from..to]),
            suffix: name[to..].into(),
        }
    }

    /// Looks only at the file's name.
    pub fn matches(&self, path: &Path) -> bool {
        let name = uncompressed_name(path);
        let middle = name.strip_prefix(&self.prefix).and_then(|rest| rest.strip_suffix(&self.suffix));
        middle.is_some_and(|middle| shape(middle) == self.shape)
    }
}

impl Bound {
    /// Whether the file is the first generation's archive, or a later generation.
    ///
    /// Some tools date an archive as its source, and others by when they made it, which may be one rotation later. So a timestamp
    /// in the name counts more than the file's times.
    fn admits(&self, file: &Listed) -> bool {
        let (modified_ns, born_ns) = (modified_ns(&file.metadata), Identity::new(&file.metadata).born_ns);
        let order = timestamp(&file.path).zip(self.timestamp.as_ref()).map(|(own, first)| own.cmp(first));
        if order.is_some_and(|order| order.is_lt()) {
            false
        } else if is_archive(&file.path) {
            let is_later = order.is_some_and(|order| order.is_gt()) && modified_ns >= self.since_ns;
            is_later || modified_ns >= self.modified_ns && made_ns(&file.metadata).max(modified_ns) >= self.since_ns
        } else if born_ns > 0 {
            born_ns.min(modified_ns) >= self.since_ns
        } else {
            modified_ns >= self.since_ns.max(self.modified_ns)
        }
    }
}

impl Form {
    pub fn new(live: &Path, path: &Path) -> Option<Form> {
        // This runs for every pair of files, so the cheap test comes first.
        if !path.file_name()?.as_encoded_bytes().starts_with(live.file_stem()?.as_encoded_bytes()) {
            return None;
        }
        let ((stem, extension), name) = (split_extension(live), uncompressed_name(path));
        let rest = name.strip_prefix(&stem)?;
        let is_number = |text: &&str| {
            let is_filler = |c: char| SEPARATORS.contains(&c) || "#TZ:".contains(c);
            text.starts_with(SEPARATORS) && digits(text) > 0 && NUMBER.replace_all(text, "#").chars().all(is_filler)
        };
        if rest.strip_prefix(&extension).filter(is_number).is_some() {
            return Some(Form::Appended);
        }
        Some(match rest.strip_suffix(&extension).filter(is_number)? {
            number if digits(number) >= DATE_DIGITS_MIN => Form::Dated,
            number if number.starts_with('.') => Form::Appended,
            _ => Form::Numbered,
        })
    }
}

/// Whether another log explains the file's name: `app-audit.log` for `app-audit-1.log.gz`, or `b/app.log` for `b/app.log.1`.
pub fn belongs_to_other_log(live: &Path, path: &Path) -> bool {
    let ((own, extension), name) = (split_extension(live), uncompressed_name(path));
    let stems = name.match_indices(SEPARATORS).map(|(at, _)| &name[..at]);
    let names = stems.filter(|stem| *stem == own || !own.starts_with(stem)).map(|stem| format!("{stem}{extension}"));
    let mut logs = names.filter(|log| *log != name).flat_map(|log| [live, path].map(|near| near.with_file_name(&log)));
    logs.any(|log| log != live && log.is_file())
}

/// The digits of a date and time in the file's name, if they sort by age.
pub fn timestamp(path: &Path) -> Option<String> {
    let name = name(path);
    let found = TIMESTAMP.captures_iter(&name).last().filter(|found| found.get(1).is_none())?;
    Some(found[0].chars().filter(char::is_ascii_digit).collect())
}

/// The birth time. Without one, the last change of the file or its name.
pub fn made_ns(metadata: &Metadata) -> u64 {
    match Identity::new(metadata).born_ns {
        0 => metadata.ctime().max(0) as u64 * 1_000_000_000 + metadata.ctime_nsec() as u64,
        born_ns => born_ns,
    }
}

pub fn uncompressed_name(path: &Path) -> String {
    if is_archive(path) { name(&path.with_extension("")) } else { name(path) }
}

/// `app` and `.log`
fn split_extension(path: &Path) -> (String, String) {
    let mut stem = name(path);
    let extension = stem.split_off(stem.rfind('.').filter(|at| *at > 0).unwrap_or(stem.len()));
    (stem, extension)
}

/// From the start of the first number to the end of the last.
fn numbers(text: &str) -> Option<(usize, usize)> {
    Some((NUMBER.find(text)?.start(), NUMBER.find_iter(text).last()?.end()))
}

/// The first number's length tells a date or a port from an index.
fn shape(text: &str) -> String {
    let length = text.bytes().take_while(u8::is_ascii_digit).count();
    "#".repeat(if length > 3 { length } else { 0 }) + &NUMBER.replace_all(text, "#")
}

fn digits(text: &str) -> usize {
    text.bytes().filter(u8::is_ascii_digit).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_matches_other_generations_and_no_other_log() {
        for (live, generation, same, other) in [
            ("app.log", "app-2026-01-31-9.log.gz", "app-2026-02-01-10.log", "app-audit-2026-01-31-1.log.gz"),
            ("app.log", "app-01-31-2026-1.log", "app-02-01-2026-1.log.xz", "app-2.log"),
            ("app.log", "app-1.log", "app-12.log.gz", "app-8080.log"),
            ("app.log", "app.31-Jan.log", "app.01-Feb.log", "app.01-err.log"),
            ("0.log", "0.log.20260131-120000", "0.log.20260201-000000.gz", "1.log.20260131-120000"),
            ("0.log", "0.log.20260131-120000", "0.log.20260131-120001", "0.log.20260131-120000.tmp"),
            ("web1.log", "2026-01-31_web1.log", "2026-02-01_web1.log", "2026-02-01_web2.log"),
            ("latest.log", "2026-01-31-1.log.gz", "2026-01-31-2.log.gz", "debug-2026-01-31-1.log.gz"),
        ] {
            let template = Template::new(Path::new(live), Path::new(generation)).unwrap();
            assert!(template.matches(Path::new(same)) && !template.matches(Path::new(other)), "{template:?}");
        }
        for generation in ["/a/app.log.old", "/a/done/app.log", "/a/app2.log"] {
            assert_eq!(Template::new(Path::new("/a/app.log"), Path::new(generation)), None);
        }
        let monthly = Template::new(Path::new("/1/app.log"), Path::new("/1/v2/26-01/app.log.gz")).unwrap();
        assert_eq!(monthly.directories, "/1/v2/[0-9][0-9]-[0-9][0-9]");
    }

    #[test]
    fn only_a_date_that_starts_with_the_year_is_a_timestamp() {
        for (name, expected) in [
            ("app-2026-01-31-12.log.gz", Some("20260131")),
            ("app-2026-01-31T12-00-05.123.log", Some("20260131120005")),
            ("0.log.20260131-120005", Some("20260131120005")),
            ("app-01-31-2026-10-15.log", None),
            ("app.log.1", None),
            ("app.log-1720110112", None),
        ] {
            assert_eq!(timestamp(Path::new(name)).as_deref(), expected, "{name}");
        }
    }
}
