//! The specs of resources, and their small languages.

mod alerts;
mod calendar;
mod copies;
mod dashboard;
mod other_sites;
mod pattern;
mod prefix;
mod schema;
mod signing;
mod specs;
mod tables;
