//! Webhooks on a real HTTP server.

use http::Response;
use tokio::net::TcpSocket;

use super::*;
use crate::sinks::test_servers::Endpoint;

const OWNER: &str = "arn:aws:iam::000000000000:user/analytics";

/// Sends these responses in turn, and then none. Also returns its origin.
async fn serve(responses: Vec<(u16, String)>) -> (String, Endpoint) {
    let response = |(status, body)| Response::builder().status(status).header("location", "/moved").body(body).unwrap();
    let mut responses = responses.into_iter().map(response);
    let endpoint = Endpoint::start(move |_| responses.next()).await;
    (format!("http://127.0.0.1:{}", endpoint.port), endpoint)
}

fn webhook(origin: &str) -> Trigger {
    let handler = Some(braid_pipeline::Handler::Webhook(format!("{origin}/secret-path")));
    Trigger { handler, retries: Some(0), ..spec() }
}

fn sink(spec: &Trigger) -> Arc<dyn Sink> {
    let secrets = [(braid_pipeline::secret::TOKEN.into(), "secret-token".into())].into();
    open(&Context { secrets, owner: OWNER.into(), ..testing::context(testing::config()) }, spec).unwrap()
}

#[tokio::test]
async fn a_webhook_gets_lambdas_event_and_the_token() {
    let (origin, endpoint) = serve(vec![(204, String::new())]).await;
    let sink = sink(&webhook(&origin));
    sink.check().await.unwrap();
    let mut batch = testing::batch(7, [&b"\xff\x00"[..]]);
    (batch.rows[0].partition_key, batch.rows[0].arrival_ms) = ("\"é\n".into(), 1_772_025_600_025);
    assert_eq!(rejected(&sink.prepare(&batch).await.unwrap()), []);

    let request = endpoint.requests().remove(0);
    assert_eq!((request.method().as_str(), request.uri().path()), ("POST", "/secret-path"));
    assert_eq!(request.headers()["authorization"], "Bearer secret-token");
    assert_eq!(request.headers()["content-type"], "application/json");
    assert!(!request.headers().contains_key("transfer-encoding"), "simple servers can't read chunks");
    let number = testing::sequence_number(7).to_string();
    let record = json!({
        "kinesis": {
            "kinesisSchemaVersion": "1.0",
            "partitionKey": "\"é\n",
            "sequenceNumber": number,
            "data": "/wA=",
            "approximateArrivalTimestamp": 1_772_025_600.025,
        },
        "eventSource": "aws:kinesis",
        "eventVersion": "1.0",
        "eventID": format!("shardId-000000000000:{number}"),
        "eventName": "aws:kinesis:record",
        "invokeIdentityArn": OWNER,
        "awsRegion": "us-east-1",
        "eventSourceARN": "arn:aws:kinesis:us-east-1:000000000000:stream/clicks",
    });
    assert_eq!(serde_json::from_slice::<Value>(request.body()).unwrap(), json!({ "Records": [record] }));
}

#[tokio::test]
async fn an_event_has_the_headers_and_a_lone_record_continues_its_trace() {
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let (origin, endpoint) = serve(vec![(204, String::new()); 2]).await;
    let mut batch = batch(0..3);
    for row in &mut batch.rows {
        row.metadata =
            braid_client::Metadata::builder().header("traceparent", parent).producer_time_ms(5).build().unwrap();
    }
    sink(&Trigger { batch_size: Some(2), ..webhook(&origin) }).prepare(&batch).await.unwrap();

    let requests = endpoint.requests();
    assert!(!requests[0].headers().contains_key("traceparent"));
    assert_eq!(requests[1].headers()["traceparent"], parent);
    let event: Value = serde_json::from_slice(requests[0].body()).unwrap();
    let record = &event["Records"][1]["kinesis"];
    assert_eq!(record["headers"], json!([{ "name": "traceparent", "value": parent }]));
    assert_eq!(record["producerTimeMs"], 5);
}

#[tokio::test]
async fn only_a_response_about_the_records_costs_an_attempt() {
    let stalls = [301, 307, 401, 403, 404, 405, 429, 502, 503, 504];
    let partial = json!({ "batchItemFailures": [{ "itemIdentifier": testing::sequence_number(1).to_string() }] });
    let mut responses = stalls.map(|status| (status, "secret-token".into())).to_vec();
    responses.extend([(200, partial.to_string()), (500, String::new()), (200, " ".repeat(7 << 20))]);
    let (origin, _endpoint) = serve(responses).await;
    let sink = sink(&Trigger { batch_size: Some(3), ..webhook(&origin) });
    for status in stalls {
        let stall = sink.prepare(&batch(0..4)).await.err().unwrap().0;
        assert!(stall.contains(&format!("responded with {status}")) && !stall.contains("secret"), "{stall}");
    }
    let expected = [(1, "BatchItemFailure", 1), (2, "Http.500", 1), (3, "Function.ResponseSizeTooLarge", 1)];
    assert_eq!(rejected(&sink.prepare(&batch(0..4)).await.unwrap()), expected);
}

#[tokio::test]
async fn a_slow_handler_times_out() {
    let (origin, endpoint) = serve(Vec::new()).await;
    let (sink, batch) = (sink(&webhook(&origin)), batch(0..1));
    let skip_the_wait = async {
        endpoint.wait_for_requests(1).await;
        tokio::time::pause();
    };
    let (prepared, _) = tokio::join!(sink.prepare(&batch), skip_the_wait);
    assert_eq!(rejected(&prepared.unwrap()), [(0, "Sandbox.Timedout", 1)]);
}

#[tokio::test]
async fn an_unreachable_webhook_rejects_nothing() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let spec = Trigger { timeout_ms: Some(50), ..webhook(&format!("https://{}", socket.local_addr().unwrap())) };
    assert!(open(&testing::context(Default::default()), &spec).is_err_and(|stall| stall.0.contains("`hosts`")));

    let sink = sink(&spec);
    let (unchecked, refused) = (sink.check().await.err(), sink.prepare(&batch(0..1)).await.err());
    let _silent = socket.listen(1).unwrap();
    let no_handshake = sink.prepare(&batch(0..1)).await.err();
    for Stall(stall) in [unchecked, refused, no_handshake].map(Option::unwrap) {
        assert!(stall.starts_with("can't reach the webhook") && !stall.contains("secret"), "{stall}");
    }
}
