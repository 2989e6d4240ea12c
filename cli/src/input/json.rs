//! A record per element of a JSON array, or per value of a sequence such as `jq` prints.
//!
//! Invariant: a record is the value's own text, without the white space between tokens. Numbers keep their digits and objects their
//! order. So this file only finds where a value ends, within the size limit, and `serde_json` validates it.

use std::fmt::Display;
use std::io::BufRead;

use braid_stream::limits::RECORD_BYTES_CEILING;
use serde::de::IgnoredAny;

use super::{NOT_UTF_8, Row, Sink, Text, malformed, too_long, unreadable};
use crate::exit::Failure;

pub(super) fn read(text: Text<'_>, sink: Sink<'_, Row>) -> Result<(), Failure> {
    let mut scanner = Scanner { text, line: 1, values: 0 };
    while scanner.next_token()?.is_some() {
        if !scanner.eat(b'[')? {
            sink(scanner.value()?)?;
            continue;
        }
        let mut is_first = true;
        while !scanner.eat(b']')? {
            if scanner.next_token()?.is_none() {
                return Err(scanner.error("the input ends inside an array"));
            }
            if !std::mem::take(&mut is_first) && !scanner.eat(b',')? {
                return Err(scanner.error("expected `,` or `]`"));
            }
            sink(scanner.value()?)?;
        }
    }
    Ok(())
}

struct Scanner<'a> {
    text: Text<'a>,
    line: u64,
    values: u64,
}

impl Scanner<'_> {
    fn value(&mut self) -> Result<Row, Failure> {
        self.next_token()?;
        let (line, mut source, mut data) = (self.line, Vec::new(), Vec::new());
        let (mut depth, mut in_string, mut is_escaped) = (0u32, false, false);
        while let Some(byte) = self.peek()? {
            let is_space = !in_string && byte.is_ascii_whitespace();
            match byte {
                _ if is_escaped => is_escaped = false,
                b'"' => in_string = !in_string,
                _ if in_string => is_escaped = byte == b'\\',
                _ if depth == 0 && (is_space || matches!(byte, b',' | b']' | b'}')) => break,
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth -= 1,
                _ => {}
            }
            self.advance(byte);
            source.push(byte);
            if !is_space {
                data.push(byte);
            }
            if source.len() as u64 > RECORD_BYTES_CEILING {
                return Err(too_long(format_args!("the value that starts in line {line}")));
            }
            if depth == 0 && !in_string && matches!(byte, b'"' | b']' | b'}') {
                break;
            }
        }
        if source.is_empty() {
            return Err(self.error("expected a value (is there a trailing comma?)"));
        }
        let source = str::from_utf8(&source).map_err(|_| malformed(format_args!("line {line}"), NOT_UTF_8))?;
        if let Err(error) = serde_json::from_str::<IgnoredAny>(source) {
            return Err(malformed(
                format_args!("the value that starts in line {line}"),
                format_args!("not JSON: {error} of the value"),
            ));
        }
        self.values += 1;
        Ok(Row { position: self.values, line, data })
    }

    /// Consumes the next token if it is this one.
    fn eat(&mut self, token: u8) -> Result<bool, Failure> {
        let is_next = self.next_token()? == Some(token);
        if is_next {
            self.advance(token);
        }
        Ok(is_next)
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn next_token(&mut self) -> Result<Option<u8>, Failure> {
        loop {
            match self.peek()? {
                Some(byte) if byte.is_ascii_whitespace() => self.advance(byte),
                next => return Ok(next),
            }
        }
    }

    fn peek(&mut self) -> Result<Option<u8>, Failure> {
        Ok(self.text.fill_buf().map_err(|e| unreadable(self.line, &e))?.first().copied())
    }

    fn advance(&mut self, byte: u8) {
        self.line += u64::from(byte == b'\n');
        self.text.consume(1);
    }

    fn error(&self, why: impl Display) -> Failure {
        malformed(format_args!("line {}", self.line), format_args!("not JSON: {why}"))
    }
}
