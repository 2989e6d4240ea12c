//! An update away from a destination that has staged a batch, and can't publish it.

use super::shell::{Shell, records};

const PENDING: &str = "waiting: a batch for the former destination is pending";

pub fn a_batch_for_a_broken_destination_goes_to_the_new_one_when_it_is_abandoned(shell: &Shell) {
    let (describe, abandon) = ("braid delivery describe moved", "braid delivery resolve moved --abandon-batch");
    // A file is where the prefix needs a directory.
    shell.run("mkdir moved-old moved-next; touch moved-old/data moved-next/data; braid stream create moved --shards 1");
    shell.put("moved", &records(0..5));
    let flags = "--prefix data/ --every 0s --retry-for 1ms --backup-to file://$PWD/moved-backup";
    shell.run(&format!("braid delivery create moved --stream moved --to file://$PWD/moved-old {flags}"));
    shell.until(describe, &["waiting: --retry-for can't fail a batch"]);
    shell.expect(abandon, 4, "does not wait for --abandon-batch");

    // The decision covers one incident: the next destination breaks in the same way.
    for (former, next) in [("moved-old", "moved-next"), ("moved-next", "moved")] {
        shell.run(&format!("braid delivery update moved --to file://$PWD/{next}"));
        shell.until(describe, &[PENDING, &format!("/{former})"), abandon, " 0 delivered, 0 failed"]);
        shell.until("braid doctor", &[abandon]);
        shell.expect(abandon, 0, "may hold some of these records");
        if next != "moved" {
            shell.until(describe, &["waiting: --retry-for can't fail a batch"]);
        }
    }
    shell.put("moved", &records(5..10));
    shell.assert_delivered("moved", &records(0..10));
    shell.assert_files("moved-backup", &records(0..10));
}

pub fn abandoning_a_backup_does_not_repeat_the_data(shell: &Shell) {
    shell.run("mkdir copied-old; touch copied-old/data; braid stream create copied --shards 1");
    shell.put("copied", &records(0..5));
    shell.create_delivery("copied", "--backup-to file://$PWD/copied-old --backup-option prefix=data/");
    shell.until("braid delivery describe copied", &["waiting: the backup output"]);
    shell.run("braid delivery update copied --backup-to file://$PWD/copied-new");
    shell.until("braid delivery describe copied", &[PENDING, "--backup-to"]);
    shell.run("braid delivery resolve copied --abandon-batch");
    shell.assert_delivered("copied", &records(0..5));
    shell.assert_files("copied-new", &records(0..5));
}
