//! How a file writes numbers: `1.234,5` or `1,234.5`, and which texts are codes that only look like numbers.

use crate::decimal::{Decimal, loses_digits};

/// Programs print a double with up to 17 digits, of which the last may be noise.
const DOUBLE_CHARS_MAX: usize = 19;

/// Besides the point or the comma, these separate thousands.
const GROUP_SEPARATORS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The character before a fraction. The other one separates thousands.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum DecimalMark {
    Point,
    Comma,
}

impl DecimalMark {
    /// Returns the text with a decimal point and without separators. `None` if a separator is not between thousands.
    pub fn normalize(self, text: &str) -> Option<String> {
        let (mark, separator) = match self {
            DecimalMark::Point => ('.', ','),
            DecimalMark::Comma => (',', '.'),
        };
        let text = text.trim();
        let (whole, fraction) = text.split_at(text.find(mark).unwrap_or(text.len()));
        let is_separator = |character: char| character == separator || GROUP_SEPARATORS.contains(&character);
        if whole.contains(is_separator) && !is_grouped(whole, is_separator) {
            return None;
        }
        Some(whole.replace(is_separator, "") + &fraction.replacen(mark, ".", 1))
    }
}

/// Whether it is a whole number with two or more groups of digits, such as `-12.000`.
pub(crate) fn is_grouped(text: &str, is_separator: impl Fn(char) -> bool) -> bool {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let Some((first, rest)) = unsigned.split_once(&is_separator) else { return false };
    let has_digits = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let starts_well = (1..=3).contains(&first.len()) && has_digits(first) && !first.starts_with('0');
    starts_well && rest.split(is_separator).all(|group| group.len() == 3 && has_digits(group))
}

/// Whether a column of numbers would take the text, but lose something of it: `02134`, `+49` or `12e3`.
pub(crate) fn is_code(text: &str) -> bool {
    let text = text.trim();
    let has_bare_point = text.trim_start_matches('-').starts_with('.') || text.ends_with('.');
    !is_number(&text.to_ascii_lowercase()) && !has_bare_point && Decimal::parse(text).is_some()
}

/// Whether a bigint or a double holds the text's value. `12e3` may be a part's number. The text is in lowercase.
pub(crate) fn is_number(text: &str) -> bool {
    text.parse::<serde_json::Number>().is_ok_and(|number| {
        number.is_i64()
            || (text.contains('.') || text.contains("e-"))
                && (text.len() <= DOUBLE_CHARS_MAX || !loses_digits::<f64>(text))
    })
}

/// Whether a double would drop a zero at the end. It keeps that of `2.0`.
pub(crate) fn is_padded(number: &str) -> bool {
    scale(number).is_some_and(|digits| digits > 1) && number.ends_with('0')
}

/// The number of digits after the point. `None` with an exponent.
pub(crate) fn scale(number: &str) -> Option<usize> {
    if number.contains(['e', 'E']) {
        return None;
    }
    Some(number.split_once('.').map_or(0, |(_, fraction)| fraction.len()))
}
