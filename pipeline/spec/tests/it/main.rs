//! The specs of resources, and their small languages.

mod pattern;
mod prefix;
mod schema;
mod specs;
mod tables;
