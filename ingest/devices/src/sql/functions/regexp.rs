//! Regular expressions. A pattern is a literal, so a device can't make a gateway compile one.

use regex::Regex;
use serde_json::Value;

use super::strings::REPLACED_BYTES_MAX;
use crate::sql::expr::{Expr, text};
use crate::sql::scope::Scope;

/// Most searches stop early, so this many bytes that one may read count as one byte of work.
const SEARCHED_BYTES_PER_WORK_BYTE: usize = 8;

/// Its arguments are those of the call, without the pattern.
pub type RegexFunction = fn(Scope, &Regex, &[Value]) -> Option<Value>;

pub fn bind(name: &str, mut arguments: Vec<Expr>) -> Result<Expr, String> {
    let (function, pattern): (RegexFunction, _) = match (name, &arguments[..]) {
        ("regexp_matches", [_, Expr::Literal(Value::String(pattern))]) => (matches, pattern),
        ("regexp_substr", [_, Expr::Literal(Value::String(pattern))]) => (substr, pattern),
        ("regexp_replace", [_, Expr::Literal(Value::String(pattern)), _]) => (replace, pattern),
        ("regexp_replace", _) => return Err(format!("{name}() takes a value, a pattern in quotes, and a replacement")),
        _ => return Err(format!("{name}() takes a value, and a pattern in quotes")),
    };
    let pattern = Regex::new(pattern).map_err(|error| error.to_string())?;
    arguments.remove(1);
    if let Some(Expr::Literal(Value::String(replacement))) = arguments.get(1)
        && parse_replacement(replacement, &pattern).is_none()
    {
        return Err(format!(r"invalid replacement '{replacement}': $ must name a group; write \$ for $, and \\ for \"));
    }
    Ok(Expr::RegexCall(function, pattern, arguments))
}

fn matches(_: Scope, pattern: &Regex, args: &[Value]) -> Option<Value> {
    Some(pattern.is_match(&text(&args[0])?).into())
}

fn substr(_: Scope, pattern: &Regex, args: &[Value]) -> Option<Value> {
    Some(pattern.find(&text(&args[0])?)?.as_str().into())
}

fn replace(scope: Scope, pattern: &Regex, args: &[Value]) -> Option<Value> {
    let (whole, pieces) = (text(&args[0])?, parse_replacement(&text(&args[1])?, pattern)?);
    let (mut result, mut copied, mut start) = (String::new(), 0, 0);
    let mut push = |text: &str| {
        scope.budget.limit("the result of regexp_replace()", result.len() + text.len(), REPLACED_BYTES_MAX)?;
        result.push_str(text);
        Some(())
    };
    // Unlike `captures_iter`, Java also finds an empty match right after another match.
    while let Some(groups) = pattern.captures_at(&whole, start) {
        // Each search may read all the rest, as `a.*b|a` does, so all of them together take quadratic time.
        scope.budget.charge((whole.len() - start) / SEARCHED_BYTES_PER_WORK_BYTE + size_of_val(&pieces[..]))?;
        let found = groups.get(0)?;
        push(&whole[copied..found.start()])?;
        for piece in &pieces {
            match piece {
                Piece::Literal(character) => push(character.encode_utf8(&mut [0; 4]))?,
                Piece::Group(index) => push(groups.get(*index).map_or("", |group| group.as_str()))?,
            }
        }
        (copied, start) = (found.end(), found.end());
        if found.is_empty() {
            let Some(next) = whole[start..].chars().next() else { break };
            start += next.len_utf8();
        }
    }
    push(&whole[copied..])?;
    Some(result.into())
}

enum Piece {
    Literal(char),
    Group(usize),
}

/// Java's syntax. The regex crate would read `$1_x` as a group called `1_x`.
fn parse_replacement(replacement: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let (mut rest, mut pieces) = (replacement.chars(), Vec::new());
    let extend = |index: usize, digit: char| {
        Some(index * 10 + digit.to_digit(10)? as usize).filter(|index| *index < pattern.captures_len())
    };
    while let Some(character) = rest.next() {
        pieces.push(match character {
            '\\' => Piece::Literal(rest.next()?),
            '$' if rest.as_str().starts_with('{') => {
                let (name, after) = rest.as_str()[1..].split_once('}')?;
                rest = after.chars();
                Piece::Group(pattern.capture_names().position(|group| group == Some(name))?)
            }
            '$' => {
                let mut index = extend(0, rest.next()?)?;
                while let Some(longer) = rest.clone().next().and_then(|digit| extend(index, digit)) {
                    index = longer;
                    rest.next();
                }
                Piece::Group(index)
            }
            _ => Piece::Literal(character),
        });
    }
    Some(pieces)
}
