//! Findings about the age of the last backup.

use braid_client::{BackupStatus, LastBackup};

use super::{Finding, Step, Urgency};
use crate::text::age_text;

/// `status` is `None` if the cluster can't record backups. The alert `BraidBackupOverdue` compares the same two values.
pub fn diagnose(status: Option<BackupStatus>) -> Vec<Finding> {
    let Some(BackupStatus { last, age, max_age: Some(max_age), .. }) = status else { return Vec::new() };
    if age <= max_age {
        return Vec::new();
    }
    let age = age_text(age);
    let (urgency, summary, advice) = match last {
        LastBackup::Taken => (
            Urgency::Soon,
            format!("The last good backup began {age} ago."),
            "Find out why the scheduled backup fails, and make one now:",
        ),
        LastBackup::Restored => (
            Urgency::Soon,
            format!("The cluster was restored {age} ago, and has had no backup since."),
            "Back up to a new directory, because the old one belongs to the old cluster:",
        ),
        // Many clusters hold only records that their users can do without.
        _ => (Urgency::Note, "No backup of this cluster is recorded.".into(), "Run this regularly:"),
    };
    vec![Finding::new(
        urgency,
        summary,
        "A deleted stream, or the loss of two zones' disks, loses every record that no backup has.".into(),
        vec![
            Step::run(advice, "braid backup create DIRECTORY"),
            Step::manual("If you want fewer backups, raise backup_max_age_hours on all nodes; 0 turns this check off."),
        ],
    )]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn urgency(last: LastBackup, age_hours: u64, max_age_hours: Option<u64>) -> Option<Urgency> {
        let mut status = BackupStatus::default();
        status.last = last;
        status.age = Duration::from_secs(age_hours * 3_600);
        status.max_age = max_age_hours.map(|hours| Duration::from_secs(hours * 3_600));
        diagnose(Some(status)).first().map(|finding| finding.urgency)
    }

    #[test]
    fn an_overdue_backup_is_a_problem_only_where_backups_are_in_use() {
        let overdue = [
            (LastBackup::Taken, Urgency::Soon),
            (LastBackup::Restored, Urgency::Soon),
            (LastBackup::Never, Urgency::Note),
        ];
        for (last, expected) in overdue {
            assert_eq!(urgency(last, 26, Some(26)), None);
            assert_eq!(urgency(last, 27, Some(26)), Some(expected));
            assert_eq!(urgency(last, 1_000, None), None);
        }
        assert_eq!(diagnose(None), []);
    }
}
