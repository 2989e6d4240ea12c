//! Parses `api.table` once: the shapes of the API and their constraints.
//!
//! Invariant: every name that the table uses is defined in it exactly once. Otherwise [`table`] panics, and a test
//! calls it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;
use rustc_hash::FxHashMap;

/// A named type with its constraints.
#[derive(Debug)]
pub struct Shape {
    /// Its name.
    pub name: &'static str,
    /// Its kind.
    pub kind: Kind,
}

/// The kinds of values.
#[derive(Debug)]
pub enum Kind {
    /// True or false.
    Boolean,
    /// An integer.
    Integer {
        /// Its smallest and largest value.
        bounds: Bounds,
        /// Whether it has 64 bits; otherwise 32.
        long: bool,
    },
    /// A time.
    Timestamp,
    /// A string; bounds count its characters.
    Text {
        /// Its length.
        bounds: Bounds,
        /// The pattern that the whole string must match: its source, and compiled.
        pattern: Option<(&'static str, Regex)>,
    },
    /// One of these strings.
    Enum(Vec<&'static str>),
    /// Bytes.
    Blob(Bounds),
    /// A list of values of one shape.
    List(&'static str, Bounds),
    /// A map with string keys.
    Map {
        /// The keys' shape.
        key: &'static str,
        /// The values' shape.
        value: &'static str,
        /// Its number of entries.
        bounds: Bounds,
    },
    /// Named members.
    Structure(Vec<Member>),
}

/// A member of a structure.
#[derive(Debug)]
pub struct Member {
    /// Its name.
    pub name: &'static str,
    /// Its shape's name.
    pub shape: &'static str,
    /// Whether a structure must have it.
    pub required: bool,
}

/// A smallest and a largest value, both inclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The smallest value.
    pub min: Option<i64>,
    /// The largest value.
    pub max: Option<i64>,
}

/// One operation.
#[derive(Debug)]
pub struct Operation {
    /// Its name, as in X-Amz-Target.
    pub name: &'static str,
    /// The shape of its input.
    pub input: &'static str,
    /// The shape of its output, if it has one.
    pub output: Option<&'static str>,
}

/// The whole table.
pub struct Table {
    shapes: FxHashMap<&'static str, Shape>,
    operations: BTreeMap<&'static str, Operation>,
}

const TEXT: &str = include_str!("api.table");

static TABLE: LazyLock<Table> = LazyLock::new(|| Table::parse(TEXT));

/// The API's table.
pub fn table() -> &'static Table {
    &TABLE
}

impl Table {
    /// The shape with this name; panics if the table has none.
    pub fn shape(&self, name: &str) -> &Shape {
        self.shapes.get(name).unwrap_or_else(|| panic!("the table has no shape {name}"))
    }

    /// A structure's members.
    pub fn members(&self, name: &str) -> &[Member] {
        match &self.shape(name).kind {
            Kind::Structure(members) => members,
            other => panic!("{name} is no structure: {other:?}"),
        }
    }

    /// The operation with this name, if any.
    pub fn operation(&self, name: &str) -> Option<&Operation> {
        self.operations.get(name)
    }

    /// All operations, in order of name.
    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.operations.values()
    }

    /// Whether the model has an exception with this name.
    #[cfg(test)]
    pub fn has_error(&self, name: &str) -> bool {
        name.ends_with("Exception") && self.shapes.contains_key(name)
    }

    fn parse(text: &'static str) -> Table {
        let mut table = Table { shapes: FxHashMap::default(), operations: BTreeMap::new() };
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (word, rest) = line.split_once(' ').unwrap_or_else(|| panic!("{line:?} has no name"));
            let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
            if word == "operation" {
                let (input, output) = rest.split_once(' ').unwrap_or_else(|| panic!("{line:?} has no output"));
                let operation = Operation { name, input, output: Some(output).filter(|it| *it != "-") };
                assert!(table.operations.insert(name, operation).is_none(), "{name} stands twice");
            } else {
                let kind = kind(word, rest).unwrap_or_else(|| panic!("{line:?} can't be read"));
                assert!(table.shapes.insert(name, Shape { name, kind }).is_none(), "{name} stands twice");
            }
        }
        table.check();
        table
    }

    /// Checks that every name used is defined.
    fn check(&self) {
        for operation in self.operations.values() {
            self.members(operation.input);
            if let Some(output) = operation.output {
                self.members(output);
            }
        }
        for shape in self.shapes.values() {
            match &shape.kind {
                Kind::List(member, _) => {
                    self.shape(member);
                }
                Kind::Map { key, value, .. } => {
                    self.shape(key);
                    self.shape(value);
                }
                Kind::Structure(members) => {
                    for member in members {
                        self.shape(member.shape);
                    }
                }
                _ => {}
            }
        }
    }
}

fn kind(word: &str, rest: &'static str) -> Option<Kind> {
    let words: Vec<&'static str> = rest.split(' ').filter(|word| !word.is_empty()).collect();
    Some(match word {
        "boolean" => Kind::Boolean,
        "timestamp" => Kind::Timestamp,
        "integer" | "long" => Kind::Integer { bounds: bounds(words.first())?, long: word == "long" },
        "blob" => Kind::Blob(bounds(words.first())?),
        "enum" => Kind::Enum(words),
        "string" => {
            let (before, pattern) = match rest.split_once('/') {
                Some((before, pattern)) => (before.trim(), Some(pattern)),
                None => (rest, None),
            };
            let compiled = |pattern| Regex::new(&format!("^(?:{pattern})$")).ok();
            let pattern = match pattern {
                Some(pattern) => Some((pattern, compiled(pattern)?)),
                None => None,
            };
            Kind::Text { bounds: bounds(Some(&before).filter(|it| !it.is_empty()))?, pattern }
        }
        "list" => Kind::List(words.first()?, bounds(words.get(1))?),
        "map" => Kind::Map { key: words.first()?, value: words.get(1)?, bounds: bounds(words.get(2))? },
        "struct" => Kind::Structure(words.into_iter().map(member).collect::<Option<_>>()?),
        // Every exception has a message and no other member.
        "error" => Kind::Structure(vec![Member { name: "message", shape: "ErrorMessage", required: false }]),
        _ => return None,
    })
}

fn member(text: &'static str) -> Option<Member> {
    let (name, shape) = text.split_once(':')?;
    let required = name.ends_with('!');
    Some(Member { name: name.trim_end_matches('!'), shape, required })
}

/// Parses `1..128`, `0..`, `..7`, or nothing.
fn bounds(text: Option<&&str>) -> Option<Bounds> {
    let Some(text) = text else { return Some(Bounds::default()) };
    let (min, max) = text.split_once("..")?;
    let number = |text: &str| match text {
        "" => Some(None),
        text => text.parse().ok().map(Some),
    };
    Some(Bounds { min: number(min)?, max: number(max)? })
}
