//! Answers a scan or a query with one page.
//!
//! Invariant: a page by the table's own key reads only the items in its range, however many the table has. A secondary
//! index is not stored, so a page of one reads the whole table.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{
    Comparison, Condition, Item, Key, KeySchema, Operand, Scan, Table, TableAnswer, TableError, Value, item_bytes,
};

impl Table {
    pub(super) fn scan(&self, scan: &Scan) -> Result<TableAnswer, TableError> {
        let schema = &self.spec.schema;
        let index =
            match &scan.index {
                Some(name) => Some(self.spec.indexes.get(name).ok_or_else(|| {
                    TableError::Invalid(format!("The table does not have the specified index: {name}"))
                })?),
                None => None,
            };
        let place = |item: &Item| match index {
            Some(index) => Some((index.schema.key(item)?, schema.key(item)?)),
            None => schema.key(item).map(|key| (key.clone(), key)),
        };
        let wrong = || TableError::Invalid("The provided starting key is invalid".into());
        let after = scan.after.as_ref().map(|it| place(it).ok_or_else(wrong)).transpose()?;
        let is_next = |place: &(Key, Key)| match &after {
            Some(after) if scan.backwards => place < after,
            Some(after) => place > after,
            None => true,
        };
        let is_wanted = |item: &&Item| scan.keys.as_ref().is_none_or(|keys| keys.holds(item));
        let range = if index.is_some() { KeyRange::default() } else { KeyRange::new(schema, scan) };
        let found = range.select(&self.items).filter(is_wanted).filter_map(|item| Some((place(item)?, item)));
        let found = found.filter(|(place, _)| is_next(place));
        let found: Box<dyn DoubleEndedIterator<Item = _>> =
            if index.is_some() { Box::new(BTreeMap::from_iter(found).into_iter()) } else { Box::new(found) };
        let found = if scan.backwards { Box::new(found.rev()) } else { found };
        let (mut items, mut seen, mut bytes, mut last) = (Vec::new(), 0, 0, None);
        for (_, item) in found {
            if seen > 0 && (seen == scan.limit || bytes >= scan.bytes) {
                return Ok(TableAnswer::Page { items, seen, last });
            }
            (seen, bytes) = (seen + 1, bytes + item_bytes(item));
            let mut keys = schema.only(item);
            keys.extend(index.iter().flat_map(|index| index.schema.only(item)));
            if scan.filter.holds(item) {
                let shown = index.and_then(|index| index.attributes.as_ref());
                items.push(match shown {
                    Some(shown) => {
                        let more = shown.iter().filter_map(|name| item.get_key_value(name));
                        keys.clone().into_iter().chain(more.map(|(a, b)| (a.clone(), b.clone()))).collect()
                    }
                    None => item.clone(),
                });
            }
            last = Some(keys);
        }
        // As in DynamoDB: a page that ends with the limit names its last item, even if nothing follows.
        let last = last.filter(|_| seen == scan.limit);
        Ok(TableAnswer::Page { items, seen, last })
    }
}

/// Both ends are included. It may hold keys that a query does not want, but lacks none.
#[derive(Default)]
pub(crate) struct KeyRange {
    pub first: Option<Key>,
    pub last: Option<Key>,
}

impl KeyRange {
    /// For all pages.
    pub(crate) fn of_query(schema: &KeySchema, scan: &Scan) -> KeyRange {
        let mut range = KeyRange::default();
        let limits = |(name, _): &(String, String)| scan.keys.iter().flat_map(|keys| limits(keys, name)).collect();
        let hashes: Vec<Limits> = limits(&schema.hash);
        if let Some(hash) = hashes.into_iter().find_map(|(least, most)| least.filter(|it| Some(it) == most.as_ref())) {
            // NULL sorts after the types that a key can have.
            range.narrow(Some((hash.clone(), None)), Some((hash.clone(), Some(Value::Null))));
            let key = |limit: Option<Value>| limit.map(|limit| (hash.clone(), Some(limit)));
            for (least, most) in schema.range.iter().flat_map(limits) {
                range.narrow(key(least), key(most));
            }
        }
        range
    }

    fn new(schema: &KeySchema, scan: &Scan) -> KeyRange {
        let mut range = KeyRange::of_query(schema, scan);
        let after = scan.after.as_ref().and_then(|after| schema.key(after));
        if scan.backwards {
            range.narrow(None, after);
        } else {
            range.narrow(after, None);
        }
        range
    }

    fn narrow(&mut self, first: Option<Key>, last: Option<Key>) {
        self.first = self.first.take().max(first);
        self.last = self.last.take().into_iter().chain(last).min();
    }

    fn select(self, items: &BTreeMap<Key, Item>) -> impl DoubleEndedIterator<Item = &Item> {
        let is_empty = self.last.is_some() && self.first > self.last;
        let [first, last] = [self.first, self.last].map(|key| key.map_or(Bound::Unbounded, Bound::Included));
        (!is_empty).then(|| items.range((first, last))).into_iter().flatten().map(|(_, item)| item)
    }
}

/// No smaller and no greater value satisfies a condition.
type Limits = (Option<Value>, Option<Value>);

