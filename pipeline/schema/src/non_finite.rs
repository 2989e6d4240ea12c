//! JSON has no `NaN` and no infinities, but DuckDB and Python write them as bare words.

/// Replaces them with `null`, as JavaScript does. Also returns the offset of each new `null`. `None` if there are none.
pub fn non_finite_to_null(json: &str) -> Option<(String, Vec<usize>)> {
    if !json.contains("NaN") && !json.contains("Infinity") {
        return None;
    }
    let (mut replaced, mut offsets) = (String::new(), Vec::new());
    let (mut rest, mut in_string, mut is_escaped) = (json, false, false);
    while let Some(character) = rest.chars().next() {
        if let Some(word) = ["NaN", "Infinity", "-Infinity"].iter().find(|word| !in_string && rest.starts_with(**word))
        {
            offsets.push(replaced.len());
            replaced.push_str("null");
            rest = &rest[word.len()..];
            continue;
        }
        in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        replaced.push(character);
        rest = &rest[character.len_utf8()..];
    }
    (!offsets.is_empty()).then_some((replaced, offsets))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bare_words_are_replaced() {
        let replaced = non_finite_to_null(r#"[NaN,"\"NaN\\",-Infinity,"\é"]"#);
        assert_eq!(replaced, Some((r#"[null,"\"NaN\\",null,"\é"]"#.to_owned(), vec![1, 16])));
        assert_eq!(non_finite_to_null(r#"{"NaN":"Infinity"}\"#), None);
    }
}
