//! A flow's regular expressions: in Java's syntax, as in the Kinesis Agent, or in the regex crate's.

use std::cell::RefCell;

use regex::Regex;

use crate::java_regex::{self, Error, Mode};
use crate::split::StartPattern;

#[derive(Copy, Clone)]
pub enum Dialect {
    Java,
    Rust,
}

pub struct Syntax {
    /// `None`: Java's. But released agents took the regex crate's, so a pattern without a translation keeps that meaning.
    pub dialect: Option<Dialect>,
    pub warnings: RefCell<Vec<String>>,
}

impl Syntax {
    /// As in the Kinesis Agent, it has to match at the start of a line, and an empty one means none.
    pub fn start_pattern(&self, text: &str) -> Result<Option<StartPattern>, String> {
        let pattern = match self.translate(text, Mode::Prefix)? {
            _ if text.is_empty() => return Ok(None),
            Some(translated) => Regex::new(&translated).map(StartPattern::Java),
            None => {
                let compile = regex::bytes::Regex::new;
                compile(text).and_then(|_| compile(&format!("^(?:{text})"))).map(StartPattern::Rust)
            }
        };
        pattern.map(Some).map_err(|error| error.to_string())
    }

    /// It has to match a whole record.
    pub fn match_pattern(&self, text: &str) -> Result<Regex, String> {
        let pattern = match self.translate(text, Mode::Whole)? {
            Some(translated) => Regex::new(&translated),
            None => Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$"))),
        };
        pattern.map_err(|error| error.to_string())
    }

    /// `None`: it is in the regex crate's syntax.
    fn translate(&self, text: &str, mode: Mode) -> Result<Option<String>, String> {
        match (self.dialect, java_regex::translate(text, mode)) {
            (Some(Dialect::Rust), _) | (None, Err(Error::RustOnly)) => Ok(None),
            (_, Ok(translated)) => Ok(Some(translated)),
            (None, Err(Error::Refused(why))) if regex::bytes::Regex::new(text).is_ok() => {
                self.warnings.borrow_mut().push(format!(
                    "the pattern {text:?} has the regex crate's meaning, not Java's ({why}); if that is right, set the \
                     flow's \"regexSyntax\" to \"RUST\""
                ));
                Ok(None)
            }
            (_, Err(Error::RustOnly)) => Err("Java does not have this syntax".into()),
            (_, Err(Error::Refused(why))) => Err(why),
        }
    }
}
