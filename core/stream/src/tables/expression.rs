//! Conditions on an item, and changes of it: what `ConditionExpression`, `FilterExpression` and `UpdateExpression` mean.
//!
//! Invariant: the result depends only on the expression and the item. An expression that does not fit the item is refused
//! and changes nothing.
//!
//! Not here: the texts of expressions, which the API parses.

use std::borrow::Cow;
use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::value::{Item, NotANumber, Number, Value};

/// The path to a value within an item: an attribute, and steps into it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Path {
    /// The attribute's name.
    pub attribute: String,
    /// What follows it.
    pub steps: Vec<Step>,
}

/// A step into a map or a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// `.name`
    Field(String),
    /// `[index]`
    Index(u32),
}

/// A value, or where it is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Operand {
    /// Given by the caller.
    Value(Value),
    /// In the item.
    Path(Path),
    /// `size(path)`
    Size(Path),
}

/// How two values are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// What must be true of an item. A missing item has no attributes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// `a = b`, `a < b`, …
    Compare(Operand, Comparison, Operand),
    /// `a BETWEEN low AND high`
    Between(Operand, Operand, Operand),
    /// `a IN (b, c)`
    In(Operand, Vec<Operand>),
    /// `attribute_exists(path)`
    Exists(Path),
    /// `attribute_type(path, type)`
    IsType(Path, String),
    /// `begins_with(a, b)`
    BeginsWith(Operand, Operand),
    /// `contains(a, b)`
    Contains(Operand, Operand),
    /// All of them; true if there are none.
    All(Vec<Condition>),
    /// Any of them.
    Any(Vec<Condition>),
    /// `NOT a`
    Not(Box<Condition>),
}

/// A new value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Term {
    /// A value or a path.
    Operand(Operand),
    /// `if_not_exists(path, other)`
    IfMissing(Path, Box<Term>),
    /// `list_append(a, b)`
    Append(Box<Term>, Box<Term>),
    /// `a + b`
    Plus(Box<Term>, Box<Term>),
    /// `a - b`
    Minus(Box<Term>, Box<Term>),
}

/// A change of an item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Action {
    /// `SET path = term`
    Set(Path, Term),
    /// `REMOVE path`
    Remove(Path),
    /// `ADD path value`: adds a number, or elements to a set. A missing attribute counts as 0 or as empty.
    Add(Path, Value),
    /// `DELETE path value`: removes elements from a set.
    Delete(Path, Value),
}

/// An expression does not fit the item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unfit(pub String);

/// DynamoDB's words.
const WRONG_TYPE: &str = "An operand in the update expression has an incorrect data type";
const NO_PATH: &str = "The document path provided in the update expression is invalid for update";
const NO_ATTRIBUTE: &str = "The provided expression refers to an attribute that does not exist in the item";

impl Path {
    /// The path to a whole attribute.
    pub fn of(attribute: impl Into<String>) -> Path {
        Path { attribute: attribute.into(), steps: Vec::new() }
    }

    /// The value at this path.
    pub fn find<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        self.steps.iter().try_fold(item.get(&self.attribute)?, |value, step| match (value, step) {
            (Value::M(fields), Step::Field(name)) => fields.get(name),
            (Value::L(values), Step::Index(nth)) => values.get(*nth as usize),
            _ => None,
        })
    }

    /// Sets the value at this path, or removes it. What contains it must exist.
    fn put(&self, item: &mut Item, value: Option<Value>) -> Result<(), Unfit> {
        let Some((last, before)) = self.steps.split_last() else {
            match value {
                Some(value) => item.insert(self.attribute.clone(), value),
                None => item.remove(&self.attribute),
            };
            return Ok(());
        };
        let no_path = || Unfit(NO_PATH.into());
        let mut at = item.get_mut(&self.attribute).ok_or_else(no_path)?;
        for step in before {
            at = match (at, step) {
                (Value::M(fields), Step::Field(name)) => fields.get_mut(name),
                (Value::L(values), Step::Index(nth)) => values.get_mut(*nth as usize),
                _ => None,
            }
            .ok_or_else(no_path)?;
        }
        match (at, last, value) {
            (Value::M(fields), Step::Field(name), Some(value)) => drop(fields.insert(name.clone(), value)),
            (Value::M(fields), Step::Field(name), None) => drop(fields.remove(name)),
            (Value::L(values), Step::Index(nth), Some(value)) => match values.get_mut(*nth as usize) {
                Some(old) => *old = value,
                None => values.push(value),
            },
            (Value::L(values), Step::Index(nth), None) => {
                if (*nth as usize) < values.len() {
                    values.remove(*nth as usize);
                }
            }
            _ => return Err(no_path()),
        }
        Ok(())
    }
}

