//! Turns the text of a record into the data to store: applies `dataProcessingOptions`, ends it with a line feed, and cuts it to size.

use std::borrow::Cow;
use std::time::SystemTime;

use regex::Regex;
use serde::de::IgnoredAny;

use crate::container::Stdio;
use crate::csv_header;
use crate::csv_layout::HeaderOptions;
use crate::origin::Origin;
use crate::split::RECORD_BYTES_MAX;

pub struct Converter {
    pub steps: Vec<Step>,
    pub drops_unconverted: bool,
    /// Ends a record that was cut.
    pub terminator: String,
}

pub enum Step {
    SingleLine { trims: bool, separator: &'static str },
    Csv { columns: Columns, checks_header: bool },
    CsvWithHeader(HeaderOptions),
    Log { pattern: Regex, fields: Fields, dash_is_null: bool },
    Metadata(Metadata),
}

/// The columns of a CSV file.
pub struct Columns {
    pub names: Vec<String>,
    pub delimiter: char,
    fields: Fields,
}

pub struct Metadata {
    /// JSON. An object, if there are `origin_fields`.
    pub constant: String,
    pub origin_fields: Vec<&'static str>,
    pub has_timestamp: bool,
    pub embeds_json: bool,
}

/// What is known about a record besides its text.
pub struct Context<'a> {
    pub origin: &'a Origin,
    /// From its file's header.
    pub columns: Option<&'a Columns>,
    /// The stream and time of its first entry in a container log.
    pub entry: Option<(Stdio, &'a str)>,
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
    pub fn convert(&self, text: &[u8], context: &Context, data: &mut Vec<u8>) -> Outcome {
        data.clear();
        if self.steps.is_empty() {
            return self.finish(text, false, data);
        }
        if text.trim_ascii().is_empty() {
            return Outcome::default();
        }
        match apply_to_fit(&self.steps, text, context) {
            Ok((converted, false)) if converted.is_empty() => Outcome::default(),
            Ok((converted, is_cut)) => self.finish(converted.as_bytes(), is_cut, data),
            Err(why) => self.fail(text, why, context, data),
        }
    }

    /// The same for a text that can't be converted. It still gets its origin, which leads the user to the bad input.
    pub fn fail(&self, text: &[u8], why: &'static str, context: &Context, data: &mut Vec<u8>) -> Outcome {
        data.clear();
        if self.drops_unconverted {
            return Outcome { is_cut: false, unconverted: Some(why) };
        }
        let step = self.steps.iter().find(|step| !step.origin_fields().is_empty());
        let outcome = match step.map(|step| apply_to_fit(std::slice::from_ref(step), text, context)) {
            Some(Ok((wrapped, is_cut))) => self.finish(wrapped.as_bytes(), is_cut, data),
            _ => self.finish(text, false, data),
        };
        Outcome { unconverted: Some(why), ..outcome }
    }

    /// The step that sees a file's own columns.
    fn first_parser(&self) -> Option<&Step> {
        self.steps.iter().find(|step| !matches!(step, Step::SingleLine { .. }))
    }

    /// `Some`: each file's header names its columns.
    pub fn header_options(&self) -> Option<HeaderOptions> {
        if let Some(Step::CsvWithHeader(options)) = self.first_parser() { Some(*options) } else { None }
    }

    /// Fails if a file that starts with these bytes has a header that contradicts the conversion.
    pub fn check_header(&self, start: &[u8], skipped_lines: u32) -> Result<(), String> {
        match self.first_parser() {
            Some(Step::Csv { columns, checks_header: true }) => {
                csv_header::check(start, skipped_lines as usize, &columns.names, columns.delimiter)
            }
            _ => Ok(()),
        }
    }

    fn finish(&self, text: &[u8], mut is_cut: bool, data: &mut Vec<u8>) -> Outcome {
        data.extend_from_slice(text);
        data.push(b'\n');
        if data.len() > RECORD_BYTES_MAX {
            *data = cut(data, RECORD_BYTES_MAX, &self.terminator);
            is_cut = true;
        }
        Outcome { is_cut, unconverted: None }
    }
}

/// Shortens the input until the output fits, so that JSON stays valid. Returns whether it had to.
fn apply_to_fit(steps: &[Step], whole: &[u8], context: &Context) -> Result<(String, bool), &'static str> {
    let mut text = str::from_utf8(whole).map_err(|_| "it is not UTF-8")?;
    loop {
        let converted =
            steps.iter().try_fold(Cow::from(text), |text, step| step.apply(&text, context).map(Cow::from))?;
        if converted.len() < RECORD_BYTES_MAX || text.is_empty() {
            return Ok((converted.into_owned(), text.len() < whole.len()));
        }
        let share = text.len() as u64 * (RECORD_BYTES_MAX as u64 * 99 / 100) / converted.len() as u64;
        text = &text[..boundary(text.as_bytes(), share as usize)];
    }
}

