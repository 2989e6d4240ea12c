//! What the tokens of a query tell, also if this version can't parse it.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, Tokenizer};

use super::parse::Iot;

/// Words of the grammar that a parenthesis may follow.
const GRAMMAR: [&str; 10] = ["and", "case", "else", "in", "not", "or", "select", "then", "when", "where"];

/// The topics that a query selects.
#[derive(Clone, PartialEq, Debug)]
pub enum Topics {
    /// It has no FROM.
    None,
    Filter(String),
    Unknown,
}

fn tokens(sql: &str) -> Option<Vec<Token>> {
    let mut tokens = Tokenizer::new(&Iot, sql).tokenize().ok()?;
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    Some(tokens)
}

/// The functions that a query or an expression calls, in lower case.
pub fn functions(sql: &str) -> Vec<String> {
    let call = |pair: &[Token]| match pair {
        [Token::Word(name), Token::LParen] => Some(name.value.to_lowercase()),
        _ => None,
    };
    let tokens = tokens(sql).unwrap_or_default();
    tokens.windows(2).filter_map(call).filter(|name| !GRAMMAR.contains(&name.as_str())).collect()
}

/// Looks only at the outermost FROM.
pub fn topics(sql: &str) -> Topics {
    let Some(tokens) = tokens(sql) else { return Topics::Unknown };
    let (mut depth, mut sources) = (0, Vec::new());
    for (index, token) in tokens.iter().enumerate() {
        match token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::Word(word) if word.keyword == Keyword::FROM && depth == 0 => sources.push(&tokens[index + 1..]),
            _ => {}
        }
    }
    match sources[..] {
        [] if depth == 0 => Topics::None,
        [[Token::SingleQuotedString(filter) | Token::DoubleQuotedString(filter), rest @ ..]]
            if rest.first() != Some(&Token::Comma) && crate::topic::check_filter(filter).is_ok() =>
        {
            Topics::Filter(filter.clone())
        }
        _ => Topics::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topics_of_later_syntax_are_found_or_unknown() {
        let nested = "SELECT (SELECT VALUE n FROM items WHERE n > 1) AS `from` FROM 'a/+' WHERE later(x)";
        assert_eq!(topics(nested), Topics::Filter("a/+".into()));
        assert_eq!(topics("SELECT later('FROM') AS x"), Topics::None);
        for sql in ["SELECT * FROM 'a", "SELECT * FROM a", "SELECT * FROM 'a', 'b'", "SELECT (a FROM 'b'"] {
            assert_eq!(topics(sql), Topics::Unknown, "{sql}");
        }
    }
}
