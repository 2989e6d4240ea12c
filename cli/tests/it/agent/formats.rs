//! What the records look like, and where they go.

use braid_client::NewResource;
use braid_pipeline::{Delivery, Destination, Files, Message};
use serde_json::{Value, json};

use super::host::{Host, lines};

#[tokio::test]
async fn a_multi_line_record_waits_for_the_next_one_also_across_a_kill() {
    let flow = |wait_ms| json!({"multiLineStartPattern": "\\d+ ", "multiLineWaitMillis": wait_ms});
    let mut host = Host::new(1, flow(600_000)).await;
    host.start();
    host.append("app.log", "1 ok\r\n2 failed\r\n  at 3 a\r\n");
    host.wait_for_metric("stored_records_total", 1.0);
    host.kill();
    host.append("app.log", "  at b\r\n");
    host.configure(&[flow(50)]);
    host.start();
    assert_eq!(host.sent(), ["1 ok\n", "2 failed\n  at 3 a\n  at b\n"]);
}

#[tokio::test]
async fn a_spreadsheet_becomes_json_and_other_encodings_are_named() {
    let csv = json!([{"optionName": "CSVTOJSON", "customFieldNames": ["id", "name"], "delimiter": ";"}]);
    let flow = json!({
        "filePattern": "*.csv", "skipHeaderLines": 1, "unfinishedLineWaitMillis": 50, "dataProcessingOptions": csv,
    });
    let mut host = Host::new(1, flow).await;
    host.append("a.csv", "\u{feff}id;name\r\n1;\"Müller; A.\"\r\n\r\nbroken\r\n2;B");
    host.start();
    let expected = ["{\"id\":\"1\",\"name\":\"Müller; A.\"}\n", "broken\n", "{\"id\":\"2\",\"name\":\"B\"}\n"];
    assert_eq!(host.sent(), expected);
    assert_eq!(host.metric("unconverted_records_total"), 1.0);

    host.append("b.csv", b"\xff\xfea\0\n\0b\0\n\0");
    host.append("c.csv", "id;name\r3;C\r");
    host.append("d.csv", "Name;ID\nD;4\n");
    host.append("e.csv", "id,name\n5,\"E; F\"\n");
    host.wait_for_metric("unreadable_files", 4.0);
    assert_eq!(host.status("d.csv"), (Some(4), "unreadable".into()));
    assert!(
        host.log().contains("has \"id\" in column 2") && host.log().contains("has the delimiter ','"),
        "{}",
        host.log()
    );
    assert_eq!(host.status("c.csv"), (Some(4), "unreadable".into()));
    assert_eq!(host.status("b.csv"), (Some(4), "unreadable".into()));
    assert_eq!(host.log().matches("it is UTF-16LE text").count(), 1, "{}", host.log());
    assert_eq!(host.records("s"), expected);
}

#[tokio::test]
async fn long_lines_are_cut_and_short_ones_aggregated() {
    let flow = json!({
        "truncatedRecordTerminator": "…\n", "aggregatedRecordSizeBytes": 14, "partitionKeyOption": "DETERMINISTIC",
    });
    let mut host = Host::new(1, flow).await;
    host.append("app.log", lines(0..3) + &"é".repeat(2_000_000) + "\nc\n");
    host.start();
    let records = host.sent();
    assert_eq!(records, [lines(0..2), lines(2..3), "é".repeat(511_998) + "…\n", "c\n".into()]);
    assert_eq!(host.metric("cut_records_total"), 1.0);
    let printed = String::from_utf8(host.braid(&["get", "s", "-o", "json"])).unwrap();
    let last: Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    assert_eq!(last["partition_key"], "2cd6ee2c70b0bde53fbe6cac3c8b8bb1");
}

#[tokio::test]
async fn one_file_goes_to_a_stream_and_a_delivery_stream() {
    let mut host = Host::new(1, json!({})).await;
    host.configure(&[json!({}), json!({"kinesisStream": null, "deliveryStream": "d"})]);
    create_direct_put(&host, "d").await;
    host.append("app.log", lines(0..100));
    host.start();
    host.assert_once(&host.sent(), &lines(0..100));
    host.assert_once(&host.records("d.delivery.source"), &lines(0..100));
}

async fn create_direct_put(host: &Host, name: &str) {
    let files = Files { url: "file:///unused".into(), ..Files::default() };
    let delivery = Delivery {
        stream: format!("{name}.delivery.source"),
        direct_put: true,
        destination: Some(Destination::Files(files)),
        ..Delivery::default()
    };
    let deliveries = host.cluster.client().await.resources("delivery");
    deliveries.create(name, NewResource::new(delivery.encode_to_vec())).await.unwrap();
}