impl Operand {
    fn of<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, Value>> {
        match self {
            Operand::Value(value) => Some(Cow::Borrowed(value)),
            Operand::Path(path) => path.find(item).map(Cow::Borrowed),
            Operand::Size(path) => path.find(item).and_then(Value::size).map(|size| Cow::Owned(Value::N(size.into()))),
        }
    }
}

/// `None` for values of different types, and for types without an order.
fn order(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::S(a), Value::S(b)) => Some(a.cmp(b)),
        (Value::N(a), Value::N(b)) => Some(a.cmp(b)),
        (Value::B(a), Value::B(b)) => Some(a.cmp(b)),
        _ => None,
    }
}

impl Comparison {
    fn holds(self, a: &Value, b: &Value) -> bool {
        match self {
            Comparison::Equal => a == b,
            Comparison::NotEqual => a != b,
            Comparison::Less => order(a, b).is_some_and(Ordering::is_lt),
            Comparison::LessOrEqual => order(a, b).is_some_and(Ordering::is_le),
            Comparison::Greater => order(a, b).is_some_and(Ordering::is_gt),
            Comparison::GreaterOrEqual => order(a, b).is_some_and(Ordering::is_ge),
        }
    }
}

impl Condition {
    /// Whether it is true of `item`. A comparison with a missing attribute is not, unless it asks for inequality.
    pub fn holds(&self, item: &Item) -> bool {
        fn both_of<'a>(a: &'a Operand, b: &'a Operand, item: &'a Item) -> Option<(Cow<'a, Value>, Cow<'a, Value>)> {
            Some((a.of(item)?, b.of(item)?))
        }
        let both = |a, b| both_of(a, b, item);
        match self {
            Condition::Compare(a, Comparison::NotEqual, b) => a.of(item) != b.of(item),
            Condition::Compare(a, how, b) => both(a, b).is_some_and(|(a, b)| how.holds(&a, &b)),
            Condition::Between(it, low, high) => {
                both(it, low).is_some_and(|(it, low)| Comparison::GreaterOrEqual.holds(&it, &low))
                    && both(it, high).is_some_and(|(it, high)| Comparison::LessOrEqual.holds(&it, &high))
            }
            Condition::In(it, of) => {
                it.of(item).is_some_and(|it| of.iter().any(|one| one.of(item).as_ref() == Some(&it)))
            }
            Condition::Exists(path) => path.find(item).is_some(),
            Condition::IsType(path, kind) => path.find(item).is_some_and(|it| it.kind() == kind),
            Condition::BeginsWith(it, with) => both(it, with).is_some_and(|(it, with)| match (&*it, &*with) {
                (Value::S(it), Value::S(with)) => it.starts_with(with),
                (Value::B(it), Value::B(with)) => it.starts_with(with),
                _ => false,
            }),
            Condition::Contains(it, one) => both(it, one).is_some_and(|(it, one)| match (&*it, &*one) {
                (Value::S(it), Value::S(one)) => it.contains(one),
                (Value::L(it), one) => it.contains(one),
                (Value::Ss(it), Value::S(one)) => it.contains(one),
                (Value::Ns(it), Value::N(one)) => it.contains(one),
                (Value::Bs(it), Value::B(one)) => it.contains(one),
                _ => false,
            }),
            Condition::All(of) => of.iter().all(|it| it.holds(item)),
            Condition::Any(of) => of.iter().any(|it| it.holds(item)),
            Condition::Not(it) => !it.holds(item),
        }
    }
}

