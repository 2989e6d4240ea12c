//! A resource or a condition's value: text with wildcards and variables.

use braid_aws::glob::{Token, matches_tokens};

use super::variable::Variable;
use super::{Dialect, Subject, without_account};

#[derive(Debug)]
pub struct Pattern {
    pieces: Vec<Piece>,
    dialect: Dialect,
}

#[derive(Debug)]
enum Piece {
    Glob(Token),
    Variable(Variable),
}

/// The variables that every release knows, beside the attributes.
const FIRST_VARIABLES: [&str; 4] =
    ["iot:ClientId", "iot:Connection.Thing.ThingName", "iot:Certificate.Subject.CommonName", "aws:SourceIp"];

impl Pattern {
    pub fn from_arn(arn: &str) -> Result<Pattern, String> {
        Pattern::parse(without_account(arn)?, Token::from)
    }

    /// `to_token` decides whether `*` and `?` are wildcards.
    pub fn parse(text: &str, to_token: fn(char) -> Token) -> Result<Pattern, String> {
        let plain = |text: &str| Vec::from_iter(text.chars().map(|c| Piece::Glob(to_token(c))));
        let mut pattern = Pattern { pieces: Vec::new(), dialect: Dialect::First };
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| format!("{text:?} lacks a closing brace"))?;
            pattern.pieces.extend(plain(before));
            pattern.push_variable(name)?;
            rest = after;
        }
        pattern.pieces.extend(plain(rest));
        Ok(pattern)
    }

    fn push_variable(&mut self, name: &str) -> Result<(), String> {
        if matches!(name, "*" | "?" | "$") {
            self.pieces.extend(name.chars().map(|c| Piece::Glob(Token::Char(c))));
            return Ok(());
        }
        let variable = Variable::parse(name).filter(|variable| !variable.is_list());
        let variable = variable.ok_or_else(|| format!("the variable ${{{name}}} is not supported"))?;
        if !FIRST_VARIABLES.contains(&name) && !matches!(variable, Variable::Attribute(_)) {
            self.dialect = Dialect::Conditions;
        }
        self.pieces.push(Piece::Variable(variable));
        Ok(())
    }

    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// False if a variable has no value, or one that is not safe. A value's `*` and `?` are plain text.
    pub fn matches(&self, subject: &Subject, text: &str, is_safe: impl Fn(&str) -> bool) -> bool {
        self.expand(subject, is_safe).is_some_and(|glob| matches_tokens(glob.into_iter(), text.chars()))
    }

    pub fn matches_ignoring_case(&self, subject: &Subject, text: &str) -> bool {
        let Some(glob) = self.expand(subject, |_| true) else { return false };
        let characters = glob.into_iter().filter_map(|token| if let Token::Char(c) = token { Some(c) } else { None });
        String::from_iter(characters).to_lowercase() == text.to_lowercase()
    }

    fn expand(&self, subject: &Subject, is_safe: impl Fn(&str) -> bool) -> Option<Vec<Token>> {
        let mut glob = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Glob(token) => glob.push(*token),
                Piece::Variable(variable) => {
                    let value = variable.values(subject).pop().filter(|value| is_safe(value))?;
                    glob.extend(value.chars().map(Token::Char));
                }
            }
        }
        Some(glob)
    }
}
