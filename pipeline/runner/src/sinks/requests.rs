//! Bounds what a sink sends to a server at once, and what it repeats of the response.

use crate::batch::Row;

/// A server's message may quote a whole record.
const EXCERPT_CHARS_MAX: usize = 500;

/// Cuts rows into consecutive chunks. A row with more than `bytes_max` of data is a chunk of its own.
pub fn chunks(mut rows: &[Row], rows_max: usize, bytes_max: usize) -> Vec<&[Row]> {
    let mut chunks = Vec::new();
    while !rows.is_empty() {
        let mut bytes = 0;
        let fitting = rows.iter().take(rows_max).take_while(|row| {
            bytes += row.data.len();
            bytes <= bytes_max
        });
        let (chunk, rest) = rows.split_at(fitting.count().max(1));
        chunks.push(chunk);
        rows = rest;
    }
    chunks
}

/// The beginning of a message from outside, on one line and without control characters.
pub fn excerpt(message: &str) -> String {
    let mut characters = message.trim().chars().map(|character| if character.is_control() { ' ' } else { character });
    let mut excerpt: String = characters.by_ref().take(EXCERPT_CHARS_MAX).collect();
    excerpt.extend(characters.next().map(|_| '…'));
    excerpt
}
