//! Reads a time as Java's `DateTimeFormatter` does. Unlike Java, it does not turn February 30 into a valid date.

use std::collections::BTreeMap;

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;

use super::{Part, digits, offset, unsupported, zone};

const MONTHS: &str = "January February March April May June July August September October November December";
const WEEKDAYS: &str = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday";
/// Bounds how far each field looks ahead.
const TEXT_BYTES_MAX: usize = 256;

pub fn check(parts: &[Part]) -> Result<(), String> {
    let mut depth = 0;
    for part in parts {
        match *part {
            Part::Open => depth += 1,
            Part::Close if depth == 0 => return Err("the time pattern has ] without [".into()),
            Part::Close => depth -= 1,
            Part::Field(letter, count) if Syntax::new(letter, count).is_none() => {
                return Err(unsupported(letter, count));
            }
            Part::Field(..) | Part::Literal(_) => {}
        }
    }
    let has =
        |letters: &str| parts.iter().any(|part| matches!(part, Part::Field(letter, _) if letters.contains(*letter)));
    if !(has("yu") && (has("D") || has("ML") && has("d"))) {
        return Err("the time pattern needs a year, a month and a day, as in yyyy-MM-dd".into());
    }
    if has("hK") && !has("a") {
        return Err("the time pattern has a 12-hour clock: add `a` for AM or PM, or use HH".into());
    }
    Ok(())
}

/// Without a time of day it is midnight, and without a zone it is UTC.
pub fn epoch_ms(mut parts: &[Part], text: &str) -> Option<i64> {
    let start = (text.len() <= TEXT_BYTES_MAX).then(|| Reader { rest: text, ..Reader::default() });
    let reader = section(&mut parts, start).filter(|reader| reader.rest.is_empty())?;
    let local = reader.date()?.to_datetime(reader.time()?);
    let zone = reader.offset.or(reader.zone).unwrap_or(TimeZone::UTC);
    Some(zone.to_timestamp(local).ok()?.as_millisecond())
}

/// Consumes the parts up to the section's end, also if the text does not match.
fn section<'a>(parts: &mut &[Part], mut reader: Option<Reader<'a>>) -> Option<Reader<'a>> {
    while let Some(part) = parts.split_off_first() {
        reader = match *part {
            Part::Open => section(parts, reader.clone()).or(reader),
            Part::Close => break,
            Part::Literal(character) => {
                reader.and_then(|reader| Some(Reader { rest: reader.rest.strip_prefix(character)?, ..reader }))
            }
            Part::Field(letter, count) => reader.and_then(|reader| reader.field(letter, count, parts)),
        };
    }
    reader
}

enum Syntax {
    /// At least, and at most, this many.
    Digits(usize, usize),
    /// Names for 1, 2 and so on, and the length to which they are cut.
    Names(&'static str, usize),
    Offset,
    Zone,
}

impl Syntax {
    fn new(letter: char, count: usize) -> Option<Syntax> {
        Some(match (letter, count) {
            ('y' | 'u', 2) | ('S', ..=9) => Syntax::Digits(count, count),
            ('y' | 'u', ..=4) => Syntax::Digits(count, 4),
            ('D', ..=3) => Syntax::Digits(count, 3),
            ('M' | 'L' | 'd' | 'H' | 'k' | 'h' | 'K' | 'm' | 's', ..=2) => Syntax::Digits(count, 2),
            ('M' | 'L', 3) => Syntax::Names(MONTHS, 3),
            ('M' | 'L', 4) => Syntax::Names(MONTHS, usize::MAX),
            ('E', ..=3) => Syntax::Names(WEEKDAYS, 3),
            ('E', 4) => Syntax::Names(WEEKDAYS, usize::MAX),
            ('a', 1) => Syntax::Names("AM PM", 2),
            ('G', ..=3) => Syntax::Names("AD", 2),
            ('X' | 'x', ..=5) | ('Z', ..=3 | 5) => Syntax::Offset,
            ('V', 2) | ('z', ..=3) | ('Z' | 'O', 4) => Syntax::Zone,
            _ => return None,
        })
    }
}

#[derive(Clone, Default)]
struct Reader<'a> {
    rest: &'a str,
    /// By the pattern's letter. Letters for the same field share one entry.
    fields: BTreeMap<char, i32>,
    offset: Option<TimeZone>,
    zone: Option<TimeZone>,
}

