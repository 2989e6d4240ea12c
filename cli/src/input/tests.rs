use std::io::BufReader;

use super::*;

fn format(format: TextFormat) -> TextOptions {
    TextOptions { format: Some(format), ..TextOptions::default() }
}

/// The records or the error, which must not depend on how the bytes arrive.
fn read(options: &TextOptions, input: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    let [trickled, whole] = [1, 1 << 16].map(|capacity| {
        let (input, mut records) = (BufReader::with_capacity(capacity, input.as_ref()), Vec::new());
        let result = options.read(input, &Keys::Position, &mut |item| {
            records.push(String::from_utf8(item.data.into()).unwrap());
            Ok(())
        });
        result.map(|_| records).map_err(|failure| failure.to_string())
    });
    assert_eq!(trickled, whole);
    whole
}

/// The text with each line ending, in each encoding.
fn as_saved(text: &str) -> Vec<Vec<u8>> {
    let encodings = |text: String| {
        let marked = format!("\u{feff}{text}");
        [marked.encode_utf16().flat_map(u16::to_le_bytes).collect(), marked.into_bytes(), text.into_bytes()]
    };
    ["\n", "\r\n", "\r"].into_iter().flat_map(|ending| encodings(text.replace('\n', ending))).collect()
}

#[test]
fn lines_lose_only_their_endings() {
    let plain = TextOptions::default();
    for input in as_saved("\n süß \n \t\nlast") {
        assert_eq!(read(&plain, input).unwrap(), [" süß ", "last"]);
    }
    assert_eq!(read(&plain, "10%\r99%\n\u{feff}b\n").unwrap(), ["10%\r99%", "b"]);
    let raw = TextOptions { raw: true, ..plain.clone() };
    assert_eq!(read(&raw, "\u{feff}a\r\n\nb").unwrap(), ["\u{feff}a\r", "", "b"]);
    let converted = TextOptions { encoding: parse_encoding("windows-1252").ok(), ..plain };
    assert_eq!(read(&converted, b"caf\xe9 \x80").unwrap(), ["café €"]);
}

#[test]
fn an_array_that_spans_lines_is_not_stored_in_fragments() {
    for text in ["\n[\n 1\n]", "[{\n\"a\":1}]", "[{\"a\":1},\n{}]"] {
        assert!(read(&TextOptions::default(), text).unwrap_err().contains("spans several lines"), "{text}");
        assert!(read(&format(TextFormat::Lines), text).unwrap().len() > 1);
    }
    assert_eq!(read(&TextOptions::default(), "[INFO] a,\n[\n").unwrap(), ["[INFO] a,", "["]);
    let notes = TextOptions::default().read(&b"{\n}"[..], &Keys::Random, &mut |_| Ok(())).unwrap().notes;
    assert!(notes[0].contains("--format json"));
}

#[test]
fn csv_rows_become_objects_of_strings() {
    let (csv, rows) = (format(TextFormat::Csv), [r#"{"zip":"007","city":"Zürich"}"#, r#"{"zip":"1.10","city":""}"#]);
    for delimiter in [",", ";", "\t", "|"] {
        for text in [
            "zip,city\n007,Zürich\n1.10,",
            "zip, city\n007, Zürich\n1.10, ",
            "sep=,\n\n\"zip\", city ,\n,,\n007,\"Zürich\",\n\n1.10,,\n",
        ] {
            for input in as_saved(&text.replace(',', delimiter)) {
                assert_eq!(read(&csv, input).unwrap(), rows);
            }
        }
    }
    assert_eq!(read(&csv, "\"a,\nb\";c\n\"x\n\n\"\"y\"\"\";1,5").unwrap(), [r#"{"a,\nb":"x\n\n\"y\"","c":"1,5"}"#]);
    for input in as_saved("Report, \"May\n\na;b\n1;2\n") {
        assert_eq!(read(&TextOptions { skip_lines: Some(2), ..csv.clone() }, input).unwrap(), [r#"{"a":"1","b":"2"}"#]);
    }
}

#[test]
fn csv_errors_name_the_line_and_the_cause() {
    for (text, cause) in [
        ("\na,b\n\"1\n\",2\n\n3\n", "line 6: the row has only 1 of the header's 2 fields"),
        ("a,b\n1,\"2\n3,4\n", "line 2: a quote is never closed"),
        ("Report,\na,b\n", "line 2: field 2 has a value, but no name"),
        ("a, b\n1, \"2\"\n", "line 2: field 2 has a space before its quote"),
        ("a,b,a\n", "line 1: the header has the column \"a\" twice"),
        ("name;price, EUR\n", "choose with --delimiter"),
    ] {
        for input in as_saved(text) {
            let error = read(&format(TextFormat::Csv), input).unwrap_err();
            assert!(error.contains(cause), "{text:?}: {error}");
        }
    }
    assert!(read(&format(TextFormat::Csv), b"a\ncaf\xe9").unwrap_err().contains("--encoding"));
}

#[test]
fn json_values_keep_their_text() {
    let json = format(TextFormat::Json);
    let values = [r#"{"z":1.10,"a":["] \"\\",{}]}"#, "123456789012345678901234567890", r#""x""#];
    let spread = values.map(|value| value.replace(':', " :\n "));
    for text in [format!("\n[ {} ]\n[]", spread.join(",\n")), spread.join("\n")] {
        for input in as_saved(&text) {
            assert_eq!(read(&json, input).unwrap(), values);
        }
    }
    for bad in ["[1", "[1,", "[1,]", "[,1]", "[1 2]", "[[1 2]]", "[{]}", "{\"a\":1", "\"a", "[1]]", "nul"] {
        assert!(read(&json, bad).unwrap_err().contains("not JSON"), "{bad}");
    }
}

#[test]
fn an_endless_record_is_refused_at_the_limit() {
    for (kind, start) in [(TextFormat::Lines, "\n"), (TextFormat::Csv, "a\n\""), (TextFormat::Json, "[\n\"")] {
        let input = BufReader::new(start.as_bytes().chain(io::repeat(b'x')));
        let failure = format(kind).read(input, &Keys::Random, &mut |_| panic!("no record ends")).unwrap_err();
        assert!(failure.to_string().contains("line 2 is longer than a record may be"), "{failure}");
    }
}
