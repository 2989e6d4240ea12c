//! Decodes the replication stream of the plugin pgoutput, in version 1 of its protocol: whole transactions, in commit order. Pure.

use bytes::{Buf, TryGetError};

use crate::stall::Stall;

/// PostgreSQL counts time from the year 2000.
pub const EPOCH_US: i64 = 946_684_800_000_000;

pub enum Message<'a> {
    /// The server has sent all transactions that committed before this LSN.
    Keepalive(u64),
    Begin(Transaction),
    /// With the LSN after the commit.
    Commit(u64),
    /// Comes before a table's first change, and after DDL.
    Relation(RelationMessage<'a>),
    Change(RowChange<'a>),
    Truncate {
        lsn: u64,
        oids: Vec<u32>,
    },
    /// The name of a type, or the origin of a transaction.
    Other,
}

#[derive(Copy, Clone)]
pub struct Transaction {
    pub commit_lsn: u64,
    /// Since the Unix epoch.
    pub commit_time_us: i64,
    pub xid: u32,
}

/// Its names are in the connection's encoding.
pub struct RelationMessage<'a> {
    pub oid: u32,
    pub schema: &'a [u8],
    pub table: &'a [u8],
    pub has_full_identity: bool,
    /// Each name, and what else the message says about its column.
    pub columns: Vec<(&'a [u8], Column)>,
}

#[derive(Clone, Default)]
pub struct Column {
    pub name: String,
    pub type_oid: u32,
    pub type_modifier: i32,
    pub is_key: bool,
    /// The type for a copy. This and the next fields come from the catalog.
    pub type_name: String,
    /// Its number. 0 if unknown.
    pub id: u32,
    /// Its value in the rows that are older than it.
    pub default: Option<String>,
}

pub struct RowChange<'a> {
    pub lsn: u64,
    pub oid: u32,
    pub is_insert: bool,
    /// Empty for an insert, and for most updates.
    pub old: Vec<Cell<'a>>,
    /// If not, only the key's cells have their values.
    pub is_old_whole: bool,
    /// Empty for a delete.
    pub new: Vec<Cell<'a>>,
}

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Cell<'a> {
    Null,
    /// A TOASTed value that the change does not have.
    Unchanged,
    /// A value that has no equivalent in UTF-8.
    Undecodable,
    Text(&'a [u8]),
}

#[derive(Debug)]
pub struct Malformed;

impl<'a> Message<'a> {
    pub fn decode(mut input: &'a [u8]) -> Result<Message<'a>, Malformed> {
        let input = &mut input;
        let lsn = match (input.try_get_u8()?, input.try_get_u64()?) {
            (b'k', end) => return Ok(Message::Keepalive(end)),
            (b'w', start) => start,
            _ => return Err(Malformed),
        };
        take(input, 16)?; // the end of the WAL, and the server's clock
        Ok(match input.try_get_u8()? {
            b'B' => Message::Begin(Transaction {
                commit_lsn: input.try_get_u64()?,
                commit_time_us: input.try_get_i64()?.saturating_add(EPOCH_US),
                xid: input.try_get_u32()?,
            }),
            b'C' => Message::Commit(take(input, 9).and_then(|_flags_and_start| Ok(input.try_get_u64()?))?),
            b'R' => relation(input)?,
            kind @ (b'I' | b'U' | b'D') => {
                let oid = input.try_get_u32()?;
                let is_old_whole = input.first() == Some(&b'O');
                let old = if input.first() == Some(&b'N') { Vec::new() } else { tuple(input)? };
                let new = if kind == b'D' { Vec::new() } else { tuple(input)? };
                Message::Change(RowChange { lsn, oid, is_insert: kind == b'I', old, is_old_whole, new })
            }
            b'T' => {
                let (count, _options) = (input.try_get_u32()?, input.try_get_u8()?);
                Message::Truncate { lsn, oids: (0..count).map(|_| input.try_get_u32()).collect::<Result<_, _>>()? }
            }
            b'Y' | b'O' => Message::Other,
            _ => return Err(Malformed),
        })
    }
}

/// A row of a query's result.
pub fn data_row(mut input: &[u8]) -> Result<Vec<Cell<'_>>, Malformed> {
    (0..input.try_get_u16()?).map(|_| counted(&mut input)).collect()
}

fn relation<'a>(input: &mut &'a [u8]) -> Result<Message<'a>, Malformed> {
    let oid = input.try_get_u32()?;
    let schema = name(input)?;
    let table = name(input)?;
    let identity = input.try_get_u8()?;
    let mut columns = Vec::new();
    for _ in 0..input.try_get_u16()? {
        let is_key = input.try_get_u8()? == 1;
        let name = name(input)?;
        let type_oid = input.try_get_u32()?;
        let type_modifier = input.try_get_i32()?;
        columns.push((name, Column { is_key, type_oid, type_modifier, ..Column::default() }));
    }
    Ok(Message::Relation(RelationMessage { oid, schema, table, has_full_identity: identity == b'f', columns }))
}

fn tuple<'a>(input: &mut &'a [u8]) -> Result<Vec<Cell<'a>>, Malformed> {
    let (_kind, count) = (input.try_get_u8()?, input.try_get_u16()?);
    let mut cells = Vec::with_capacity(count.into());
    for _ in 0..count {
        cells.push(match input.try_get_u8()? {
            b'n' => Cell::Null,
            b'u' => Cell::Unchanged,
            b't' => counted(input)?,
            _ => return Err(Malformed),
        });
    }
    Ok(cells)
}

fn counted<'a>(input: &mut &'a [u8]) -> Result<Cell<'a>, Malformed> {
    usize::try_from(input.try_get_i32()?).map_or(Ok(Cell::Null), |bytes| take(input, bytes).map(Cell::Text))
}

fn name<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let end = input.iter().position(|byte| *byte == 0).ok_or(Malformed)?;
    Ok(&take(input, end + 1)?[..end])
}

fn take<'a>(input: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], Malformed> {
    input.split_off(..bytes).ok_or(Malformed)
}

impl<'a> Cell<'a> {
    /// Empty if it has no value.
    pub fn bytes(self) -> &'a [u8] {
        if let Cell::Text(bytes) = self { bytes } else { &[] }
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into()
    }
}

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Malformed {
        Malformed
    }
}

impl From<Malformed> for Stall {
    fn from(_: Malformed) -> Stall {
        Stall("PostgreSQL has sent a malformed message".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_that_is_cut_anywhere_is_malformed() {
        let update = [&b"w"[..], &[0; 24], b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u"].concat();
        let Ok(Message::Change(RowChange { oid: 7, old, new, .. })) = Message::decode(&update) else {
            panic!("no change")
        };
        assert!(old == [Cell::Text(b"1"), Cell::Null] && new == [Cell::Text(b"2"), Cell::Unchanged]);
        assert!((0..update.len()).all(|end| Message::decode(&update[..end]).is_err()));
    }
}
