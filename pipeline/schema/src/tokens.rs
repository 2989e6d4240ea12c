//! Splits SQL just enough to find its bare words. DuckDB's parser judges everything that is made from them.

/// A word, a quoted text or name, or any other character.
#[derive(Clone, Copy)]
pub struct Token<'a> {
    pub offset: usize,
    pub text: &'a str,
}

impl Token<'_> {
    pub fn is_word(&self) -> bool {
        self.text.chars().all(is_word_character)
    }

    /// 1 for an opening bracket, -1 for a closing one.
    pub fn nesting(&self) -> i32 {
        i32::from(self.text.starts_with(['(', '[', '{'])) - i32::from(self.text.starts_with([')', ']', '}']))
    }

    pub fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }
}

/// Leaves out white space and comments.
pub fn tokens(sql: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut offset = 0;
    while let Some(first) = sql[offset..].chars().next() {
        let rest = &sql[offset..];
        let until = |start: usize, end: &str| rest[start..].find(end).map_or(rest.len(), |at| start + at + end.len());
        let word_end = |start: usize| rest[start..].find(|next| !is_word_character(next)).map(|at| start + at);
        let is_comment = rest.starts_with("--") || rest.starts_with("/*");
        let length = match first {
            '-' if is_comment => until(2, "\n"),
            '/' if is_comment => until(2, "*/"),
            '\'' | '"' => until(1, &rest[..1]),
            'e' | 'E' if rest[1..].starts_with('\'') => escaped_string_length(rest),
            '$' => match word_end(1).filter(|end| rest[*end..].starts_with('$')) {
                Some(end) => until(end + 1, &rest[..=end]),
                None => 1,
            },
            _ if is_word_character(first) => word_end(0).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        if !is_comment && !first.is_whitespace() {
            tokens.push(Token { offset, text: &rest[..length] });
        }
        offset += length;
    }
    tokens
}

/// `sql` with each of `tokens` replaced. They must be in order.
pub fn replace(sql: &str, tokens: &[Token<'_>], replacement: impl Fn(&str) -> String) -> String {
    let mut replaced = String::new();
    let mut end = 0;
    for Token { offset, text } in tokens {
        replaced += &sql[end..*offset];
        replaced += &replacement(text);
        end = offset + text.len();
    }
    replaced + &sql[end..]
}

/// The tokens back to the last open bracket, without those in inner brackets.
pub fn enclosing<'a>(before: &'a [Token<'a>]) -> impl Iterator<Item = &'a Token<'a>> {
    let depths = before.iter().rev().scan(0, |depth, token| {
        *depth -= token.nesting();
        (*depth >= 0).then_some((*depth, token))
    });
    depths.filter_map(|(depth, token)| (depth == 0).then_some(token))
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// In `E'…'`, a backslash escapes a quote.
fn escaped_string_length(sql: &str) -> usize {
    let mut is_escaped = false;
    let is_end = |byte: u8| {
        let is_end = byte == b'\'' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    };
    sql.bytes().skip(2).position(is_end).map_or(sql.len(), |index| index + 3)
}