impl Term {
    fn of(&self, item: &Item) -> Result<Value, Unfit> {
        let sum = |a: &Term, b: &Term, add: fn(&Number, &Number) -> Result<Number, NotANumber>| match (
            a.of(item)?,
            b.of(item)?,
        ) {
            (Value::N(a), Value::N(b)) => add(&a, &b).map(Value::N).map_err(|NotANumber| Unfit(OVERFLOW.into())),
            _ => Err(Unfit(WRONG_TYPE.into())),
        };
        match self {
            Term::Operand(operand) => operand.of(item).map(Cow::into_owned).ok_or_else(|| Unfit(NO_ATTRIBUTE.into())),
            Term::IfMissing(path, other) => path.find(item).map_or_else(|| other.of(item), |value| Ok(value.clone())),
            Term::Append(a, b) => match (a.of(item)?, b.of(item)?) {
                (Value::L(a), Value::L(b)) => Ok(Value::L([a, b].concat())),
                _ => Err(Unfit(WRONG_TYPE.into())),
            },
            Term::Plus(a, b) => sum(a, b, Number::plus),
            Term::Minus(a, b) => sum(a, b, Number::minus),
        }
    }
}

const OVERFLOW: &str = "Number overflow. Attempting to store a number with magnitude larger than supported range";

/// Applies `actions` to `item`. Every action sees the item as it was before.
pub fn update(item: &Item, actions: &[Action]) -> Result<Item, Unfit> {
    let mut new = item.clone();
    for action in actions {
        match action {
            Action::Set(path, term) => path.put(&mut new, Some(term.of(item)?))?,
            Action::Remove(path) => path.put(&mut new, None)?,
            Action::Add(path, value) => path.put(&mut new, Some(add(path.find(item), value)?))?,
            Action::Delete(path, value) => {
                if let Some(old) = path.find(item) {
                    path.put(&mut new, without(old, value)?)?;
                }
            }
        }
    }
    Ok(new)
}

fn add(old: Option<&Value>, value: &Value) -> Result<Value, Unfit> {
    Ok(match (old, value) {
        (None, Value::N(_) | Value::Ss(_) | Value::Ns(_) | Value::Bs(_)) => value.clone(),
        (Some(Value::N(a)), Value::N(b)) => Value::N(a.plus(b).map_err(|NotANumber| Unfit(OVERFLOW.into()))?),
        (Some(Value::Ss(a)), Value::Ss(b)) => Value::Ss(a | b),
        (Some(Value::Ns(a)), Value::Ns(b)) => Value::Ns(a | b),
        (Some(Value::Bs(a)), Value::Bs(b)) => Value::Bs(a | b),
        // The older form of updates also adds to lists.
        (Some(Value::L(a)), Value::L(b)) => Value::L([&a[..], b].concat()),
        (None, Value::L(_)) => value.clone(),
        _ => return Err(Unfit(WRONG_TYPE.into())),
    })
}

