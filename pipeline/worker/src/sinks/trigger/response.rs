//! Reads a handler's partial batch response.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::Deserialize;

use crate::batch::Row;
use crate::functions::HandlerError;

pub enum Outcome {
    Success,
    /// Of the whole event.
    Failure(HandlerError),
    /// The first failed row is at one of these indexes. There are several if an aggregate's rows share its number.
    ItemFailure(Range<usize>),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    batch_item_failures: Option<Vec<Item>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    item_identifier: String,
}

impl Outcome {
    /// A response without `batchItemFailures` is a success. One whose list can't be understood fails the whole event.
    pub fn from_response(response: &[u8], event: &[&Row]) -> Outcome {
        let invalid = |message| Outcome::Failure(HandlerError::new("InvalidBatchItemFailures", message));
        let text = String::from_utf8_lossy(response);
        let text = text.trim_start_matches('\u{feff}').trim_start();
        if !text.starts_with('{') || !text.contains("batchItemFailures") {
            return Outcome::Success;
        }
        let items = match serde_json::from_str(text) {
            Ok(Response { batch_item_failures: Some(items) }) if !items.is_empty() => items,
            Ok(_) => return Outcome::Success,
            Err(_) => return invalid(r#"expected {"batchItemFailures":[{"itemIdentifier":"SEQUENCE_NUMBER"}]}"#),
        };
        let numbers: Vec<String> = event.iter().map(|row| row.id.sequence_number.to_string()).collect();
        let listed: BTreeSet<&String> = items.iter().map(|item| &item.item_identifier).collect();
        if !listed.is_subset(&numbers.iter().collect()) {
            return invalid("an itemIdentifier is not the sequenceNumber of a record in the event");
        }
        let first = numbers.iter().position(|number| listed.contains(number)).expect("the list is not empty");
        let last = numbers.iter().rposition(|number| *number == numbers[first]).unwrap_or(first);
        Outcome::ItemFailure(first..last + 1)
    }
}
