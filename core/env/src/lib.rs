//! The five seams between Braid and the outside world: tasks and time, randomness, network, disk, object store.
//!
//! Everything that can make a run unrepeatable enters the program here and nowhere else: no other crate uses a clock, a
//! socket, a file, a thread or a random number generator directly. This one rule lets the simulator replay a failure
//! from its seed.
//!
//! # How a seam is replaced
//!
//! The seams are free functions, so the code that calls them needs no generics and no `cfg`. Each call checks one
//! thread-local, [`seam::Seams`]. In production it is empty, and the call goes straight to tokio or the operating
//! system. A test sets it:
//!
//! ```text
//!    disk::File::open ──▶ thread-local Seams ──┬─ empty ───────▶ I/O threads ─▶ the OS
//!                                              └─ a SimDisk ───▶ memory
//! ```
//!
//! * [`seam::Seams::enter`] replaces seams on this thread until its guard is dropped. This is enough for a test with
//!   one world on a current-thread runtime.
//! * [`seam::Seams::within`] wraps a future and replaces the seams whenever *that future* runs. So several nodes, each
//!   with its own disk, clock error and random numbers, can share one thread.
//! * [`task::spawn`] passes the caller's seams to the new task, so a whole node stays in its world.
//!
//! Everything opened in a world stays in it: a [`disk::File`] keeps the backend with which it was opened.
//!
//! Monotonic time is tokio's, so a runtime started with a paused clock has simulated time without any seam.
//! [`time::WallClock`] replaces only the wall clock, which may jump.
//!
//! # What is deliberately absent
//!
//! * No trait per seam: disk and network have two implementations each, and an enum selects one.
//! * No `spawn_blocking` and no thread API: disks, directories as buckets and [`task::compute`] have a few threads each.
//! * No memory mapping: its I/O errors arrive as signals.
//! * No retry of a failed write or fsync. After a failed fsync, nobody knows what is on the disk; the caller has to
//!   stop.
//! * No metrics or logging; other crates can export [`disk::counters`].

// Only this crate may use clocks, files, sockets, threads and randomness directly.
#![allow(clippy::disallowed_methods)]

pub mod backoff;
pub mod bucket;
pub mod disk;
pub mod host;
#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
pub mod huge_text;
pub mod net;
pub mod pause;
pub mod random;
pub mod seam;
pub mod task;
pub mod text;
pub mod time;
pub mod watch;