/// `None`: nothing is left, and there are no empty sets.
fn without(old: &Value, value: &Value) -> Result<Option<Value>, Unfit> {
    let left = match (old, value) {
        (Value::Ss(a), Value::Ss(b)) => Value::Ss(a - b),
        (Value::Ns(a), Value::Ns(b)) => Value::Ns(a - b),
        (Value::Bs(a), Value::Bs(b)) => Value::Bs(a - b),
        _ => return Err(Unfit(WRONG_TYPE.into())),
    };
    Ok(Some(left).filter(|it| it.size() != Some(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(it: &str) -> Value {
        Value::S(it.into())
    }

    fn number(it: &str) -> Value {
        Value::N(it.parse().unwrap())
    }

    fn item() -> Item {
        let words = ["a", "b"].map(String::from).into();
        let inner = Item::from([("x".into(), number("1")), ("l".into(), Value::L(vec![text("first")]))]);
        Item::from([
            ("key".into(), text("k")),
            ("counter".into(), number("7")),
            ("words".into(), Value::Ss(words)),
            ("map".into(), Value::M(inner)),
        ])
    }

    fn at(attribute: &str) -> Operand {
        Operand::Path(Path::of(attribute))
    }

    #[test]
    fn conditions_hold_as_in_dynamodb() {
        use Comparison::*;
        let value = |it: &Value| Operand::Value(it.clone());
        let compare = |a, how, b: &Value| Condition::Compare(at(a), how, value(b));
        let rows = [
            (compare("counter", Equal, &number("7.0")), true),
            (compare("counter", Equal, &text("7")), false),
            (compare("counter", NotEqual, &text("7")), true),
            (compare("missing", NotEqual, &text("7")), true),
            (compare("missing", Equal, &text("7")), false),
            (compare("counter", Greater, &number("10")), false),
            (compare("counter", GreaterOrEqual, &number("7")), true),
            (compare("key", Less, &number("7")), false),
            (Condition::Between(at("counter"), value(&number("1")), value(&number("7"))), true),
            (Condition::In(at("key"), vec![value(&text("j")), value(&text("k"))]), true),
            (Condition::Exists(Path::of("key")), true),
            (Condition::Not(Box::new(Condition::Exists(Path::of("owner")))), true),
            (Condition::IsType(Path::of("counter"), "N".into()), true),
            (Condition::BeginsWith(at("key"), value(&text("k"))), true),
            (Condition::Contains(at("words"), value(&text("b"))), true),
            (Condition::Contains(at("words"), value(&text("c"))), false),
            (Condition::Compare(Operand::Size(Path::of("words")), Equal, value(&number("2"))), true),
            (Condition::All(vec![]), true),
            (Condition::Any(vec![]), false),
        ];
        for (condition, expected) in rows {
            assert_eq!(condition.holds(&item()), expected, "{condition:?}");
        }
    }

    #[test]
    fn actions_see_the_item_as_it_was() {
        let one = Box::new(Term::Operand(Operand::Value(number("1"))));
        let in_map = |steps: &[Step]| Path { attribute: "map".into(), steps: steps.to_vec() };
        let (x, l) = (Step::Field("x".into()), Step::Field("l".into()));
        let new = update(
            &item(),
            &[
                Action::Set(Path::of("counter"), Term::Plus(Box::new(Term::Operand(at("counter"))), one.clone())),
                Action::Set(Path::of("before"), Term::Operand(at("counter"))),
                Action::Set(Path::of("new"), Term::IfMissing(Path::of("new"), one)),
                Action::Set(in_map(&[l.clone(), Step::Index(9)]), Term::Operand(Operand::Value(text("second")))),
                Action::Remove(in_map(std::slice::from_ref(&x))),
                Action::Add(Path::of("total"), number("3")),
                Action::Delete(Path::of("words"), Value::Ss(["a", "b"].map(String::from).into())),
            ],
        )
        .unwrap();
        assert_eq!((&new["counter"], &new["before"], &new["new"]), (&number("8"), &number("7"), &number("1")));
        assert_eq!((&new["total"], new.get("words")), (&number("3"), None));
        assert_eq!(in_map(&[x]).find(&new), None);
        assert_eq!(in_map(&[l]).find(&new), Some(&Value::L(vec![text("first"), text("second")])));
    }

    #[test]
    fn what_does_not_fit_is_refused() {
        let set = |path: Path, term| update(&item(), &[Action::Set(path, term)]).unwrap_err().0;
        assert_eq!(set(Path::of("a"), Term::Operand(at("missing"))), NO_ATTRIBUTE);
        let sum = Term::Plus(Box::new(Term::Operand(at("key"))), Box::new(Term::Operand(at("counter"))));
        assert_eq!(set(Path::of("a"), sum), WRONG_TYPE);
        let deep = Path { attribute: "missing".into(), steps: vec![Step::Field("x".into())] };
        assert_eq!(set(deep, Term::Operand(at("key"))), NO_PATH);
        assert_eq!(update(&item(), &[Action::Add(Path::of("key"), number("1"))]).unwrap_err().0, WRONG_TYPE);
    }
}
