//! IAM's patterns: `*` stands for any text, and `?` for any one character.

/// A part of a pattern. A policy variable's value consists of `Char`s, so its `*` and `?` are plain text.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Token {
    Char(char),
    AnyChar,
    AnyText,
}

impl From<char> for Token {
    fn from(character: char) -> Token {
        match character {
            '*' => Token::AnyText,
            '?' => Token::AnyChar,
            character => Token::Char(character),
        }
    }
}

/// Whether all of `text` matches `pattern`.
pub fn matches(pattern: &str, text: &str) -> bool {
    matches_tokens(pattern.chars().map(Token::from), text.chars())
}

/// The same for an action, in which case does not count.
pub fn matches_action(pattern: &str, action: &str) -> bool {
    let lower = |character: char| character.to_ascii_lowercase();
    matches_tokens(pattern.chars().map(lower).map(Token::from), action.chars().map(lower))
}

/// Backtracks only to the last `*`, so the time is at most proportional to the product of both lengths.
pub fn matches_tokens(
    mut pattern: impl Iterator<Item = Token> + Clone,
    mut text: impl Iterator<Item = char> + Clone,
) -> bool {
    // What follows the last `*`, in the pattern and in the text.
    let mut after_star = None;
    loop {
        let token = pattern.next();
        if token == Some(Token::AnyText) {
            after_star = Some((pattern.clone(), text.clone()));
            continue;
        }
        match (token, text.next(), &mut after_star) {
            (token, None, _) => return token.is_none(),
            (Some(Token::AnyChar), Some(_), _) => {}
            (Some(Token::Char(wanted)), Some(found), _) if wanted == found => {}
            (_, Some(_), None) => return false,
            (_, Some(_), Some((pattern_rest, text_rest))) => {
                text_rest.next();
                (pattern, text) = (pattern_rest.clone(), text_rest.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_and_marks_match_as_in_iam() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("kinesis:Put*", "kinesis:PutRecords", true),
            ("kinesis:Put*", "kinesis:GetRecords", false),
            ("kinesis:put*", "kinesis:PutRecords", false),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("a?c", "aßc", true),
            ("a??c", "aßc", false),
            ("*stream/*-x", "arn:stream/a-x-x", true),
            ("*stream/*-x", "arn:stream/a-x-y", false),
            ("", "a", false),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
        assert!(matches_action("KINESIS:put*", "kinesis:PutRecords"));
    }

    #[test]
    fn all_short_patterns_agree_with_the_definition() {
        fn defined(pattern: &[u8], text: &[u8]) -> bool {
            match (pattern, text) {
                ([], _) => text.is_empty(),
                ([b'*', rest @ ..], _) => (0..=text.len()).any(|skipped| defined(rest, &text[skipped..])),
                ([wanted, rest @ ..], [found, others @ ..]) => [b'?', *found].contains(wanted) && defined(rest, others),
                (_, []) => false,
            }
        }
        let words = |letters: &str| {
            let longer = |words: &Vec<String>| {
                Some(words.iter().flat_map(|word| letters.chars().map(move |last| format!("{word}{last}"))).collect())
            };
            Vec::from_iter(std::iter::successors(Some(vec![String::new()]), longer).take(6).flatten())
        };
        let texts = words("ab");
        for pattern in words("ab?*") {
            for text in &texts {
                assert_eq!(matches(&pattern, text), defined(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
            }
        }
    }
}
