//! Deliveries, triggers and queries as users meet them: real nodes, real workers, and commands in a shell.
//!
//! `braid-worker` must be built beside `braid`, which `scripts/test` does.

mod abandon;
mod access;
mod deliveries;
mod dev;
mod endpoint;
mod failover;
mod manual;
mod queries;
mod shell;
mod workers;

use std::thread;

use dev::Dev;

/// Runs scenarios at the same time, each in a thread of its name. They share a cluster, which is slow to start.
macro_rules! concurrently {
    ($shell:expr, $($scenario:path),+ $(,)?) => {
        thread::scope(|scope| {
            $(thread::Builder::new().name(stringify!($scenario).into()).spawn_scoped(scope, || $scenario($shell)).unwrap();)+
        })
    };
}

#[test]
fn deliveries_neither_lose_nor_duplicate_records() {
    let mut dev = Dev::start(shell::Shell::new());
    concurrently!(
        &dev.shell,
        deliveries::a_quiet_shard_flushes_and_records_do_not_run_together,
        deliveries::a_missing_permission_and_a_broken_connection_lose_nothing,
        deliveries::a_directory_outside_of_dev_waits_until_it_is_allowed,
        deliveries::drops_are_counted_exactly_and_the_backup_has_every_source_record,
        deliveries::failures_are_shown_and_replayed_once,
        deliveries::a_replay_after_a_changed_program_stores_each_output_once,
        deliveries::a_replay_does_not_report_the_counts_of_a_later_delivery_of_its_name,
        deliveries::kpl_aggregates_are_unpacked,
        abandon::a_batch_for_a_broken_destination_goes_to_the_new_one_when_it_is_abandoned,
        abandon::abandoning_a_backup_does_not_repeat_the_data,
        deliveries::it_starts_at_the_given_time,
        deliveries::nothing_is_written_during_a_pause,
        deliveries::mistakes_are_refused_with_their_exit_codes,
    );
    workers::a_second_worker_and_a_restart_neither_lose_nor_duplicate(&dev);
    workers::the_worker_stops_with_dev(&mut dev);
}

#[test]
fn postgres_gets_back_the_rows_that_it_has_lost() {
    let (_node, setup) = failover::Setup::start();
    concurrently!(
        &setup,
        failover::a_promoted_standby_gets_each_row_once_without_a_new_record,
        failover::rows_that_retention_has_removed_are_named_until_their_loss_is_accepted,
        failover::a_copy_of_the_database_is_completed_and_another_database_is_not,
        failover::a_table_without_positions_waits_for_a_decision,
        failover::progress_of_an_older_worker_still_shows_a_loss,
    );
}
