//! Turns the text of a record into the data to store: applies `dataProcessingOptions`, ends it with a line feed, and cuts it to size.

use std::borrow::Cow;
use std::time::SystemTime;

use regex::Regex;

use crate::csv_header;
use crate::split::RECORD_BYTES_MAX;

pub struct Converter {
    pub steps: Vec<Step>,
    pub drops_unconverted: bool,
    /// Ends a record that was cut.
    pub terminator: String,
}

pub enum Step {
    SingleLine { trims: bool, separator: &'static str },
    Csv { fields: Fields, names: Vec<String>, delimiter: char, checks_header: bool },
    Log { pattern: Regex, fields: Fields, dash_is_null: bool },
    Metadata { metadata: String, has_timestamp: bool },
}

/// The keys of a JSON object, already quoted.
pub struct Fields(Vec<String>);

/// What happened to a record, if it is worth counting.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub is_cut: bool,
    pub unconverted: Option<&'static str>,
}

impl Converter {
    /// Replaces `data` with the record for `text`, or leaves it empty if there is none.
    pub fn convert(&self, text: &[u8], data: &mut Vec<u8>) -> Outcome {
        data.clear();
        let mut outcome = Outcome::default();
        if self.steps.is_empty() {
            data.extend_from_slice(text);
        } else if text.trim_ascii().is_empty() {
            return outcome;
        } else {
            match str::from_utf8(text).map_err(|_| "it is not UTF-8").and_then(|text| self.apply_to_fit(text)) {
                Ok((converted, false)) if converted.is_empty() => return outcome,
                Ok((converted, is_cut)) => {
                    data.extend_from_slice(converted.as_bytes());
                    outcome.is_cut = is_cut;
                }
                Err(why) if self.drops_unconverted => return Outcome { unconverted: Some(why), ..outcome },
                Err(why) => {
                    data.extend_from_slice(text);
                    outcome.unconverted = Some(why);
                }
            }
        }
        data.push(b'\n');
        if data.len() > RECORD_BYTES_MAX {
            *data = cut(data, RECORD_BYTES_MAX, &self.terminator);
            outcome.is_cut = true;
        }
        outcome
    }

    /// Fails if a file that starts with these bytes has a header that contradicts the conversion.
    pub fn check_header(&self, start: &[u8], skipped_lines: u32) -> Result<(), String> {
        match self.steps.iter().find(|step| !matches!(step, Step::SingleLine { .. })) {
            Some(Step::Csv { names, delimiter, checks_header: true, .. }) => {
                csv_header::check(start, skipped_lines as usize, names, *delimiter)
            }
            _ => Ok(()),
        }
    }

    /// Shortens the input until the output fits, so that JSON stays valid. Returns whether it had to.
    fn apply_to_fit(&self, whole: &str) -> Result<(String, bool), &'static str> {
        let mut text = whole;
        loop {
            let converted =
                self.steps.iter().try_fold(Cow::from(text), |text, step| step.apply(&text).map(Cow::from))?;
            if converted.len() < RECORD_BYTES_MAX || text.is_empty() {
                return Ok((converted.into_owned(), text.len() < whole.len()));
            }
            let share = text.len() as u64 * (RECORD_BYTES_MAX as u64 * 99 / 100) / converted.len() as u64;
            text = &text[..boundary(text.as_bytes(), share as usize)];
        }
    }
}

/// The start of `data` and the terminator, in at most `limit` bytes. `data` is longer than that.
pub fn cut(data: &[u8], limit: usize, terminator: &str) -> Vec<u8> {
    [&data[..boundary(data, limit - terminator.len())], terminator.as_bytes()].concat()
}

/// Moves `index` back to the start of a UTF-8 character.
fn boundary(bytes: &[u8], index: usize) -> usize {
    (index.saturating_sub(3)..=index).rfind(|&index| bytes[index] & 0xc0 != 0x80).unwrap_or(index)
}

impl Step {
    /// Empty text means no record, such as a spreadsheet's empty row.
    fn apply(&self, text: &str) -> Result<String, &'static str> {
        match self {
            _ if text.is_empty() => Ok(String::new()),
            Step::SingleLine { trims, separator } => {
                Ok(text.lines().map(|line| if *trims { line.trim() } else { line }).collect::<Vec<_>>().join(separator))
            }
            Step::Csv { fields, names, delimiter, .. } => {
                let columns = columns(text, *delimiter)?;
                if columns.iter().all(|column| column.is_empty()) {
                    return Ok(String::new());
                }
                let is_name = |(name, column): (&String, &Cow<str>)| name.eq_ignore_ascii_case(column.trim());
                if columns.len() == names.len() && names.iter().zip(&columns).all(is_name) {
                    return Err("it is a header: see skipHeaderLines");
                }
                if columns.iter().skip(fields.0.len()).any(|column| !column.is_empty()) {
                    return Err("it has more columns than customFieldNames");
                }
                if columns.len() == 1 && fields.0.len() > 1 {
                    return Err("the delimiter is not in it");
                }
                if columns.len() < names.len() && !text.starts_with('"') && columns[0].ends_with('"') {
                    return Err("it ends a quoted column of the line before: see multiLineStartPattern");
                }
                Ok(fields.object(|index| columns.get(index).map(Cow::as_ref)))
            }
            Step::Log { pattern, fields, dash_is_null } => {
                let groups = pattern.captures(text).ok_or("it does not match logFormat or matchPattern")?;
                let value = |index: usize| groups.get(index + 1).map(|group| group.as_str());
                Ok(fields.object(|index| value(index).filter(|value| !(*dash_is_null && *value == "-"))))
            }
            Step::Metadata { metadata, has_timestamp } => {
                let now = || format!(r#""ts":"{}","#, humantime::format_rfc3339_millis(SystemTime::now()));
                let timestamp = has_timestamp.then(now).unwrap_or_default();
                Ok(format!(r#"{{{timestamp}"metadata":{metadata},"data":{}}}"#, quote(text)))
            }
        }
    }
}

/// The columns of one row, quoted as in RFC 4180. The csv crate accepts any quoting, which would hide a broken row.
pub fn columns(mut rest: &str, delimiter: char) -> Result<Vec<Cow<'_, str>>, &'static str> {
    let mut columns = Vec::new();
    loop {
        let (column, after) = if let Some(quoted) = rest.strip_prefix('"') {
            let mut end = 0;
            loop {
                end += quoted[end..].find('"').ok_or("a quoted column does not end")?;
                if !quoted[end + 1..].starts_with('"') {
                    break (quoted[..end].replace("\"\"", "\"").into(), &quoted[end + 1..]);
                }
                end += 2;
            }
        } else {
            let (column, after) = rest.split_at(rest.find(delimiter).unwrap_or(rest.len()));
            if column.contains('\r') {
                return Err("its lines end with CR alone");
            }
            (column.into(), after)
        };
        columns.push(column);
        if after.is_empty() {
            return Ok(columns);
        }
        rest = after.strip_prefix(delimiter).ok_or("text follows a quoted column")?;
    }
}

impl Fields {
    pub fn new(names: &[String]) -> Fields {
        Fields(names.iter().map(|name| quote(name)).collect())
    }

    fn object<'a>(&self, value: impl Fn(usize) -> Option<&'a str>) -> String {
        let mut json = vec![b'{'];
        for (index, key) in self.0.iter().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            json.extend_from_slice(key.as_bytes());
            json.push(b':');
            serde_json::to_writer(&mut json, &value(index)).expect("a vector grows");
        }
        json.push(b'}');
        String::from_utf8(json).expect("JSON is UTF-8")
    }
}

fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("a string is JSON")
}
