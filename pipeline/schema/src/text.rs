//! Tells whether a column of text really holds numbers or times, which DuckDB would order by their characters.

use std::ops::AddAssign;

use crate::sql::identifier;

/// What exports write for a missing value.
const PLACEHOLDERS: [&str; 8] = ["", "-", "?", "n/a", "na", "nan", "none", "null"];
/// A double holds every integer of this many digits.
const DOUBLE_DIGITS: usize = 15;

/// Counts the values of one column. A code such as `007` is no number.
#[derive(Clone, Copy, Debug, Default)]
pub struct TextTally {
    numbers: u64,
    times: u64,
    others: u64,
    has_long_integer: bool,
}

impl TextTally {
    pub fn add_number(&mut self) {
        self.numbers += 1;
    }

    pub fn add_text(&mut self, text: &str) {
        let text = text.trim_ascii();
        let digits = text.strip_prefix(['-', '+']).unwrap_or(text).as_bytes();
        match digits {
            _ if is_time(text) => self.times += 1,
            [b'0', b'0'..=b'9', ..] => self.others += 1,
            [b'0'..=b'9' | b'.', ..] if text.parse::<f64>().is_ok() => {
                self.numbers += 1;
                self.has_long_integer |= digits.len() > DOUBLE_DIGITS && digits.iter().all(u8::is_ascii_digit);
            }
            _ => self.others += u64::from(!PLACEHOLDERS.iter().any(|missing| missing.eq_ignore_ascii_case(text))),
        }
    }

    /// If at least half of the values are numbers or times: their count, and a warning for a query that orders them.
    pub fn warning(&self, path: &[String]) -> Option<(u64, String)> {
        let (count, what, effect, sql_type) = if self.numbers >= self.times {
            let sql_type = if self.has_long_integer { "HUGEINT" } else { "DOUBLE" };
            (self.numbers, "numbers", "so that '9' > '10'", sql_type)
        } else {
            (self.times, "times", "whatever their offsets and formats", "TIMESTAMPTZ")
        };
        let column = Vec::from_iter(path.iter().map(|name| identifier(name))).join(".");
        let message = format!(
            "{column} holds {what}, but the SQL compares them as text, {effect}: \
             use TRY_CAST({column} AS {sql_type}), or cast to VARCHAR if you mean text"
        );
        (count > 0 && 2 * count >= self.numbers + self.times + self.others).then_some((count, message))
    }
}

impl AddAssign for TextTally {
    fn add_assign(&mut self, other: TextTally) {
        self.numbers += other.numbers;
        self.times += other.times;
        self.others += other.others;
        self.has_long_integer |= other.has_long_integer;
    }
}

/// Whether it starts with a date and a time of day.
pub fn is_time(text: &str) -> bool {
    const PATTERN: &[u8] = b"0000-00-00T00:00";
    let fits = |(byte, expected): (u8, &u8)| match expected {
        b'0' => byte.is_ascii_digit(),
        b'T' => matches!(byte, b'T' | b't' | b' '),
        _ => byte == *expected,
    };
    text.len() >= PATTERN.len() && text.bytes().zip(PATTERN).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_times_are_told_from_codes_and_words() {
        for (values, expected) in [
            (&["9.2", " 37.9", "-1e3", ".5", "0"][..], Some((5, "DOUBLE"))),
            (&["NA", "", "n/a", "12", "calm"], Some((1, "DOUBLE"))),
            (&["9007199254740993", "1"], Some((2, "HUGEINT"))),
            (&["2026-02-25 13:20:00+00", "never"], Some((1, "TIMESTAMPTZ"))),
            (&["007", "012", "100"], None),
            (&["1.2.3", "inf", "2026-02-25", "1"], None),
            (&["", "NaN"], None),
        ] {
            let mut tally = TextTally::default();
            values.iter().for_each(|value| tally.add_text(value));
            let warning = tally.warning(&["a".to_owned()]);
            assert_eq!(warning.as_ref().map(|(count, _)| *count), expected.map(|(count, _)| count), "{values:?}");
            for ((_, message), (_, sql_type)) in warning.into_iter().zip(expected) {
                assert!(message.contains(&format!("TRY_CAST(\"a\" AS {sql_type})")), "{message}");
            }
        }
    }
}