/// The limits that the parts of a conjunction set for an attribute.
fn limits(condition: &Condition, attribute: &str) -> Vec<Limits> {
    use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
    use Operand::{Path, Value as Given};
    let (path, least, most) = match condition {
        Condition::All(parts) => return parts.iter().flat_map(|part| limits(part, attribute)).collect(),
        Condition::Compare(Path(path), Equal, Given(value)) => (path, Some(value), Some(value.clone())),
        Condition::Compare(Path(path), Greater | GreaterOrEqual, Given(value)) => (path, Some(value), None),
        Condition::Compare(Path(path), Less | LessOrEqual, Given(value)) => (path, None, Some(value.clone())),
        Condition::Between(Path(path), Given(least), Given(most)) => (path, Some(least), Some(most.clone())),
        Condition::BeginsWith(Path(path), Given(prefix)) => (path, Some(prefix), successor(prefix)),
        _ => return Vec::new(),
    };
    Vec::from_iter((path.attribute == attribute && path.steps.is_empty()).then(|| (least.cloned(), most)))
}

/// A value that is greater than all with this prefix, if there is a simple one.
fn successor(prefix: &Value) -> Option<Value> {
    match prefix.clone() {
        Value::S(mut text) => {
            let next = (text.pop()?..=char::MAX).nth(1)?;
            text.push(next);
            Some(Value::S(text))
        }
        Value::B(mut bytes) => {
            let next = bytes.pop()?.checked_add(1)?;
            bytes.push(next);
            Some(Value::B(bytes))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::tables::{Path, TableSpec};

    fn item(hash: Value, range: Value) -> Item {
        Item::from([("k".into(), hash), ("n".into(), range)])
    }

    fn table(kind: &str, items: impl IntoIterator<Item = Item>) -> Table {
        let schema = KeySchema { hash: ("k".into(), kind.into()), range: Some(("n".into(), kind.into())) };
        let items = items.into_iter().map(|item| (schema.key(&item).unwrap(), item)).collect();
        let spec = TableSpec { schema, indexes: BTreeMap::new(), is_protected: false };
        Table { created_ms: 0, spec, items, bytes: 0 }
    }

    fn path(name: &str) -> Operand {
        Operand::Path(Path::of(name))
    }

    fn query(hash: Value, range: Option<Condition>) -> Scan {
        let hash = Condition::Compare(path("k"), Comparison::Equal, Operand::Value(hash));
        Scan {
            table: "t".into(),
            index: None,
            keys: Some(Condition::All([hash].into_iter().chain(range).collect())),
            filter: Condition::All(Vec::new()),
            after: None,
            limit: 2,
            bytes: usize::MAX,
            backwards: false,
        }
    }

    #[test]
    fn a_query_reads_only_its_range() {
        let text = |text: &str| Value::S(text.into());
        let names = (0..1_000).map(|number| text(&format!("{number:03}")));
        let table = table("S", names.flat_map(|name| ["a", "b", "c"].map(|hash| item(text(hash), name.clone()))));
        let read = |scan: Scan| KeyRange::new(&table.spec.schema, &scan).select(&table.items).count();
        assert_eq!(read(query(text("absent"), None)), 0);
        assert_eq!(read(query(text("b"), None)), 1_000);
        assert_eq!(read(query(text("b"), Some(Condition::BeginsWith(path("n"), Operand::Value(text("12")))))), 10);
        assert_eq!(read(Scan { after: Some(item(text("b"), text("990"))), ..query(text("b"), None) }), 10);
    }

    /// Few symbols, so that values collide; with the greatest one, which has no successor.
    fn value(kind: &str, symbols: &[usize]) -> Value {
        match kind {
            "S" => Value::S(symbols.iter().map(|symbol| ['a', 'b', char::MAX][*symbol]).collect()),
            "B" => Value::B(symbols.iter().map(|symbol| [0, 1, u8::MAX][*symbol]).collect()),
            _ => Value::N(symbols.iter().fold(0, |number, symbol| number * 10 + symbol).into()),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn pages_have_every_item_that_satisfies_the_query(
            kind in prop::sample::select(&["S", "B", "N"][..]),
            keys in prop::collection::vec((0..3usize, prop::collection::vec(0..3usize, 1..4)), 0..40),
            operands in prop::array::uniform2(prop::collection::vec(0..3usize, 0..3)),
            backwards: bool,
        ) {
            use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
            let table = table(kind, keys.iter().map(|(hash, range)| item(value(kind, &[*hash]), value(kind, range))));
            let [a, b] = operands.map(|symbols| Operand::Value(value(kind, &symbols)));
            let comparisons = [Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual];
            let comparisons = comparisons.map(|how| Some(Condition::Compare(path("n"), how, a.clone())));
            let between = Condition::Between(path("n"), a.clone(), b);
            for range in comparisons.into_iter().chain([None, Some(between), Some(Condition::BeginsWith(path("n"), a))]) {
                let mut scan = Scan { backwards, ..query(value(kind, &[1]), range) };
                let wanted = table.items.values().filter(|item| scan.keys.as_ref().unwrap().holds(item)).cloned();
                let wanted: Vec<Item> = if backwards { wanted.rev().collect() } else { wanted.collect() };
                let mut found = Vec::new();
                loop {
                    let Ok(TableAnswer::Page { items, last, .. }) = table.scan(&scan) else { panic!("no page") };
                    found.extend(items);
                    scan.after = last;
                    if scan.after.is_none() {
                        break;
                    }
                }
                prop_assert_eq!(found, wanted);
            }
        }
    }
}
