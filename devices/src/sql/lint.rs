//! Finds valid SQL that probably does not mean what its author thinks. Such a rule would drop messages without an error.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, Tokenizer};

use super::parse::Iot;

/// One sentence for each probable mistake in a query that has been parsed.
pub fn warnings(sql: &str) -> Vec<String> {
    let mut tokens = Tokenizer::new(&Iot, sql).tokenize().unwrap_or_default();
    let mut warnings = Vec::from_iter(tokens.windows(3).filter_map(hyphenated));
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    warnings.extend(tokens.windows(2).filter_map(starred_filter));
    if let Some(at) = tokens.iter().position(|token| is_keyword(token, Keyword::WHERE)) {
        warnings.extend(aliases_in_condition(&tokens[..at], &tokens[at..]));
    }
    warnings.dedup();
    warnings
}

fn hyphenated(tokens: &[Token]) -> Option<String> {
    let [Token::Word(left), Token::Minus, Token::Word(right)] = tokens else { return None };
    Some(format!("{left}-{right} is a subtraction; a field of that name needs backquotes: `{left}-{right}`"))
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

fn is_keyword(token: &Token, keyword: Keyword) -> bool {
    matches!(token, Token::Word(word) if word.keyword == keyword)
}
