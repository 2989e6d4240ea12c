//! The checkpoint directory: a journal of batches for each flow.
//!
//! ```text
//!  lock
//!  FLOW/7.stored     the newest batch that the cluster has acknowledged, without its records
//!  FLOW/8.pending    batches to send, without gaps
//!  FLOW/ID.acknowledged   an operator has accepted this gap (`gaps.rs`)
//!  FLOW/cluster      which cluster has the stream (`restores.rs`)
//! ```
//! A file appears by a rename after its fsync, so a damaged one is corruption, and is refused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use twox_hash::XxHash64;

use crate::Error;
use crate::batch::{Batch, Buffer, Header, Keys, Trailer, new_run};
use crate::config::Flow;
use crate::restores::Note;
use crate::tail::modified_ns;

const STORED: &str = "stored";
const PENDING: &str = "pending";
const ACKNOWLEDGED: &str = "acknowledged";
const NOTE: &str = "cluster";

/// The directory, locked against other agents.
pub struct Store {
    path: PathBuf,
    _lock: File,
}

#[derive(Clone)]
pub struct Journal {
    directory: PathBuf,
    /// The sequence of the next batch when the journal was recovered.
    pub next_sequence: u64,
}

#[derive(Default)]
pub struct Recovered {
    /// The header of the last batch, stored or not.
    pub newest: Option<Header>,
    /// The modification time of its file.
    pub written_ns: u64,
    pub pending: VecDeque<Batch>,
}

type Journals = Vec<(Journal, Recovered)>;

