//! Kinesis clients against real nodes. These tests have their own harness, which skips a test if its client is missing.

#![allow(clippy::disallowed_methods)] // real time, files and processes

mod aggregates;
mod clients;
mod kills;
mod secured;

fn main() {
    let arguments = libtest_mimic::Arguments::from_args();
    let python = clients::python();
    let modules = [aggregates::trials, kills::trials, secured::trials];
    libtest_mimic::run(&arguments, modules.iter().flat_map(|trials| trials(python.clone())).collect()).exit();
}
