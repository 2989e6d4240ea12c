//! Whole simulated runs, and their machines.

mod backups;
mod calm;
mod deliveries;
mod failover;
mod founding;
mod healing;
mod lost_objects;
mod machine;
mod mirrors;
mod replicating;
mod runs;
mod slow_disks;
mod spare;
mod stage;
mod tenancy;
mod tiers;
mod verdict;
mod verify;

#[allow(clippy::disallowed_methods)] // openraft's futures need a deep stack
fn on_deep_stack<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> T {
    std::thread::Builder::new().stack_size(64 << 20).spawn(run).unwrap().join().unwrap()
}
