//! The specs of resources, and their small languages.

mod copies;
mod pattern;
mod prefix;
mod schema;
mod specs;
mod tables;
