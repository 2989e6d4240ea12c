use super::*;

/// The records of `lines` as `time stream text`, with a restart after each line. A `|` marks the end of the wait.
fn join(start: Option<&str>, lines: &[impl AsRef<[u8]>]) -> Vec<String> {
    let start = start.map(|start| StartPattern::Java(regex::Regex::new(start).unwrap()));
    let (wait, now) = (Duration::from_secs(1), Instant::now());
    let joining = Joining { start, partial_wait: wait, multi_line_wait: wait };
    let show = |held: &Held, text: Text| {
        format!("{} {} {}", text.time, held.stream.name(), String::from_utf8(text.bytes).unwrap())
    };
    let (mut joiner, mut records) = (Joiner::new(Vec::new(), now), Vec::new());
    for line in lines {
        let emit = &mut |held: &Held, text| records.push(show(held, text));
        joiner.push(&joining, &FileState::default(), Entry::parse(line.as_ref()).unwrap(), now, emit);
        joiner.expire(&joining, now, |_| true, emit);
        joiner.expire(&joining, now + wait, |_| false, emit);
        joiner = Joiner::new(joiner.held().cloned().collect(), now);
    }
    joiner.expire(&joining, now + wait, |_| true, &mut |held, text| records.push(format!("|{}", show(held, text))));
    assert_eq!((joiner.held.len(), joiner.held_bytes), (0, 0));
    records
}

#[test]
fn parts_are_joined_per_stream_also_inside_a_character() {
    let lines: [&[u8]; 6] = [
        b"1 stdout P caf\xc3",
        b"2 stderr P  a ",
        b"3 stdout F:x \xa9",
        b"4 stderr F b",
        b"5 stdout F",
        b"6 stderr P end",
    ];
    assert_eq!(join(None, &lines), ["1 stdout café", "2 stderr  a b", "5 stdout ", "|6 stderr end"]);
}

#[test]
fn dockers_entries_are_unescaped_and_joined() {
    let lines = [
        r#"{"log":"\u003ca","stream":"stdout","time":"1"}"#,
        r#"{"log":"e\n","stream":"stderr","attrs":{"tag":"x"},"time":"2"}"#,
        r#"{"log":"\"b\r\n","stream":"stdout","time":"3"}"#,
    ];
    assert_eq!(join(None, &lines), ["2 stderr e", "1 stdout <a\"b"]);
}

#[test]
fn other_lines_are_no_entries() {
    for line in
        ["text", "1 stdout", "1 stdin F a", "1 stdout Fine", "to stdout F a", r#"{"log":"a\n"}"#, r#"{"log":"a"#]
    {
        assert!(Entry::parse(line.as_bytes()).is_err(), "{line}");
    }
}

#[test]
fn a_stack_trace_is_not_torn_by_the_other_stream() {
    let lines =
        ["1 stderr F Error", "2 stdout F A", "3 stderr P  at", "4 stdout F B", "5 stderr F X", "6 stderr F Next"];
    assert_eq!(join(Some(r"^\S"), &lines), ["2 stdout A", "1 stderr Error\n atX", "|4 stdout B", "|6 stderr Next"]);
}

#[test]
fn a_long_line_is_cut_and_a_long_record_divided() {
    let lengths = |start, tags: [&str; 5]| -> Vec<usize> {
        let lines = tags.map(|tag| format!("1 stdout {tag} {}", "€".repeat(150_000)));
        join(start, &lines).iter().map(|record| record.matches('€').count()).collect()
    };
    assert_eq!(lengths(None, ["P", "P", "P", "F", "F"]), [RECORD_BYTES_MAX.div_ceil(3), 150_000]);
    assert_eq!(lengths(Some("^never"), ["F"; 5]), [300_000, 300_000, 150_000]);
}

#[test]
fn text_beyond_the_limit_is_sent_early() {
    let (now, line) = (Instant::now(), format!("1 stdout P {}", "x".repeat(500_000)));
    let (mut joiner, mut sent) = (Joiner::new(Vec::new(), now), 0);
    for log in 0..20 {
        let file = FileState { path: log.to_string().into(), ..FileState::default() };
        let entry = Entry::parse(line.as_bytes()).unwrap();
        joiner.push(&Joining::default(), &file, entry, now, &mut |_, text| sent += text.bytes.len());
    }
    assert_eq!((joiner.held_bytes, sent), (4_000_000, 6_000_000));
}

#[test]
fn a_restarted_containers_first_line_follows_its_predecessors_last() {
    let start = Some(StartPattern::Java(regex::Regex::new(r"\S").unwrap()));
    let joining = Joining { start, ..Joining::default() };
    let links = ["a", "b"].map(|digit| format!("/containers/web_shop_app-{}.log", digit.repeat(64)));
    for (old, new, is_released) in [
        ("/pods/shop_web_12/app/0.log", "/pods/shop_web_12/app/1.log", true),
        (&links[0], &links[1], true),
        ("/pods/shop_web_12/side/0.log", "/pods/shop_web_12/app/1.log", false),
        ("/logs/app/0.log", "/logs/app/1.log", false),
    ] {
        let mut joiner = Joiner::new(Vec::new(), Instant::now());
        let mut records = Vec::new();
        for (log, line) in [(old, "1 stderr F last"), (new, "2 stdout F first")] {
            let mut file = FileState::default();
            file.rename(Path::new(log));
            let entry = Entry::parse(line.as_bytes()).unwrap();
            joiner.push(&joining, &file, entry, Instant::now(), &mut |_, text| records.push(text.bytes));
        }
        assert_eq!(records == [b"last"], is_released, "{old}");
    }
}