/// The start of `data` and the terminator, in at most `limit` bytes. `data` is longer than that.
pub fn cut(data: &[u8], limit: usize, terminator: &str) -> Vec<u8> {
    [&data[..boundary(data, limit - terminator.len())], terminator.as_bytes()].concat()
}

/// Moves `index` back to the start of a UTF-8 character.
pub fn boundary(bytes: &[u8], index: usize) -> usize {
    (index.saturating_sub(3)..=index).rfind(|&index| bytes[index] & 0xc0 != 0x80).unwrap_or(index)
}

impl Step {
    pub fn origin_fields(&self) -> &[&'static str] {
        if let Step::Metadata(metadata) = self { &metadata.origin_fields } else { &[] }
    }

    /// Empty text means no record, such as a spreadsheet's empty row.
    fn apply(&self, text: &str, context: &Context) -> Result<String, &'static str> {
        match self {
            _ if text.is_empty() => Ok(String::new()),
            Step::SingleLine { trims, separator } => {
                Ok(text.lines().map(|line| if *trims { line.trim() } else { line }).collect::<Vec<_>>().join(separator))
            }
            Step::Csv { columns, .. } => columns.object(text, false),
            Step::CsvWithHeader(_) => context.columns.ok_or("it has no header")?.object(text, true),
            Step::Log { pattern, fields, dash_is_null } => {
                let groups = pattern.captures(text).ok_or("it does not match logFormat or matchPattern")?;
                let value = |index: usize| groups.get(index + 1).map(|group| group.as_str());
                Ok(fields.object(|index| value(index).filter(|value| !(*dash_is_null && *value == "-"))))
            }
            Step::Metadata(metadata) => Ok(metadata.wrap(text, context)),
        }
    }
}

impl Metadata {
    fn wrap(&self, text: &str, context: &Context) -> String {
        let now = || format!(r#""ts":"{}","#, humantime::format_rfc3339_millis(SystemTime::now()));
        let timestamp = self.has_timestamp.then(now).unwrap_or_default();
        let mut metadata = self.constant.clone();
        for field in &self.origin_fields {
            metadata.pop();
            let comma = if metadata == "{" { "" } else { "," };
            let value = context.get(field).map_or_else(|| "null".into(), quote);
            metadata.extend([comma, "\"", field, "\":", &value, "}"]);
        }
        let is_object = || text.trim_start().starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok();
        // In valid JSON, a line break is only white space.
        let data = if self.embeds_json && is_object() { text.replace(['\n', '\r'], " ") } else { quote(text) };
        format!(r#"{{{timestamp}"metadata":{metadata},"data":{data}}}"#)
    }
}

impl Context<'_> {
    pub fn new(origin: &Origin) -> Context<'_> {
        Context { origin, columns: None, entry: None }
    }

    fn get(&self, field: &str) -> Option<&str> {
        match field {
            "stream" => self.entry.map(|(stream, _)| stream.name()),
            "time" => self.entry.map(|(_, time)| time),
            _ => self.origin.get(field),
        }
    }
}

impl Columns {
    pub fn new(names: Vec<String>, delimiter: char) -> Columns {
        Columns { fields: Fields::new(&names), names, delimiter }
    }

    fn object(&self, row: &str, is_from_header: bool) -> Result<String, &'static str> {
        let (names, columns) = (&self.names, columns(row, self.delimiter)?);
        if columns.iter().all(|column| column.is_empty()) {
            return Ok(String::new());
        }
        if columns.iter().skip(names.len()).any(|column| !column.is_empty()) {
            return Err(if is_from_header {
                "it has more columns than the header"
            } else {
                "it has more columns than customFieldNames"
            });
        }
        let is_name = |(name, column): (&String, &Cow<str>)| name.eq_ignore_ascii_case(column.trim());
        if columns.len() == names.len() && names.iter().zip(&columns).all(is_name) {
            return Err(if is_from_header { "it repeats the header" } else { "it is a header: see skipHeaderLines" });
        }
        if columns.len() == 1 && names.len() > 1 {
            return Err("the delimiter is not in it");
        }
        let fits = |other| self::columns(row, other).is_ok_and(|others| others.len() == names.len());
        if is_from_header && columns.len() < names.len() && csv_header::DELIMITERS.into_iter().any(fits) {
            return Err("it has another delimiter than the header");
        }
        if columns.len() < names.len() && !row.starts_with('"') && columns[0].ends_with('"') {
            return Err("it ends a quoted column of the line before: see multiLineStartPattern");
        }
        Ok(self.fields.object(|index| columns.get(index).map(Cow::as_ref)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decimal_comma_does_not_hide_another_delimiter() {
        let columns = Columns::new(["a", "b", "c"].map(String::from).into(), ',');
        assert_eq!(columns.object("1;x;2,5", true), Err("it has another delimiter than the header"));
        assert_eq!(columns.object("1,x;y", true).unwrap(), r#"{"a":"1","b":"x;y","c":null}"#);
    }
}
