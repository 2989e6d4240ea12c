//! Reads Java's syntax: groups, flags, quantifiers and escapes. Character classes are in `class.rs`.

use super::class::{range, shorthand};
use super::{Error, Node, OTHER_TERMINATORS, refuse};

/// Far more than a log format needs. Both bound the parser's time and stack.
const CHARS_MAX: usize = 10_000;
const DEPTH_MAX: usize = 50;

pub struct Parser {
    /// What is left, last first. `true`: it was between `\Q` and `\E`.
    rest: Vec<(char, bool)>,
    pub flags: Flags,
    depth: usize,
}

#[derive(Copy, Clone, Default)]
pub struct Flags {
    /// Only for ASCII.
    pub ignores_case: bool,
    pub has_comments: bool,
    is_multi_line: bool,
    dot_is_any: bool,
}

/// What an escape stands for, inside a class or outside.
pub enum Escape {
    Literal(char),
    Class(String),
}

pub(super) fn parse(pattern: &str) -> Result<Node, Error> {
    if pattern.chars().count() > CHARS_MAX {
        return refuse(format!("it has more than {CHARS_MAX} characters"));
    }
    let (mut rest, mut characters, mut is_quoted) = (Vec::new(), pattern.chars().peekable(), false);
    while let Some(character) = characters.next() {
        if character == '\\' && characters.next_if_eq(&if is_quoted { 'E' } else { 'Q' }).is_some() {
            is_quoted = !is_quoted;
            continue;
        }
        rest.push((character, is_quoted));
        if character == '\\' && !is_quoted {
            rest.extend(characters.next().map(|escaped| (escaped, false)));
        }
    }
    rest.reverse();
    let mut parser = Parser { rest, flags: Flags::default(), depth: 0 };
    let branches = parser.branches()?;
    if parser.rest.is_empty() { Ok(Node::Group { captures: false, branches }) } else { refuse("a ) has no (") }
}

impl Parser {
    /// The character after `skipped` others, unless it is quoted.
    pub fn peek(&self, skipped: usize) -> Option<char> {
        self.rest.iter().rev().nth(skipped).filter(|(_, is_quoted)| !is_quoted).map(|(character, _)| *character)
    }

    pub fn take(&mut self) -> Result<char, Error> {
        self.rest
            .pop()
            .map_or_else(|| refuse("it ends early: a (, [, { or \\ is left open"), |(character, _)| Ok(character))
    }

    pub fn eat(&mut self, text: &str) -> bool {
        let is_next = text.chars().enumerate().all(|(index, character)| self.peek(index) == Some(character));
        self.rest.truncate(self.rest.len() - if is_next { text.len() } else { 0 });
        is_next
    }

    pub fn take_while(&mut self, count_max: usize, test: impl Fn(char) -> bool) -> String {
        let text: String = (0..count_max).map_while(|index| self.peek(index).filter(|next| test(*next))).collect();
        self.rest.truncate(self.rest.len() - text.chars().count());
        text
    }

