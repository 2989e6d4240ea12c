//! The tokio runtime, and its number of worker threads.

use std::ffi::OsStr;
use std::num::NonZero;

use tokio::runtime::{Builder, Runtime};

use crate::exit::Failure;

/// tokio reads it too, but panics at a bad value.
const THREADS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

pub fn start(is_node: bool) -> Result<Runtime, Failure> {
    let threads = match std::env::var_os(THREADS_VARIABLE) {
        Some(text) => parse_threads(&text).map_err(Failure::usage)?,
        None => default_threads(std::thread::available_parallelism().map_or(1, NonZero::get), is_node),
    };
    #[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
    if is_node {
        braid_env::huge_text::request();
    }
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    runtime.map_err(|error| Failure::failed(format!("can't start the runtime: {error}")))
}

/// The tasks of a Raft round wake one another, and tokio then wakes an idle thread, mostly in vain. On two cores, the disk's and
/// RocksDB's threads make better use of the second one (ADR 28).
fn default_threads(cores: usize, is_node: bool) -> usize {
    if is_node && cores == 2 { 1 } else { cores }
}

fn parse_threads(text: &OsStr) -> Result<usize, String> {
    match text.to_string_lossy().parse::<u16>() {
        Ok(threads @ 1..) => Ok(threads.into()),
        _ => Err(format!("{THREADS_VARIABLE} is {text:?}: use a number from 1 to {}, or unset it", u16::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_on_two_cores_has_fewer_threads_than_cores() {
        assert_eq!([1, 2, 3, 16].map(|cores| default_threads(cores, true)), [1, 1, 3, 16]);
        assert_eq!(default_threads(2, false), 2);
    }

    #[test]
    fn a_bad_number_of_threads_is_refused_by_name() {
        assert_eq!(parse_threads("2".as_ref()), Ok(2));
        for text in ["", "0", "-1", "1.5", "two", "65536"] {
            let error = parse_threads(text.as_ref()).unwrap_err();
            assert!(error.starts_with(&format!("TOKIO_WORKER_THREADS is \"{text}\"")), "{error}");
        }
    }
}
