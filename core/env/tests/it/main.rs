//! The real and the simulated world.

mod disk_conformance;
mod seams;
mod sim_disk;
mod sim_disk_model;