impl Store {
    pub fn lock(path: &Path) -> Result<Store, Error> {
        if path.is_file() {
            return Err(Error::Invalid(format!(
                "checkpointFile {path:?} is a file, perhaps the Kinesis Agent's: this agent keeps a directory, so name another path"
            )));
        }
        // Batches hold the logs' lines.
        let lock = DirBuilder::new().recursive(true).mode(0o700).create(path).and_then(|()| {
            sync_directory(&path.join(".."))?;
            File::create(path.join("lock"))
        });
        let lock = lock.map_err(|error| Error::Io(format!("can't write to checkpointFile {path:?}"), error))?;
        match lock.try_lock() {
            Ok(()) => Ok(Store { path: path.to_owned(), _lock: lock }),
            Err(fs::TryLockError::WouldBlock) => Err(Error::Locked(path.to_owned())),
            Err(fs::TryLockError::Error(error)) => Err(Error::at(path)(error)),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The journals of `flows`, in order, and those of flows that are no longer configured.
    pub fn journals(&self, flows: &[Flow]) -> Result<(Journals, Journals), Error> {
        let directories: Vec<PathBuf> = flows.iter().map(|flow| Journal::new(&self.path, flow).directory).collect();
        let mut retired = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(Error::at(&self.path))? {
            let entry = entry.map_err(Error::at(&self.path))?;
            if entry.file_name().to_string_lossy().starts_with("flow-") && !directories.contains(&entry.path()) {
                retired.push(Journal::recover(entry.path())?);
            }
        }
        let new: Vec<_> = flows.iter().zip(&directories).filter(|(_, directory)| !directory.exists()).collect();
        for (flow, directory) in &new {
            // A new pattern for an old destination is an edit of that flow, whose files must not be sent again.
            let is_predecessor = |(_, recovered): &mut (Journal, Recovered)| {
                recovered.newest.as_ref().is_some_and(|newest| newest.destination == flow.destination)
            };
            let predecessors: Journals = retired.extract_if(.., is_predecessor).collect();
            let successors = new.iter().filter(|(other, _)| other.destination == flow.destination).count();
            match &predecessors[..] {
                [] => fs::create_dir(directory),
                [(journal, _)] if successors == 1 => fs::rename(&journal.directory, directory),
                _ => return Err(ambiguous(flow, &predecessors)),
            }
            .map_err(Error::at(directory))?;
        }
        sync_directory(&self.path).map_err(Error::at(&self.path))?;
        Ok((directories.into_iter().map(Journal::recover).collect::<Result<_, _>>()?, retired))
    }
}

fn ambiguous(flow: &Flow, predecessors: &Journals) -> Error {
    let lines = predecessors.iter().filter_map(|(journal, recovered)| {
        Some(format!("\n{} was for {}", journal.directory.display(), recovered.newest.as_ref()?.pattern))
    });
    Error::Invalid(format!(
        "can't tell which earlier flow to {} has become {}: change one filePattern per start, or delete the checkpoints of \
         flows that you have removed{}",
        flow.destination,
        flow.pattern.text,
        lines.collect::<String>()
    ))
}

impl Journal {
    pub fn new(store: &Path, flow: &Flow) -> Journal {
        let name = XxHash64::oneshot(0, &postcard::to_vec(&(&flow.pattern.text, &flow.destination)).expect("text"));
        Journal { directory: store.join(format!("flow-{name:016x}")), next_sequence: 1 }
    }

    fn recover(directory: PathBuf) -> Result<(Journal, Recovered), Error> {
        let mut journal = Journal { directory, next_sequence: 1 };
        // A batch that a killed agent has just renamed must be durable before it is sent.
        sync_directory(&journal.directory).map_err(Error::at(&journal.directory))?;
        let mut recovered = Recovered::default();
        if let Some((sequence, header)) = journal.stored()? {
            (journal.next_sequence, recovered.newest) = (sequence + 1, Some(header));
        }
        let first = journal.next_sequence;
        for (sequence, path) in journal.list(PENDING)?.split_off(&first) {
            if sequence != journal.next_sequence {
                return Err(corrupt(&path, "the batch before it is missing"));
            }
            let bytes = fs::read(&path).map_err(Error::at(&path))?;
            let batch = Batch::decode(sequence, bytes.into()).map_err(|why| corrupt(&path, why))?;
            (journal.next_sequence, recovered.newest) = (sequence + 1, Some(batch.header.clone()));
            recovered.pending.push_back(batch);
        }
        if recovered.newest.is_some() {
            let path =
                journal.path(journal.next_sequence - 1, if recovered.pending.is_empty() { STORED } else { PENDING });
            recovered.written_ns = modified_ns(&path.metadata().map_err(Error::at(&path))?);
        }
        Ok((journal, recovered))
    }

    /// The newest acknowledged batch. Needs no lock.
    pub fn stored(&self) -> Result<Option<(u64, Header)>, Error> {
        // A listing can miss both names while a running agent replaces one batch with the next.
        for _ in 0..5 {
            let Some((sequence, path)) = self.list(STORED)?.pop_last() else { continue };
            let mut bytes = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => Bytes::from(read.map_err(Error::at(&path))?),
            };
            return Ok(Some((sequence, Header::decode(&mut bytes).map_err(|why| corrupt(&path, why))?)));
        }
        Ok(None)
    }

    /// Makes a batch durable. After an error it may be called again, because it writes a new file.
    pub fn append(&self, batch: &Batch) -> io::Result<()> {
        let temporary = self.directory.join("next");
        let mut file = File::create(&temporary)?;
        file.write_all(&batch.encode_start())?;
        file.write_all(&batch.records)?;
        file.sync_data()?;
        fs::rename(temporary, self.path(batch.sequence, PENDING))?;
        sync_directory(&self.directory)
    }

    /// Appends a batch with the text that a removed flow held. Its conversions and key fields have left with it.
    pub fn release_held(&self, recovered: &mut Recovered) -> Result<(), Error> {
        let Some(newest) = recovered.newest.clone().filter(|newest| !newest.trailer.held.is_empty()) else {
            return Ok(());
        };
        let mut buffer = Buffer::default();
        for text in newest.trailer.held.iter().flat_map(|held| held.texts()) {
            buffer.push(None, &[&text.bytes[..], b"\n"].concat(), 0);
        }
        let (count, trailer) = (buffer.count, Trailer::default());
        let header = Header { run: new_run(), first_number: 1, count, keys: Keys::Random, trailer, ..newest };
        let batch = Batch { sequence: self.next_sequence, header, records: buffer.bytes.into() };
        self.append(&batch).map_err(Error::at(&self.directory))?;
        recovered.pending.push_back(batch);
        Ok(())
    }

    /// Records that the cluster has all of the oldest pending batch, and frees its space. Idempotent.
    pub fn mark_stored(&self, batch: &Batch) -> io::Result<()> {
        let stored = self.path(batch.sequence, STORED);
        if !stored.exists() {
            fs::rename(self.path(batch.sequence, PENDING), &stored)?;
        }
        sync_directory(&self.directory)?;
        let mut file = OpenOptions::new().read(true).write(true).open(stored)?;
        let length = Batch::start_length(&mut file)?;
        file.set_len(length)?;
        let older = self.list(STORED).map_err(io::Error::other)?;
        older.range(..batch.sequence).try_for_each(|(_, path)| fs::remove_file(path))
    }

    /// `None` until a cluster has told its id. Needs no lock.
    pub fn note(&self) -> Result<Option<Note>, Error> {
        let path = self.directory.join(NOTE);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(Note(String::from_utf8_lossy(&bytes).into_owned()))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::at(&path)(error)),
        }
    }

    /// Replaces the note durably.
    pub fn write_note(&self, note: &Note) -> Result<(), Error> {
        let write = || {
            let temporary = self.directory.join("next-cluster");
            let mut file = File::create(&temporary)?;
            file.write_all(note.0.as_bytes())?;
            file.sync_data()?;
            fs::rename(temporary, self.directory.join(NOTE))?;
            sync_directory(&self.directory)
        };
        write().map_err(Error::at(&self.directory))
    }

    /// The IDs of acknowledged gaps. Needs no lock.
    pub fn acknowledged(&self) -> Result<BTreeSet<u64>, Error> {
        Ok(self.list(ACKNOWLEDGED)?.into_keys().collect())
    }

    /// Acknowledges the gaps `ids`, and removes the files of `obsolete` ones. Needs no lock.
    pub fn acknowledge(&self, ids: &[u64], obsolete: &[u64]) -> Result<(), Error> {
        let created = ids.iter().try_for_each(|&id| File::create(self.path(id, ACKNOWLEDGED)).map(drop));
        created.and_then(|()| sync_directory(&self.directory)).map_err(Error::at(&self.directory))?;
        for &id in obsolete {
            let _ = fs::remove_file(self.path(id, ACKNOWLEDGED)); // a leftover does no harm
        }
        Ok(())
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn path(&self, sequence: u64, extension: &str) -> PathBuf {
        self.directory.join(format!("{sequence}.{extension}"))
    }

    fn list(&self, extension: &str) -> Result<BTreeMap<u64, PathBuf>, Error> {
        let entries = match fs::read_dir(&self.directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(Error::at(&self.directory))?,
        };
        let paths = entries.into_iter().map(|entry| entry.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|found| found == extension));
        Ok(paths.filter_map(|path| Some((path.file_stem()?.to_str()?.parse().ok()?, path))).collect())
    }
}

