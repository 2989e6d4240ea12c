//! The rules seen from outside, one file for each noun. Group and catalog have theirs beside them,
//! because breaking an invariant on purpose takes private fields.

mod autoscale;
mod balance;
mod batch;
mod cluster;
mod command;
mod commits;
mod compression;
mod device_store;
mod extents;
mod hash;
mod healing;
mod inheritance;
mod iterator;
mod keyed_balance;
mod lifetimes;
mod listing;
mod load;
mod manifests;
mod metadata;
mod migration;
mod mirroring;
mod mirrors;
mod moves;
mod name;
mod placement;
mod producer;
mod record;
mod replicating;
mod resharding;
mod scale;
mod scaling;
mod sequence;
mod slice;
mod throttle;
mod transit;
