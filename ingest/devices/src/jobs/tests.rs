use super::execution::{Change, Fence, Update};
use super::*;

#[test]
fn stored_documents_keep_their_form() {
    fn golden<D: Document>(text: &str) {
        assert_eq!(serde_json::to_string(&serde_json::from_str::<D>(text).unwrap()).unwrap(), text);
    }
    golden::<Job>(concat!(
        r#"{"id":"i","created_ms":1,"document":{"a":1},"#,
        r#""file":{"name":"n","size":2,"sha256":"s","key":"k","secret":"x","url_valid_s":3},"follows":{"a":"b"},"#,
        r#""rate_per_hour":4,"timeout_ms":5,"retries":6,"abort":{"percent":0.5,"things_min":7},"status":"aborted","#,
        r#""is_forced":false,"report":{"progress":{"waiting":1,"queued":2,"in_progress":3,"succeeded":4,"failed":5,"#,
        r#""rejected":6,"timed_out":7,"canceled":8,"removed":9},"problem":null,"announced":"in_progress","#,
        r#""is_settled":false}}"#
    ));
    golden::<Change>(concat!(
        r#"{"execution":{"thing":"t","job":"j","status":"TIMED_OUT","number":1,"version":2,"details":{"a":"b"},"#,
        r#""queued_ms":3,"started_ms":4,"updated_ms":5,"deadline_ms":null},"is_event":true,"is_retried":false}"#
    ));
    golden::<Execution>(concat!(
        r#"{"thing":"t","job":"j","ids":{"thing":7,"job":"i"},"status":"QUEUED","number":1,"version":1,"details":{},"#,
        r#""queued_ms":3,"started_ms":null,"updated_ms":3,"deadline_ms":null}"#
    ));
    let finished = r#"{"percent":0.5,"finished_min":7}"#;
    assert_eq!(serde_json::to_string(&serde_json::from_str::<Threshold>(finished).unwrap()).unwrap(), finished);
    golden::<Targets>(r#"["a"]"#);
    golden::<Fence>(r#""term""#);
    assert_eq!(execution::name("123456789", "j"), "6/e/123456789/j");
}

#[test]
fn a_step_can_shorten_the_timeout_but_not_extend_it() {
    let (job, mut execution) = (Job { timeout_ms: Some(100), ..Job::default() }, Execution::new("t", "j", 0));
    for (step_timeout_ms, deadline_ms) in [(Some(Some(5)), 15), (None, 15), (Some(None), 110), (Some(Some(500)), 110)] {
        let update = Update { status: Status::InProgress, step_timeout_ms, ..Update::default() };
        execution = execution.updated(&job, &update, 10).unwrap();
        assert_eq!(execution.deadline_ms, Some(deadline_ms));
    }
}

#[test]
fn a_threshold_waits_for_enough_things_unless_there_are_no_more() {
    let is_exceeded = |waiting, succeeded, failed| {
        let progress = Progress { waiting, succeeded, failed, ..Progress::default() };
        Threshold::Reached { percent: 10.0, things_min: 10 }.is_exceeded(&progress)
    };
    assert!(!is_exceeded(5, 0, 9) && !is_exceeded(5, 9, 1) && !is_exceeded(0, 0, 0));
    assert!(is_exceeded(5, 8, 2) && is_exceeded(0, 1, 1));
}

#[test]
fn a_threshold_of_finished_executions_ignores_offline_things() {
    let is_exceeded = |queued, succeeded, failed| {
        let progress = Progress { queued, succeeded, failed, ..Progress::default() };
        Threshold::Finished { percent: 25.0, finished_min: 5 }.is_exceeded(&progress)
    };
    assert!(is_exceeded(1_000, 3, 2));
    assert!(!is_exceeded(0, 0, 4), "too few have finished");
    assert!(!is_exceeded(1_000, 6, 2));
}

#[test]
fn a_target_without_an_id_is_the_thing_that_existed_before_the_job() {
    let job = Job { created_ms: 5_000, ..Job::default() };
    let thing = |created_s| Thing { created_s, credentials: Some(String::new()).into(), ..Thing::default() };
    assert!(job.targets(&thing(5), None));
    assert!(!job.targets(&thing(6), None));
    assert!(job.targets(&thing(6), Some(ThingId(6))), "an id does not depend on clocks");
    assert!(!job.targets(&thing(4), Some(ThingId(3))));
}
