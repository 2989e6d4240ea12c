//! What a record carries besides its key and data: headers, the producer's time, and whether its key or data is absent.
//!
//! ```text
//! metadata  flags u8 | time_ms u64, if flag 1 | headers
//!           flag 2: the producer gave no partition key. The record has a stand-in, for readers that need one.
//!           flag 4: the record has no data, as opposed to empty data
//! header    name bytes u8 | value bytes u16 | name, UTF-8 | value
//! ```
//! All numbers are little endian.
//!
//! Invariant: a [`Metadata`] is valid and within the limits. Metadata that says nothing has no bytes at all, so its record is
//! encoded as before feature level 21.

use std::{fmt, iter};

use bytes::{BufMut, Bytes};

use crate::limits::{HEADERS_MAX, METADATA_BYTES_MAX, TIME_MS_MAX};

const FLAG_TIME: u8 = 1;
const FLAG_NO_KEY: u8 = 2;
const FLAG_NO_DATA: u8 = 4;
const TIME_BYTES: usize = 8;

const _: () = assert!(METADATA_BYTES_MAX <= u16::MAX as usize);

/// A record's headers and its producer's time. Cheap to clone. The default has nothing.
#[derive(Copy, Clone, PartialEq, Eq, Default)]
pub struct Metadata<B = Bytes>(B);

/// [`Metadata`] that borrows its bytes.
pub type MetadataRef<'a> = Metadata<&'a [u8]>;

impl Metadata {
    /// The most headers of a record.
    pub const HEADERS_MAX: usize = HEADERS_MAX;

    /// The longest name of a header, in bytes.
    pub const NAME_BYTES_MAX: usize = u8::MAX as usize;

    /// Starts without headers and without a time.
    pub fn builder() -> MetadataBuilder {
        MetadataBuilder::default()
    }

    /// Checks the stored encoding.
    pub fn parse(bytes: Bytes) -> Result<Metadata, MetadataError> {
        check(&bytes)?;
        Ok(Metadata(bytes))
    }

    /// Borrows it.
    #[inline]
    pub fn view(&self) -> MetadataRef<'_> {
        Metadata(&self.0)
    }
}

impl<'a> MetadataRef<'a> {
    /// For bytes that have passed [`check`].
    #[inline]
    pub(crate) fn checked(bytes: &'a [u8]) -> MetadataRef<'a> {
        Metadata(bytes)
    }

    /// Copies it.
    pub fn to_metadata(self) -> Metadata {
        Metadata(Bytes::copy_from_slice(self.0))
    }

    /// Shares `buffer`, which must contain it.
    #[inline]
    pub fn shared_with(self, buffer: &Bytes) -> Metadata {
        Metadata(buffer.slice_ref(self.0))
    }
}

impl<B: AsRef<[u8]>> Metadata<B> {
    /// The stored encoding. Its length counts towards the record's size.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_ref()
    }

    /// Whether it says nothing.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// Names and values, in the producer's order. A name may repeat.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let mut rest = self.as_bytes().get(headers_start(self.flags())..).unwrap_or_default();
        iter::from_fn(move || take_header(&mut rest))
    }

    /// The value of the last header with this name.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().filter(|(found, _)| *found == name).map(|(_, value)| value).last()
    }

    /// The time that the producer gave the record, in milliseconds since the Unix epoch.
    pub fn producer_time_ms(&self) -> Option<u64> {
        if self.flags() & FLAG_TIME == 0 {
            return None;
        }
        self.as_bytes()[1..].first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Whether the producer gave no partition key. The record's key is then a stand-in.
    pub fn has_no_key(&self) -> bool {
        self.flags() & FLAG_NO_KEY != 0
    }

    /// Whether the record has no data, as opposed to empty data. Such a record is also called a tombstone.
    pub fn has_no_data(&self) -> bool {
        self.flags() & FLAG_NO_DATA != 0
    }

    /// Fails if a record with this metadata can't have this data.
    pub fn check_data(&self, data: &[u8]) -> Result<(), MetadataError> {
        if self.has_no_data() && !data.is_empty() { Err(MetadataError::UnexpectedData) } else { Ok(()) }
    }

    fn flags(&self) -> u8 {
        self.as_bytes().first().copied().unwrap_or(0)
    }
}

impl<B: AsRef<[u8]>> fmt::Debug for Metadata<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers = self.headers().map(|(name, value)| (name, String::from_utf8_lossy(value)));
        f.debug_struct("Metadata")
            .field("headers", &Vec::from_iter(headers))
            .field("producer_time_ms", &self.producer_time_ms())
            .field("has_no_key", &self.has_no_key())
            .field("has_no_data", &self.has_no_data())
            .finish()
    }
}