fn corrupt(path: &Path, why: &str) -> Error {
    Error::Invalid(format!(
        "the checkpoint {path:?} can't be used: {why}\nDelete it and the files with higher numbers. The flow then resumes at \
         the file before it, or at initialPosition if there is none: lines may be stored twice, or skipped by END_OF_FILE."
    ))
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::tests::batch;

    #[test]
    fn recovery_returns_the_batches_after_the_stored_one_and_refuses_a_gap() {
        let directory = tempfile::tempdir().unwrap();
        let recover = || Journal::recover(directory.path().to_owned());
        let (journal, _) = recover().unwrap();
        (1..=4).for_each(|sequence| journal.append(&batch(sequence)).unwrap());
        [1, 2, 2].into_iter().for_each(|sequence| journal.mark_stored(&batch(sequence)).unwrap());
        fs::write(directory.path().join("next"), "half a batch").unwrap();

        let (reopened, recovered) = recover().unwrap();
        assert_eq!((reopened.next_sequence, recovered.pending), (5, [batch(3), batch(4)].into()));
        assert_eq!(journal.list(STORED).unwrap().into_keys().collect::<Vec<_>>(), [2]);

        fs::remove_file(journal.path(3, PENDING)).unwrap();
        let error = recover().err().unwrap().to_string();
        assert!(error.contains("4.pending") && error.contains("the batch before it is missing"), "{error}");
    }
}
