//! What the tokens of a query tell, also if this version can't parse it.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use super::parse::Iot;

/// Words of the grammar that a parenthesis may follow.
const GRAMMAR: [&str; 12] =
    ["and", "case", "else", "from", "in", "not", "or", "select", "then", "value", "when", "where"];

/// Stands for a nested SELECT after `fold_nested`. The tokenizer makes no such placeholder.
pub(super) const NESTED: &str = "SELECT …";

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

/// The features, other than functions, that a query or an expression needs of a gateway.
pub(crate) fn syntax(sql: &str) -> Vec<&'static str> {
    let tokens = Tokenizer::new(&Iot, sql).tokenize_with_location().unwrap_or_default();
    let outer = fold_nested(&tokens);
    let is_nested = |token: &TokenWithSpan| matches!(&token.token, Token::Placeholder(text) if text == NESTED);
    let is_empty_concat = |call: &[TokenWithSpan]| {
        matches!(&call[0].token, Token::Word(name) if name.value.eq_ignore_ascii_case("concat"))
            && call[1] == Token::LParen
            && call[2] == Token::RParen
    };
    let features = [
        ("empty-concat", outer.windows(3).any(is_empty_concat)),
        ("nested-SELECT", outer.iter().any(is_nested)),
        ("SELECT-VALUE", selects_value(&outer)),
    ];
    features.into_iter().filter_map(|(name, is_used)| is_used.then_some(name)).collect()
}

/// Drops white space, and replaces each nested SELECT by a placeholder with its span. Its parentheses stay.
pub(super) fn fold_nested(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let mut tokens = tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_))).peekable();
    let mut folded = Vec::<TokenWithSpan>::new();
    while let Some(mut token) = tokens.next().cloned() {
        if is_keyword(&token.token, Keyword::SELECT) && folded.last().is_some_and(|last| last.token == Token::LParen) {
            token.token = Token::Placeholder(NESTED.into());
            let mut depth = 0;
            while let Some(inner) = tokens.next_if(|inner| depth > 0 || inner.token != Token::RParen) {
                depth += depth_change(&inner.token);
                token.span.end = inner.span.end;
            }
        }
        folded.push(token);
    }
    folded
}

/// Whether folded tokens begin with the keywords SELECT VALUE, and not with a field called `value`. A column that computes
/// with that field has an AS, which SELECT VALUE never has.
pub(super) fn selects_value(tokens: &[TokenWithSpan]) -> bool {
    let [select, value, next, ..] = tokens else { return false };
    let begins_expression = match &next.token {
        Token::Word(word) => !matches!(word.keyword, Keyword::FROM | Keyword::WHERE),
        Token::LBracket => value.span.end != next.span.start,
        Token::LParen | Token::LBrace | Token::Number(..) => true,
        token => matches!(token, Token::SingleQuotedString(_) | Token::DoubleQuotedString(_)),
    };
    let mut depth = 0;
    let has_alias = tokens.iter().any(|token| {
        depth += depth_change(&token.token);
        depth == 0 && is_keyword(&token.token, Keyword::AS)
    });
    is_keyword(&select.token, Keyword::SELECT)
        && is_keyword(&value.token, Keyword::VALUE)
        && begins_expression
        && !has_alias
}

fn depth_change(token: &Token) -> i32 {
    i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen)
}

pub(super) fn is_keyword(token: &Token, keyword: Keyword) -> bool {
    matches!(token, Token::Word(word) if word.keyword == keyword)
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
