//! Translates a pattern of `java.util.regex`, as the Kinesis Agent takes it, for the regex crate.
//!
//! Invariant: a translated pattern matches what it matches in Java, with the same groups. What can't is refused. The output has no
//! flags and no shorthand classes, because the two syntaxes share their spelling and not their meaning.

mod class;
mod parse;
#[cfg(test)]
mod tests;

/// How the Kinesis Agent applies a pattern.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Mode {
    /// `Matcher.lookingAt`, on a line with its line ending. Groups are not used.
    Prefix,
    /// `Matcher.matches`
    Whole,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Error {
    /// It has a construct that only the regex crate knows, so it can't be meant for Java.
    RustOnly,
    Refused(String),
}

enum Node {
    /// One character, in the regex crate's syntax.
    Character(String),
    Assertion(&'static str),
    /// `\R`
    LineBreak,
    /// `^` with the flag `m`
    LineStart,
    /// `$` and `\Z`
    End {
        is_multi_line: bool,
    },
    Group {
        captures: bool,
        branches: Vec<Vec<Node>>,
    },
    Repeat {
        node: Box<Node>,
        min: u32,
        max: Option<u32>,
        is_lazy: bool,
    },
}

/// Java's line terminators, besides CR and LF.
const OTHER_TERMINATORS: &str = r"\x{85}\x{2028}\x{2029}";

/// The result is anchored as `mode` says.
pub fn translate(pattern: &str, mode: Mode) -> Result<String, Error> {
    let body = parse::parse(pattern)?.write(mode, true, true)?;
    Ok(format!(r"\A{body}{}", if mode == Mode::Whole { r"\z" } else { "" }))
}

fn refuse<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(why.into()))
}

impl Node {
    /// `is_first`, `is_last`: the pattern has nothing before the node, or after it. Only there can Java's anchors do without
    /// look-around.
    fn write(&self, mode: Mode, is_first: bool, is_last: bool) -> Result<String, Error> {
        Ok(match self {
            Node::Character(text) => text.clone(),
            Node::Assertion(text) => (*text).into(),
            Node::LineBreak => format!(r"(?:\r\n|[\n-\r{OTHER_TERMINATORS}])"),
            Node::LineStart if is_first => r"\A".into(),
            Node::LineStart => {
                return refuse(r"with (?m), ^ is supported only at the pattern's start: match \n instead");
            }
            Node::End { .. } if !is_last => {
                return refuse(r"$ and \Z are supported only at the pattern's end: write \z or \n");
            }
            Node::End { .. } if mode == Mode::Whole => r"\z".into(),
            // `(?Rm:$)` holds at the end and before CR or LF, but not between the two.
            Node::End { is_multi_line: true } => format!("(?:(?Rm:$)|[{OTHER_TERMINATORS}])"),
            Node::End { .. } => format!(r"(?:(?Rm:$)(?:\r\n|\r|\n)|[{OTHER_TERMINATORS}])?\z"),
            Node::Group { captures, branches } => {
                let branches = branches.iter().map(|nodes| {
                    let written = nodes.iter().enumerate().map(|(index, node)| {
                        node.write(mode, is_first && index == 0, is_last && index + 1 == nodes.len())
                    });
                    written.collect::<Result<String, _>>()
                });
                format!("({}{})", if *captures { "" } else { "?:" }, branches.collect::<Result<Vec<_>, _>>()?.join("|"))
            }
            // The regex crate would drop its groups.
            Node::Repeat { max: Some(0), .. } => return refuse("{0} is not supported"),
            Node::Repeat { node, min, max, is_lazy } => {
                let is_optional = (*min, *max) == (0, Some(1));
                node.check_repeatable(mode, is_optional)?;
                let inner = node.write(mode, is_first && is_optional, is_last && is_optional)?;
                let max = max.map(|max| max.to_string()).unwrap_or_default();
                format!("{inner}{{{min},{max}}}{}", if *is_lazy { "?" } else { "" })
            }
        })
    }

    /// Java's loops backtrack in their own way.
    fn check_repeatable(&self, mode: Mode, is_optional: bool) -> Result<(), Error> {
        let captures = |node: &Node| matches!(node, Node::Group { captures: true, .. });
        let varies = |node: &Node| match node {
            Node::Group { branches, .. } => branches.len() > 1,
            Node::Repeat { min, max, .. } => Some(*min) != *max,
            _ => false,
        };
        let has_assertion = self.has(&|node| matches!(node, Node::Assertion(_)));
        if self.has(&|node| matches!(node, Node::LineBreak)) {
            refuse(r"a quantifier on \R is not supported: write (?:\r\n|\v)")
        } else if !matches!(self, Node::Character(_) | Node::Group { .. }) {
            refuse("a quantifier on an anchor is not supported")
        } else if is_optional {
            Ok(())
        } else if self.may_be_empty() && (mode == Mode::Whole || has_assertion) {
            refuse("repeating a group that can match nothing is not supported")
        } else if mode == Mode::Whole && !self.has(&varies) && self.children().any(|node| node.has(&captures)) {
            refuse("a capturing group inside a repeated group of fixed length is not supported")
        } else {
            Ok(())
        }
    }

    fn may_be_empty(&self) -> bool {
        match self {
            Node::Character(_) | Node::LineBreak => false,
            Node::Assertion(_) | Node::LineStart | Node::End { .. } => true,
            Node::Group { branches, .. } => branches.iter().any(|nodes| nodes.iter().all(Node::may_be_empty)),
            Node::Repeat { node, min, .. } => *min == 0 || node.may_be_empty(),
        }
    }

    /// Whether the node, or one inside it, passes the test.
    fn has(&self, test: &dyn Fn(&Node) -> bool) -> bool {
        test(self) || self.children().any(|node| node.has(test))
    }

    fn children(&self) -> impl Iterator<Item = &Node> {
        let (branches, repeated) = match self {
            Node::Group { branches, .. } => (&branches[..], None),
            Node::Repeat { node, .. } => (&[][..], Some(&**node)),
            _ => (&[][..], None),
        };
        branches.iter().flatten().chain(repeated)
    }
}
