//! Finds valid SQL that probably does not mean what its author thinks. Such a rule would drop messages or values without an error.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use super::Query;
use super::outline::{fold_nested, is_keyword};
use super::parse::Iot;
use super::select::{Column, Projection};

/// One sentence for each probable mistake in a query that has been parsed.
pub fn warnings(sql: &str) -> Vec<String> {
    let mut tokens = Tokenizer::new(&Iot, sql).tokenize().unwrap_or_default();
    let mut warnings = Vec::from_iter(tokens.windows(3).filter_map(hyphenated));
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    warnings.extend(tokens.windows(2).filter_map(starred_filter));
    warnings.extend(repeated_names(sql));
    warnings.extend((0..tokens.len()).find_map(|at| integer_division(&tokens, at)));
    // A nested SELECT has its own fields, aliases and WHERE.
    let outer = fold_nested(&Vec::from_iter(tokens.into_iter().map(TokenWithSpan::wrap)));
    let tokens = Vec::from_iter(outer.into_iter().map(|token| token.token));
    if let Some(at) = tokens.iter().position(|token| is_keyword(token, Keyword::WHERE)) {
        warnings.extend(aliases_in_condition(&tokens[..at], &tokens[at..]));
    }
    warnings.dedup();
    warnings
}

fn hyphenated(tokens: &[Token]) -> Option<String> {
    let [Token::Word(left), Token::Minus, right] = tokens else { return None };
    match right {
        Token::Word(_) => {}
        // A sensor's name, such as `DS18B20-1`.
        Token::Number(..) if left.value.contains(|character: char| character.is_ascii_digit()) => {}
        _ => return None,
    }
    Some(format!("{left}-{right} is a subtraction; a field of that name needs backquotes: `{left}-{right}`"))
}

fn repeated_names(sql: &str) -> Vec<String> {
    let Ok(Projection::Columns(columns)) = Query::parse(sql).map(|query| query.select.projection) else {
        return Vec::new();
    };
    let names = Vec::from_iter(columns.iter().filter_map(|column| match column {
        Column::Named(path, _) => Some(path),
        Column::All => None,
    }));
    let repeated = names.iter().enumerate().filter(|(index, name)| names[..*index].contains(name));
    repeated
        .map(|(_, name)| format!("two columns are named {}, so one value is lost: rename one with AS", name.join(".")))
        .collect()
}

/// The `/` at this index, unless one of its sides shows that it is a decimal.
fn integer_division(tokens: &[Token], at: usize) -> Option<String> {
    if tokens[at] != Token::Div {
        return None;
    }
    let is_decimal = |token: &Token| match token {
        Token::Number(digits, _) => digits.parse::<u64>().is_err(),
        _ => [Keyword::DECIMAL, Keyword::DOUBLE, Keyword::FLOAT].iter().any(|word| is_keyword(token, *word)),
    };
    let mut sides = dividend(&tokens[..at]).chain(tokens.get(at + 1));
    (!sides.any(is_decimal))
        .then(|| "/ drops the remainder if both sides are integers: write a / 10.0, or floor(a / 10.0)".to_owned())
}

/// The product with which `tokens` end, backwards.
fn dividend(tokens: &[Token]) -> impl Iterator<Item = &Token> {
    use Keyword::{AND, CASE, ELSE, END, NOT, OR, SELECT, THEN, WHEN, WHERE};
    let mut depth = 0;
    tokens.iter().rev().take_while(move |token| match token {
        Token::RParen | Token::RBracket => {
            depth += 1;
            true
        }
        Token::LParen | Token::LBracket => {
            depth -= 1;
            depth >= 0
        }
        _ if depth > 0 => true,
        Token::Word(word) => ![AND, CASE, ELSE, END, NOT, OR, SELECT, THEN, WHEN, WHERE].contains(&word.keyword),
        _ => matches!(token, Token::Number(..) | Token::Period | Token::Mul | Token::Div | Token::Mod),
    })
}

fn starred_filter(tokens: &[Token]) -> Option<String> {
    let [from, Token::SingleQuotedString(filter) | Token::DoubleQuotedString(filter)] = tokens else { return None };
    (is_keyword(from, Keyword::FROM) && filter.contains('*'))
        .then(|| format!("* in '{filter}' matches only itself; + matches one level, and # all that follow"))
}

/// In `temp * 2 AS temp`, the alias is also a field, which WHERE may well mean.
fn aliases_in_condition(selection: &[Token], condition: &[Token]) -> Vec<String> {
    let fields = |tokens: &[Token]| {
        let names = tokens.windows(2).enumerate().filter_map(|(index, pair)| match pair {
            [before, Token::Word(word)] if *before != Token::Period && !is_keyword(before, Keyword::AS) => {
                (tokens.get(index + 2) != Some(&Token::LParen)).then(|| word.value.clone())
            }
            _ => None,
        });
        Vec::from_iter(names)
    };
    let (selected, tested) = (fields(selection), fields(condition));
    let aliases = selection.windows(2).filter_map(|pair| match pair {
        [before, Token::Word(alias)] if is_keyword(before, Keyword::AS) => Some(&alias.value),
        _ => None,
    });
    let unseen = aliases.filter(|alias| tested.contains(alias) && !selected.contains(alias));
    unseen
        .map(|alias| format!("WHERE reads the message's field {alias}, not the alias: repeat its expression"))
        .collect()
}
