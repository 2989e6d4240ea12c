//! Whole simulated runs, and their machines.

mod machine;
mod runs;
mod tiers;