impl Reader<'_> {
    fn field(mut self, letter: char, count: usize, following: &[Part]) -> Option<Self> {
        let (value, rest) = match Syntax::new(letter, count)? {
            Syntax::Digits(min, max) => {
                // In `Hmm`, the hour leaves two digits for the minutes.
                let reserved = following.iter().map_while(digits_min).sum();
                let available = self.rest.bytes().take_while(u8::is_ascii_digit).count();
                digits(self.rest, available.saturating_sub(reserved).clamp(min, max))?
            }
            Syntax::Names(names, length) => (1..)
                .zip(names.split(' '))
                .find_map(|(value, name)| Some((value, self.rest.strip_prefix(name.get(..length).unwrap_or(name))?)))?,
            Syntax::Offset => {
                let (offset, rest) = offset(self.rest)?;
                return Some(Reader { rest, offset: Some(offset), ..self });
            }
            Syntax::Zone => {
                let length =
                    self.rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"/_+-:".contains(byte));
                let (name, rest) = self.rest.split_at(length.count());
                return Some(Reader {
                    rest,
                    zone: Some(zone(if letter == 'z' { region(name) } else { name })?),
                    ..self
                });
            }
        };
        let (letter, value) = match (letter, value) {
            ('y' | 'u', _) => ('y', if count == 2 { 2_000 + value } else { value }),
            ('L', _) => ('M', value),
            ('k', ..=24) => ('H', value % 24),
            ('h', ..=12) | ('K', ..=11) => ('K', value % 12),
            ('k' | 'h' | 'K', _) => return None,
            ('S', _) => ('S', value * 10_i32.pow(9 - count as u32)),
            other => other,
        };
        (*self.fields.entry(letter).or_insert(value) == value).then_some(Reader { rest, ..self })
    }

    fn get<T: TryFrom<i32>>(&self, letter: char) -> Option<T> {
        T::try_from(*self.fields.get(&letter)?).ok()
    }

    fn agrees(&self, expected: &[(char, i8)]) -> bool {
        expected.iter().all(|(letter, expected)| self.get::<i8>(*letter).is_none_or(|value| value == *expected))
    }

    fn date(&self) -> Option<Date> {
        let date = match self.get('D') {
            Some(day) => Date::new(self.get('y')?, 1, 1).ok()?.with().day_of_year(day).build().ok()?,
            None => Date::new(self.get('y')?, self.get('M')?, self.get('d')?).ok()?,
        };
        self.agrees(&[('M', date.month()), ('d', date.day()), ('E', date.weekday().to_monday_one_offset())])
            .then_some(date)
    }

    fn time(&self) -> Option<Time> {
        let hour = match (self.get('H'), self.get::<i8>('K')) {
            (None, Some(hour)) => hour + 12 * (self.get::<i8>('a')? - 1),
            (hour, _) => hour.unwrap_or(0),
        };
        let [minute, second] = ['m', 's'].map(|letter| self.get(letter).unwrap_or(0));
        // Whole milliseconds, so that a time before 1970 is rounded down too.
        let nanosecond = self.get('S').unwrap_or(0) / 1_000_000 * 1_000_000;
        Time::new(hour, minute, second, nanosecond)
            .ok()
            .filter(|_| self.agrees(&[('K', hour % 12), ('a', hour / 12 + 1)]))
    }
}

fn digits_min(part: &Part) -> Option<usize> {
    let Part::Field(letter, count) = *part else { return None };
    if let Syntax::Digits(min, _) = Syntax::new(letter, count)? { Some(min) } else { None }
}

/// For Java, an abbreviation names a region, and the date decides about daylight saving time.
fn region(name: &str) -> &str {
    match name {
        "EST" | "EDT" => "America/New_York",
        "CST" | "CDT" => "America/Chicago",
        "MST" | "MDT" => "America/Denver",
        "PST" | "PDT" => "America/Los_Angeles",
        "CET" | "CEST" => "Europe/Paris",
        "EET" | "EEST" => "Europe/Bucharest",
        "JST" => "Asia/Tokyo",
        _ => name,
    }
}
