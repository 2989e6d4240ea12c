//! Converts values from the database's encoding to UTF-8.
//!
//! The server could do that, but one byte without an equivalent would fail the whole replication stream, on every attempt. So it
//! sends the stored bytes, and the worker asks it once what each character means.

use std::collections::HashMap;

use data_encoding::HEXLOWER;
use postgres_protocol::escape::escape_literal;

use super::connection::Connection;
use super::pgoutput::Cell;
use crate::stall::Stall;

/// Turns the server's conversion off.
pub const RAW: &str = "SET client_encoding = 'SQL_ASCII'";

pub struct Transcoder {
    encoding: String,
    /// By their bytes. `None` if UTF-8 has no such character.
    characters: HashMap<Vec<u8>, Option<String>>,
}

/// The converted values of a row.
pub struct Converted(Vec<Result<Vec<u8>, Cell<'static>>>);

impl Transcoder {
    /// `None` if there is nothing to convert.
    pub fn new(encoding: &str) -> Option<Transcoder> {
        (encoding != "UTF8").then(|| Transcoder { encoding: encoding.into(), characters: HashMap::new() })
    }

    /// The statements that run a query without the server's conversion. The server still converts the query's own text.
    pub fn raw(select: &str) -> String {
        format!("{RAW}; {select}; RESET client_encoding")
    }

    pub async fn row(&mut self, sql: &mut Connection, row: &[Cell<'_>]) -> Result<Converted, Stall> {
        let Converted(mut values) = Converted::copy_of(row);
        for value in &mut values {
            if let Ok(bytes) = value {
                *value = self.text(sql, bytes).await?.ok_or(Cell::Undecodable);
            }
        }
        Ok(Converted(values))
    }

    /// `None` if a character has no equivalent.
    pub async fn text(&mut self, sql: &mut Connection, mut bytes: &[u8]) -> Result<Option<Vec<u8>>, Stall> {
        // SQL_ASCII stores any bytes, and declares nothing about them.
        if bytes.is_ascii() || self.encoding == "SQL_ASCII" {
            return Ok(str::from_utf8(bytes).is_ok().then(|| bytes.to_vec()));
        }
        let mut text = Vec::with_capacity(bytes.len());
        while let Some(&first) = bytes.first() {
            let Some(character) = bytes.split_off(..self.length(first)) else { return Ok(None) };
            if first.is_ascii() {
                text.push(first);
                continue;
            }
            if !self.characters.contains_key(character) {
                let meaning = self.ask(sql, character).await?;
                self.characters.insert(character.to_vec(), meaning);
            }
            let Some(meaning) = &self.characters[character] else { return Ok(None) };
            text.extend_from_slice(meaning.as_bytes());
        }
        Ok(Some(text))
    }

    /// Of the character that begins with this byte. All server encodings with longer characters are EUC.
    fn length(&self, first: u8) -> usize {
        match first {
            _ if first.is_ascii() || !self.encoding.starts_with("EUC_") => 1,
            0x8e if self.encoding == "EUC_TW" => 4,
            0x8f if self.encoding != "EUC_CN" => 3,
            _ => 2,
        }
    }

    async fn ask(&self, sql: &mut Connection, character: &[u8]) -> Result<Option<String>, Stall> {
        let hex = HEXLOWER.encode(character);
        let encoding = escape_literal(&self.encoding);
        match sql.try_query(&format!("SELECT convert_from(decode('{hex}', 'hex'), {encoding})")).await? {
            Ok(rows) => Ok(Some(rows.concat().concat())),
            Err(refusal) if refusal.is_about_data() => Ok(None),
            Err(refusal) => Err(refusal.stall),
        }
    }
}

impl Converted {
    /// For values that need no conversion.
    pub fn copy_of(row: &[Cell<'_>]) -> Converted {
        let copy = |cell: &Cell| match cell {
            Cell::Text(bytes) => Ok(bytes.to_vec()),
            Cell::Null => Err(Cell::Null),
            Cell::Unchanged => Err(Cell::Unchanged),
            Cell::Undecodable => Err(Cell::Undecodable),
        };
        Converted(row.iter().map(copy).collect())
    }

    pub fn cells(&self) -> Vec<Cell<'_>> {
        self.0.iter().map(|value| value.as_deref().map_or_else(|cell| *cell, Cell::Text)).collect()
    }
}
