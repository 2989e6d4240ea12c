//! Edits to a user's SQL.
//!
//! Invariant: every position in the edited text leads back to one in the user's, so errors point at what the user wrote.

use std::ops::Range;

use braid_schema::tokens::tokens;

use crate::Position;

#[derive(Clone, Debug)]
pub struct Rewrite {
    original: String,
    /// In order, and disjoint.
    edits: Vec<(Range<usize>, String)>,
}

impl Rewrite {
    pub fn new(sql: &str) -> Rewrite {
        Rewrite { original: sql.to_owned(), edits: Vec::new() }
    }

    pub(crate) fn replace(&mut self, range: Range<usize>, text: String) {
        self.edits.push((range, text));
        self.edits.sort_by_key(|(range, _)| (range.start, range.end));
    }

    /// Makes `item` the first of the outermost select list. `parsed` is the edited text, as [`Query`](crate::Query) has it.
    pub fn select_first(&mut self, parsed: &str, item: &str) {
        let (tokens, mut depth) = (tokens(parsed), 0);
        let outer = Vec::from_iter(tokens.iter().filter(|token| {
            let is_outer = depth == 0;
            depth += token.nesting();
            is_outer
        }));
        let first = outer.iter().skip_while(|token| !token.is("select")).skip(1).find(|token| !token.is("all"));
        let from = || outer.iter().find(|token| token.is("from")).map(|from| (from, format!(" SELECT {item}, * ")));
        if let Some((next, text)) = first.map(|first| (first, format!(" {item}, "))).or_else(from) {
            let offset = self.original_offset(next.offset);
            self.replace(offset..offset, text);
        }
    }

    /// Puts text around a range of the edited text. No earlier edit may be within it.
    pub fn wrap(&mut self, range: Range<usize>, before: &str, after: &str) {
        let start = self.original_offset(range.start);
        let end = start + range.len();
        self.replace(start..start, before.to_owned());
        self.replace(end..end, after.to_owned());
    }

    pub fn text(&self) -> String {
        let mut text = self.original.clone();
        self.edits.iter().rev().for_each(|(range, new)| text.replace_range(range.clone(), new));
        text
    }

    /// The user's position for a byte offset in the edited text.
    pub fn position(&self, offset: usize) -> Option<Position> {
        Position::at(&self.original, self.original_offset(offset))
    }

    fn original_offset(&self, mut offset: usize) -> usize {
        for (range, new) in &self.edits {
            if offset < range.start + new.len() {
                return offset.min(range.start);
            }
            offset = offset - new.len() + range.len();
        }
        offset
    }
}
