use std::io::Write;
use std::process::{Command, Stdio};

use data_encoding::HEXLOWER;
use regex::Regex;
use twox_hash::XxHash64;

use super::*;

/// Patterns that must be translated, each with texts that tell Java's meaning from the regex crate's.
const TRANSLATED: &[(&str, &[&str])] = &[
    (r"^\<(\d+)\>(.*)", &["<13>hello", "13 hello", "<٣>x"]),
    (r"^\<event", &["<event a>\n", "event\n"]),
    (r"(\w+)(\W*)(\s?)(\S*)(\D?)", &["café au", "a\u{a0}b", "a\u{b}b", "x٣"]),
    (r"(.*?)\b(\w+)\B(.)", &["a bc", "--ab", "a"]),
    (r"(.*)$", &["a\r", "a\r\n", "a\n", "a\n\n", "a\u{2028}", "a\u{85}b", "a\rb"]),
    (r"a\r$", &["a\r\n", "a\r"]),
    (r"(?m)^a$", &["a\rb", "a\u{2029}b", "ab"]),
    (r"(?s)(.+)\Z", &["a\nb\r\n"]),
    (r"^\d+(?:\s|$)", &["12\n", "12", "12x\n"]),
    (r"(\p{Alpha}+)(\p{Punct}*)(\P{Digit}*)\p{Space}?", &["ab$+é", "éa", "a٣"]),
    (
        r"\p{Lower}\p{Upper}\p{Alnum}\p{Graph}\p{Print}\p{Blank}\p{Cntrl}\p{XDigit}\p{ASCII}",
        &["aB1~ \t\u{7f}fz", "éB1~ \t\u{7f}fz"],
    ),
    (r"(\pL+)(\p{IsGreek}*)(\p{Nd}*)\P{Lu}?\p{IsAlphabetic}*", &["éλ٣", "1"]),
    (r"\Q[a.b]\E+(\Q\\E)\Q*", &["[a.b]]\\*", "[axb]\\*"]),
    (r"(\h+)(\v+)(\H)(\V)\R", &[" \u{a0}\n\u{85}ab\r\n", "\t\u{b}ab\u{2028}"]),
    (r"(?i)ké[r-t](?-i:a)", &["KéSa", "\u{212a}ésa", "kÉsa", "kéſa", "késA"]),
    ("(?x) (a +) \\  # a comment\n [b\\#] {2}", &["aa b#", "aab#"]),
    (r"[a-z&&[^aeiou]][^a[b]][]x][\w-.][a-][&~]", &["bc]--&", "ac]--&", "bb]--&"]),
    (r"\0101\x41\x{41}\u0041\cJ\e\a\t\f\-\é]}", &["AAAA\n\u{1b}\u{7}\t\u{c}-é]}"]),
    (r"(?<day>\d{1,2})(?:\.(\d+))*?(x){0,1}", &["1.2.3", "12x"]),
];

const REFUSED: &[(&str, &str)] = &[
    ("[[:alpha:]]", r"\p{Alpha}"),
    ("a*+", "possessive"),
    ("a{2}+", "possessive"),
    ("a{2}{3}", "nothing to repeat"),
    ("(?>a)", "atomic"),
    ("(?<!a)b", "look-around"),
    (r"(a)\1", "backreferences"),
    (r"[\w--a]", "no operator"),
    ("[a~~b]", "no operator"),
    ("[a&&[b]c]", "&& needs"),
    ("(?U)a", "the flag U"),
    ("(?iu)a", "the flag u"),
    ("a$b", "at the pattern's end"),
    ("(?m)a\n^b", "at the pattern's start"),
    ("(a*)*", "can match nothing"),
    ("((a)b)*ab", "fixed length"),
    (r"\R+", r"\R"),
    (r"\G\X", "not supported"),
    (r"\p{InGreek}", "not supported"),
    (r"\p{IsLowercase}", "not supported"),
    (r"\p{javaDigit}", "not supported"),
    (r"\ud83d\ude00", "no whole character"),
    ("(a", "ends early"),
];

const RUST_ONLY: &[&str] = &["(?P<a>b)", "(?<a_b>c)", r"\p{Greek}", r"\u{e9}", r"\b{start}a", "(?R)a"];

/// Generated patterns are strings of these. `BRAID_PATTERNS` sets their number.
const PIECES: &[&str] = &[
    "a",
    "a",
    "b",
    "A",
    "k",
    "1",
    " ",
    "-",
    "é",
    "&",
    "~",
    "#",
    ":",
    ".",
    ".",
    "^",
    "$",
    "|",
    "|",
    "*",
    "*",
    "+",
    "+",
    "?",
    "?",
    "{2}",
    "{0,1}",
    "{1,}",
    "{0}",
    "}",
    "(",
    ")",
    "[",
    "]",
    "[^",
    "&&",
    "a-z",
    "Z-a",
    r"\<",
    r"\>",
    r"\d",
    r"\D",
    r"\w",
    r"\W",
    r"\s",
    r"\S",
    r"\h",
    r"\v",
    r"\V",
    r"\R",
    r"\b",
    r"\B",
    r"\A",
    r"\z",
    r"\Z",
    r"\n",
    r"\r",
    r"\Q",
    r"\E",
    r"\\",
    r"\-",
    r"\01",
    r"\x61",
    r"\p{Alpha}",
    r"\P{Lower}",
    r"\pL",
    r"\p{Lu}",
    "(?i)",
    "(?s)",
    "(?m)",
    "(?x)",
    "(?-i)",
];
const BRACKETS: &[(&str, &str)] =
    &[("(", ")"), ("(", ")"), ("(", ")*"), ("(?:", ")+"), ("(", ")?"), ("(?i:", ")"), ("[", "]"), ("[^", "]")];
