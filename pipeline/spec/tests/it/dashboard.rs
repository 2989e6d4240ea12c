//! The stored form of a dashboard.

use braid_pipeline::Dashboard;
use braid_stream::Level;
use serde_json::{Value, json};

const VERSION_1: &str = r#"{
  "braid_dashboard": 1,
  "range_s": 60,
  "charts": [
    {
      "title": "t",
      "kind": "line",
      "sql": "FROM s"
    }
  ]
}"#;

const VERSION_2: &str = r#"{
  "braid_dashboard": 2,
  "range_s": 60,
  "until_ms": 1769860800000,
  "variables": {
    "site": "north"
  },
  "charts": [
    {
      "title": "t",
      "kind": "line",
      "sql": "FROM s WHERE site = $site",
      "unit": "°C",
      "threshold_low": -0.5,
      "threshold_high": 30,
      "gap_s": 120,
      "series": [
        "meter"
      ],
      "width": "full",
      "height": "tall"
    }
  ]
}"#;

fn parse(file: &Value) -> Result<Dashboard, String> {
    Dashboard::parse(file.to_string().as_bytes()).map_err(|error| error.to_string())
}

#[test]
fn both_versions_keep_their_bytes_and_need_their_levels() {
    for (golden, level) in [(VERSION_1, Level::DOCUMENTS), (VERSION_2, Level::ALERTS)] {
        let dashboard = Dashboard::parse(golden.as_bytes()).unwrap();
        assert_eq!(dashboard.to_json(), golden);
        assert_eq!(dashboard.level(), level);
    }
}

#[test]
fn a_dashboard_without_new_fields_is_written_as_version_1() {
    let dashboard = Dashboard::parse(VERSION_1.replace(": 1,", ": 2,").as_bytes()).unwrap();
    assert_eq!(dashboard.level(), Level::ALERTS, "an older console can't read the bytes that it came from");
    assert_eq!(dashboard.to_json(), VERSION_1);
}

#[test]
fn each_new_field_needs_version_2_even_if_it_is_null() {
    let newest: Value = serde_json::from_str(VERSION_2).unwrap();
    let oldest: Value = serde_json::from_str(VERSION_1).unwrap();
    let mut count = 0;
    for parent in ["", "/charts/0"] {
        for (name, value) in newest.pointer(parent).unwrap().as_object().unwrap() {
            if oldest.pointer(parent).unwrap().get(name).is_some() {
                continue;
            }
            let mut file = oldest.clone();
            for given in [&Value::Null, value] {
                file.pointer_mut(parent).unwrap()[name] = given.clone();
                assert!(parse(&file).unwrap_err().contains(&format!("must be 2 for the field {name}")));
            }
            file["braid_dashboard"] = json!(2);
            assert_eq!(serde_json::from_str::<Value>(&parse(&file).unwrap().to_json()).unwrap(), file);
            count += 1;
        }
    }
    assert_eq!(count, 9);
}

#[test]
fn a_bad_value_is_refused_by_its_name() {
    for (path, value, says) in [
        ("/braid_dashboard", json!(3), "reads only 1 to 2"),
        ("/until_ms", json!(59_999), "until_ms"),
        ("/until_ms", json!(u64::MAX), "until_ms"),
        ("/variables", json!({ "a b": "" }), "is no name"),
        ("/charts/0/unit", json!("x".repeat(33)), "unit"),
        ("/charts/0/threshold_low", json!(30.5), "is above threshold_high"),
        ("/charts/0/gap_s", json!(0), "gap_s"),
        ("/charts/0/width", json!("wide"), "quarter"),
    ] {
        let mut file: Value = serde_json::from_str(VERSION_2).unwrap();
        *file.pointer_mut(path).unwrap() = value;
        let message = parse(&file).unwrap_err();
        assert!(message.contains(says), "{path}: {message}");
    }
}