    pub fn nested<T>(&mut self, read: impl FnOnce(&mut Parser) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == DEPTH_MAX {
            return refuse(format!("it is nested more than {DEPTH_MAX} levels deep"));
        }
        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    fn branches(&mut self) -> Result<Vec<Vec<Node>>, Error> {
        let (mut branches, mut nodes) = (Vec::new(), Vec::new());
        loop {
            self.skip_comments()?;
            if self.rest.is_empty() || self.peek(0) == Some(')') {
                branches.push(nodes);
                return Ok(branches);
            }
            if self.eat("|") {
                branches.push(std::mem::take(&mut nodes));
            } else if let Some(node) = self.atom()? {
                nodes.push(self.quantified(node)?);
            }
        }
    }

    fn skip_comments(&mut self) -> Result<(), Error> {
        while self.flags.has_comments {
            self.take_while(usize::MAX, is_space);
            if !self.eat("#") {
                break;
            }
            self.take_while(usize::MAX, |next| !"\0\n\r\u{85}\u{2028}\u{2029}".contains(next));
            if !self.rest.is_empty() && self.peek(0).is_none_or(|next| !is_space(next)) {
                return refuse(r"a comment must end with a line feed, and have no \Q");
            }
        }
        Ok(())
    }

    /// `None`: it has only set flags.
    fn atom(&mut self) -> Result<Option<Node>, Error> {
        let (syntax, character) = (self.peek(0), self.take()?);
        Ok(Some(match syntax {
            Some('(') => return self.nested(Parser::group),
            Some('[') => Node::Character(self.nested(Parser::class)?),
            Some('.') if self.flags.dot_is_any => Node::Character("(?s:.)".into()),
            Some('.') => Node::Character(format!(r"[^\n\r{OTHER_TERMINATORS}]")),
            Some('^') if self.flags.is_multi_line => Node::LineStart,
            Some('^') => Node::Assertion(r"\A"),
            Some('$') => Node::End { is_multi_line: self.flags.is_multi_line },
            Some('*' | '+' | '?' | '{') => {
                return refuse(format!("{character} has nothing to repeat: write \\{character}"));
            }
            Some('\\') if self.eat("A") => Node::Assertion(r"\A"),
            Some('\\') if self.eat("z") => Node::Assertion(r"\z"),
            Some('\\') if self.eat("Z") => Node::End { is_multi_line: false },
            Some('\\') if self.eat("R") => Node::LineBreak,
            Some('\\') if self.eat("b{start") || self.eat("b{end") => return Err(Error::RustOnly),
            Some('\\') if self.eat("b") => Node::Assertion(r"(?-u:\b)"),
            Some('\\') if self.eat("B") => Node::Assertion(r"(?-u:\B)"),
            Some('\\') => match self.escape()? {
                Escape::Literal(character) => self.literal(character),
                Escape::Class(class) => Node::Character(class),
            },
            _ => self.literal(character),
        }))
    }

    fn literal(&self, character: char) -> Node {
        Node::Character(format!("[{}]", range(character, character, self.flags)))
    }

    fn group(&mut self) -> Result<Option<Node>, Error> {
        let (outer, mut captures) = (self.flags, true);
        if ["?=", "?!", "?<=", "?<!"].iter().any(|start| self.eat(start)) {
            return refuse("look-around is not supported");
        } else if self.eat("?>") {
            return refuse("atomic groups are not supported");
        } else if self.eat("?P<") {
            return Err(Error::RustOnly);
        } else if self.eat("?<") {
            if self.take_while(usize::MAX, |next| next.is_ascii_alphanumeric()).is_empty() || !self.eat(">") {
                return Err(Error::RustOnly);
            }
        } else if self.eat("?") {
            self.set_flags()?;
            if self.eat(")") {
                return Ok(None);
            } else if !self.eat(":") {
                return refuse("(? must be followed by <name>, flags or a colon");
            }
            captures = false;
        }
        let branches = self.branches()?;
        self.take()?;
        self.flags = outer;
        Ok(Some(Node::Group { captures, branches }))
    }

    fn set_flags(&mut self) -> Result<(), Error> {
        let mut is_on = true;
        for flag in self.take_while(usize::MAX, |next| next.is_ascii_alphabetic() || next == '-').chars() {
            match flag {
                '-' if is_on => is_on = false,
                'i' => self.flags.ignores_case = is_on,
                'm' => self.flags.is_multi_line = is_on,
                's' => self.flags.dot_is_any = is_on,
                'x' => self.flags.has_comments = is_on,
                'u' | 'U' | 'd' if !is_on => {}
                'R' => return Err(Error::RustOnly),
                _ => return refuse(format!("the flag {flag} is not supported")),
            }
        }
        Ok(())
    }

    fn quantified(&mut self, node: Node) -> Result<Node, Error> {
        self.skip_comments()?;
        let (min, max) = match ["?", "*", "+", "{"].into_iter().find(|sign| self.eat(sign)) {
            None => return Ok(node),
            Some("?") => (0, Some(1)),
            Some("*") => (0, None),
            Some("+") => (1, None),
            Some(_) => self.counts()?,
        };
        self.skip_comments()?;
        if self.eat("+") {
            return refuse("possessive quantifiers are not supported: remove the second +");
        }
        Ok(Node::Repeat { node: Box::new(node), min, max, is_lazy: self.eat("?") })
    }

    fn counts(&mut self) -> Result<(u32, Option<u32>), Error> {
        let text = self.take_while(usize::MAX, |next| next.is_ascii_digit() || next == ',');
        let (min, max) = text.split_once(',').unwrap_or((&text, &text));
        match (min.parse(), (!max.is_empty()).then(|| max.parse()).transpose()) {
            (Ok(min), Ok(max)) if max.is_none_or(|max| min <= max) && self.eat("}") => Ok((min, max)),
            _ => refuse(r"{ must start {n}, {n,} or {n,m}: for the character, write \{"),
        }
    }

    /// Reads what follows a backslash.
    pub fn escape(&mut self) -> Result<Escape, Error> {
        let letter = self.take()?;
        let hex = |parser: &mut Parser, count: usize| {
            let digits = parser.take_while(count, |next| next.is_ascii_hexdigit());
            u32::from_str_radix(&digits, 16).ok().filter(|_| count == usize::MAX || digits.len() == count)
        };
        let code = match letter {
            'p' | 'P' => return self.property(letter == 'P').map(Escape::Class),
            't' => Some(9),
            'n' => Some(10),
            'f' => Some(12),
            'r' => Some(13),
            'a' => Some(7),
            'e' => Some(27),
            'c' => {
                self.take_while(1, |next| next.is_ascii_alphabetic()).chars().next().map(|next| u32::from(next) ^ 64)
            }
            '0' => {
                let count = if matches!(self.peek(0), Some('0'..='3')) { 3 } else { 2 };
                let code = u32::from_str_radix(&self.take_while(count, |next| next.is_digit(8)), 8).ok();
                // In Java, the number would go on behind the blank.
                code.filter(|_| !self.flags.has_comments)
            }
            'x' if self.eat("{") => hex(self, usize::MAX).filter(|_| self.eat("}")),
            'x' => hex(self, 2),
            'U' => return Err(Error::RustOnly),
            'u' if self.eat("{") => return Err(Error::RustOnly),
            'u' => hex(self, 4),
            '1'..='9' | 'k' => return refuse("backreferences are not supported"),
            _ if letter.is_ascii_alphabetic() => {
                return shorthand(letter).map_or_else(
                    || refuse(format!("\\{letter} is not supported here")),
                    |class| Ok(Escape::Class(class)),
                );
            }
            _ => Some(letter.into()),
        };
        code.and_then(char::from_u32).map_or_else(
            || refuse(format!("\\{letter} is malformed, or no whole character")),
            |character| Ok(Escape::Literal(character)),
        )
    }
}

pub fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t'..='\r')
}