const LETTERS: &[&str] = &[
    "a", "a", "a", "b", "b", "A", "K", "1", " ", "-", "<", "&", "]", "^", "\\", "\n", "\n", "\r", "\r\n", "\u{b}",
    "\u{85}", "\u{a0}", "\u{2028}", "é", "٣", "\u{212a}",
];

/// A counter, hashed.
struct Rng(u64);

impl Rng {
    fn below(&mut self, count: usize) -> usize {
        self.0 += 1;
        XxHash64::oneshot(0, &self.0.to_le_bytes()) as usize % count
    }

    fn pattern(&mut self, depth: usize) -> String {
        let pieces = (0..=self.below(3)).map(|_| {
            if depth == 0 || self.below(3) > 0 {
                return PIECES[self.below(PIECES.len())].to_owned();
            }
            let (open, close) = BRACKETS[self.below(BRACKETS.len())];
            format!("{open}{}{close}", self.pattern(depth - 1))
        });
        pieces.collect()
    }

    fn text(&mut self) -> String {
        (0..=self.below(3)).map(|_| LETTERS[self.below(LETTERS.len())]).collect()
    }
}

/// One line of `Oracle.java`'s output for each case.
fn ask_java(cases: &[(String, Vec<String>)]) -> Vec<String> {
    let oracle = concat!(env!("CARGO_MANIFEST_DIR"), "/src/java_regex/Oracle.java");
    let java = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", oracle])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let mut java = java.expect("Java 17 or newer is installed: scripts/pipeline-tools java");
    let lines = cases.iter().map(|(pattern, texts)| {
        let words: Vec<_> = [pattern].into_iter().chain(texts).map(|word| HEXLOWER.encode(word.as_bytes())).collect();
        words.join(" ") + "\n"
    });
    java.stdin.take().unwrap().write_all(lines.collect::<String>().as_bytes()).unwrap();
    let output = java.wait_with_output().unwrap();
    let answers: Vec<String> = String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect();
    assert!(output.status.success() && answers.len() == cases.len(), "{}", output.status);
    answers
}

/// As the oracle prints it.
fn apply(regex: &Regex, mode: Mode, text: &str) -> String {
    if mode == Mode::Prefix {
        return regex.is_match(text).to_string();
    }
    let print = |group: Option<regex::Match>| {
        group.map_or("null".into(), |group| HEXLOWER.encode(group.as_str().as_bytes())) + ","
    };
    regex.captures(text).map(|groups| groups.iter().map(print).collect()).unwrap_or_default()
}

#[test]
fn translated_patterns_match_as_in_real_java() {
    let count = std::env::var("BRAID_PATTERNS").map_or(3_000, |count| count.parse().unwrap());
    let mut rng = Rng(0);
    let listed = TRANSLATED
        .iter()
        .map(|(pattern, texts)| (pattern.to_string(), texts.iter().map(|text| text.to_string()).collect()));
    let rust_only = RUST_ONLY.iter().map(|pattern| (pattern.to_string(), vec!["a".to_owned()]));
    let generated = (0..count).map(|_| {
        let (pattern, mut texts) = (rng.pattern(2), (0..40).map(|_| rng.text()).collect::<Vec<_>>());
        // Since Java 19, `\b` is ASCII, as `\w` always was.
        texts.retain(|text| text.is_ascii() || !pattern.to_lowercase().contains(r"\b"));
        (pattern, texts)
    });
    let cases: Vec<(String, Vec<String>)> = listed.chain(rust_only).chain(generated).collect();

    let (mut matches, mut differences) = (0, Vec::new());
    for (index, ((pattern, texts), answer)) in cases.iter().zip(ask_java(&cases)).enumerate() {
        for (part, mode) in [Mode::Prefix, Mode::Whole].into_iter().enumerate() {
            let regex = match translate(pattern, mode) {
                Ok(translated) => Regex::new(&translated).unwrap(),
                Err(error) => {
                    assert!(index >= TRANSLATED.len(), "{pattern}: {error:?}");
                    assert!(error != Error::RustOnly || answer == "invalid", "Java takes {pattern}");
                    continue;
                }
            };
            assert_ne!(answer, "invalid", "Java refuses {pattern}");
            for (text, results) in texts.iter().zip(answer.split(' ')) {
                let (ours, javas) = (apply(&regex, mode, text), results.split('/').nth(part).unwrap());
                matches += usize::from(mode == Mode::Whole && !ours.is_empty());
                differences.extend(
                    (ours != javas).then(|| format!("{pattern} {mode:?} on {text:?}: {ours}, in Java {javas}")),
                );
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{} differences: {:#?}",
        differences.len(),
        &differences[..differences.len().min(40)]
    );
    assert!(matches > count / 2, "only {matches} texts have matched");
}

#[test]
fn what_has_no_translation_is_refused_by_name() {
    let deep = "(".repeat(5_000);
    for (pattern, expected) in REFUSED.iter().chain(&[(&*deep, "nested more than")]) {
        let error = translate(pattern, Mode::Whole).unwrap_err();
        assert!(matches!(&error, Error::Refused(why) if why.contains(expected)), "{pattern}: {error:?}");
    }
    RUST_ONLY.iter().for_each(|pattern| assert_eq!(translate(pattern, Mode::Whole), Err(Error::RustOnly), "{pattern}"));
}
