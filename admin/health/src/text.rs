//! Sizes and times for people, and stored text that is safe to print.

use std::time::Duration;

const UNITS: &[(&str, u64)] = &[("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// `12.3 MiB`, `999 B`.
pub fn bytes_text(bytes: u64) -> String {
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / *unit as f64),
        None => format!("{bytes} B"),
    }
}

/// `24h`, `3d 4h`, `90s`: the two largest units that are not zero.
pub fn duration_text(span: Duration) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
    let mut rest = span.as_millis() as u64;
    if rest == 0 {
        return "0s".into();
    }
    let mut parts = Vec::new();
    for (name, unit) in units {
        if rest >= unit && parts.len() < 2 {
            parts.push(format!("{}{name}", rest / unit));
            rest %= unit;
        }
    }
    parts.join(" ")
}

/// Like [`duration_text`], without milliseconds from a second on: for ages.
pub fn age_text(span: Duration) -> String {
    match span.as_secs() {
        0 => duration_text(span),
        seconds => duration_text(Duration::from_secs(seconds)),
    }
}

/// C0 and C1 controls except tab, Unicode's line separators, and its `Bidi_Control` characters.
pub fn is_unsafe(c: char) -> bool {
    c.is_control() && c != '\t'
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Text for one line or one cell: line feeds are escaped too.
pub fn escaped(text: &str) -> String {
    replace_unsafe(text, |c| c.escape_default().to_string())
}

pub fn replace_unsafe(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { safe.push_str(&escape(c)) } else { safe.push(c) }
    }
    safe
}