/// Collects a [`Metadata`]. [`build`](MetadataBuilder::build) checks the limits.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct MetadataBuilder {
    flags: u8,
    time_ms: u64,
    headers: Vec<u8>,
    error: Option<MetadataError>,
}

impl MetadataBuilder {
    /// Adds a header after the others.
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> MetadataBuilder {
        let value = value.as_ref();
        match (u8::try_from(name.len()), u16::try_from(value.len())) {
            (Ok(name_bytes), Ok(value_bytes)) => {
                self.headers.put_u8(name_bytes);
                self.headers.put_u16_le(value_bytes);
                self.headers.put_slice(name.as_bytes());
                self.headers.put_slice(value);
            }
            (Err(_), _) => self.error = Some(MetadataError::NameTooLong { bytes: name.len() }),
            (_, Err(_)) => self.error = Some(MetadataError::TooLong { bytes: value.len() }),
        }
        self
    }

    /// Sets the producer's time, in milliseconds since the Unix epoch.
    pub fn producer_time_ms(mut self, time_ms: u64) -> MetadataBuilder {
        self.flags |= FLAG_TIME;
        self.time_ms = time_ms;
        self
    }

    /// Says that the record's partition key is only a stand-in.
    pub fn no_key(mut self) -> MetadataBuilder {
        self.flags |= FLAG_NO_KEY;
        self
    }

    /// Says that the record has no data. Its data must be empty.
    pub fn no_data(mut self) -> MetadataBuilder {
        self.flags |= FLAG_NO_DATA;
        self
    }

    /// Fails if a limit is exceeded.
    pub fn build(self) -> Result<Metadata, MetadataError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if self.flags == 0 && self.headers.is_empty() {
            return Ok(Metadata::default());
        }
        let mut bytes = Vec::with_capacity(headers_start(self.flags) + self.headers.len());
        bytes.put_u8(self.flags);
        if self.flags & FLAG_TIME != 0 {
            bytes.put_u64_le(self.time_ms);
        }
        bytes.put_slice(&self.headers);
        Metadata::parse(bytes.into())
    }
}

/// Checks the stored encoding.
pub(crate) fn check(bytes: &[u8]) -> Result<(), MetadataError> {
    let Some(&flags) = bytes.first() else { return Ok(()) };
    if bytes.len() > METADATA_BYTES_MAX {
        return Err(MetadataError::TooLong { bytes: bytes.len() });
    }
    if flags > (FLAG_TIME | FLAG_NO_KEY | FLAG_NO_DATA) || bytes == [0] {
        return Err(MetadataError::Malformed);
    }
    let mut rest = bytes.get(headers_start(flags)..).ok_or(MetadataError::Malformed)?;
    if let Some(time_ms) = Metadata(bytes).producer_time_ms().filter(|time_ms| *time_ms > TIME_MS_MAX) {
        return Err(MetadataError::Time { time_ms });
    }
    let headers = iter::from_fn(|| take_header(&mut rest)).count();
    if !rest.is_empty() {
        return Err(MetadataError::Malformed);
    }
    if headers > HEADERS_MAX {
        return Err(MetadataError::TooManyHeaders { headers });
    }
    Ok(())
}

fn headers_start(flags: u8) -> usize {
    if flags & FLAG_TIME == 0 { 1 } else { 1 + TIME_BYTES }
}

/// Removes the first header from `bytes`. Leaves them unchanged if they don't start with a valid one.
fn take_header<'a>(bytes: &mut &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    let (&[name_bytes, value_bytes @ ..], rest) = bytes.split_first_chunk::<3>()?;
    let (name, rest) = rest.split_at_checked(name_bytes.into())?;
    let (value, rest) = rest.split_at_checked(u16::from_le_bytes(value_bytes).into())?;
    let name = std::str::from_utf8(name).ok()?;
    *bytes = rest;
    Some((name, value))
}

/// Why metadata is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    #[error("{headers} headers: at most {HEADERS_MAX} are allowed")]
    TooManyHeaders { headers: usize },
    #[error("a header's name has {bytes} bytes: at most 255 are allowed")]
    NameTooLong { bytes: usize },
    #[error("headers of {bytes} bytes: at most {METADATA_BYTES_MAX} are allowed together")]
    TooLong { bytes: usize },
    #[error("the producer's time is {time_ms} ms since the epoch: at most {TIME_MS_MAX} is allowed")]
    Time { time_ms: u64 },
    #[error("the record is marked as having no data, but has some")]
    UnexpectedData,
    #[error("the metadata is malformed")]
    Malformed,
}
