//! Escapes the characters with which stored text could control a terminal, or reorder what it shows.
//!
//! `output` and `exit` pass all that they print through here. Invariant: data that goes to a pipe or a file keeps its bytes, and
//! JSON keeps its value.

use std::borrow::Cow;
use std::io::{self, IsTerminal};
use std::sync::LazyLock;

use braid_admin::text::replace_unsafe;
pub use braid_admin::text::{escaped, is_unsafe};
use serde_json::Value;

/// Text that may have several lines.
pub fn lines(text: &str) -> String {
    replace_unsafe(text, |c| if c == '\n' { c.to_string() } else { c.escape_default().to_string() })
}

/// A JSON document in one line. `serde_json` escapes only C0; the others can occur only in strings.
pub fn json(value: &Value) -> String {
    json_text(&value.to_string())
}

/// The same, for a document that is already one line of text.
pub fn json_text(line: &str) -> String {
    replace_unsafe(line, |c| format!("\\u{:04x}", u32::from(c)))
}

/// A record's data for standard output: escaped on a terminal, and unchanged anywhere else.
pub fn data(bytes: &[u8]) -> Cow<'_, [u8]> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    if *IS_TERMINAL { binary(bytes).into_bytes().into() } else { bytes.into() }
}

fn binary(bytes: &[u8]) -> String {
    bytes.utf8_chunks().map(|chunk| lines(chunk.valid()) + &chunk.invalid().escape_ascii().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_text_stays() {
        let text = "ü\x1b\u{9b}\u{202e}\x7f\r\n🦀";
        assert_eq!(escaped(text), r"ü\u{1b}\u{9b}\u{202e}\u{7f}\r\n🦀");
        assert_eq!(json(&text.into()), r#""ü\u001b\u009b\u202e\u007f\r\n🦀""#);
        assert_eq!(serde_json::from_str::<String>(&json(&text.into())).unwrap(), text);
        assert_eq!(binary(b"a\x1b\n\x9b"), "a\\u{1b}\n\\x9b");
    }
}
