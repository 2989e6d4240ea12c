//! Parses the texts of expressions: conditions, filters, updates and projections.
//!
//! ```text
//!  "attribute_not_exists(#o) AND n = :n" ─▶ words ─▶ Condition     #o and :n: the request's names and values
//! ```
//! Invariant: any text becomes an expression or a message that says where it is wrong. Length and depth are limited, so a
//! hostile text costs little.
//!
//! Not here: what expressions mean (`braid_stream::tables`), and the older form of conditions (`requests.rs`).

use std::collections::BTreeMap;

use braid_stream::tables::{Action, Comparison, Condition, Item, Operand, Path, Step, Term, Value};

/// DynamoDB's limit, in bytes.
const LENGTH_MAX: usize = 4 << 10;

/// Parentheses, functions and NOTs inside each other.
const DEPTH_MAX: usize = 32;

/// What `#name` and `:value` stand for.
#[derive(Default)]
pub struct Given {
    pub names: BTreeMap<String, String>,
    pub values: Item,
}

/// `a < b`, `size(a) >= :b`, …
const COMPARISONS: &[(&str, Comparison)] = &[
    ("=", Comparison::Equal),
    ("<>", Comparison::NotEqual),
    ("<", Comparison::Less),
    ("<=", Comparison::LessOrEqual),
    (">", Comparison::Greater),
    (">=", Comparison::GreaterOrEqual),
];

impl Given {
    /// A condition, a filter, or a condition of keys.
    pub fn condition(&self, text: &str) -> Result<Condition, String> {
        let mut parser = Parser::new(self, text)?;
        let condition = parser.any()?;
        parser.end()?;
        Ok(condition)
    }

    /// The actions of an update.
    pub fn update(&self, text: &str) -> Result<Vec<Action>, String> {
        let mut parser = Parser::new(self, text)?;
        let mut actions = Vec::new();
        while parser.at < parser.words.len() {
            let clause = parser.word()?.to_ascii_uppercase();
            loop {
                actions.push(parser.action(&clause)?);
                if !parser.take(",") {
                    break;
                }
            }
        }
        Ok(actions)
    }

    /// The names of attributes, separated by commas.
    pub fn projection(&self, text: &str) -> Result<Vec<String>, String> {
        let mut parser = Parser::new(self, text)?;
        let mut names = Vec::new();
        loop {
            let path = parser.path()?;
            if !path.steps.is_empty() {
                return Err("a projection names whole attributes here, no parts of them".into());
            }
            names.push(path.attribute);
            if !parser.take(",") {
                break;
            }
        }
        parser.end()?;
        Ok(names)
    }
}

struct Parser<'a> {
    given: &'a Given,
    words: Vec<&'a str>,
    at: usize,
    depth: usize,
}

/// Splits a text into names, numbers and signs.
fn words<'a>(text: &'a str, given: &Given) -> Result<Vec<&'a str>, String> {
    let is_name = |it: char| it.is_ascii_alphanumeric() || it == '_' || it == '-';
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' | ':' => {
                // A hyphen is a minus, unless the request defines a placeholder that contains it.
                let end = 1 + rest[1..].find(|it| !is_name(it)).unwrap_or(rest.len() - 1);
                let ends = || rest[..end].match_indices('-').map(|(at, _)| at).chain([end]);
                let is_defined = |name: &str| given.names.contains_key(name) || given.values.contains_key(name);
                ends().rfind(|end| is_defined(&rest[..*end])).or(ends().next()).unwrap_or(end)
            }
            _ if first.is_ascii_alphanumeric() || first == '_' => {
                rest.find(|it: char| !is_name(it) || it == '-').unwrap_or(rest.len())
            }
            '<' | '>' if rest[1..].starts_with('=') || rest.starts_with("<>") => 2,
            '(' | ')' | ',' | '.' | '[' | ']' | '=' | '<' | '>' | '+' | '-' => 1,
            other => return Err(format!("Syntax error; token: \"{other}\"")),
        };
        let (word, after) = rest.split_at(length);
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

impl<'a> Parser<'a> {
    fn new(given: &'a Given, text: &'a str) -> Result<Parser<'a>, String> {
        if text.len() > LENGTH_MAX {
            return Err(format!(
                "Expression size has exceeded the maximum allowed size; {} > {LENGTH_MAX}",
                text.len()
            ));
        }
        let words = words(text, given)?;
        if words.is_empty() {
            return Err("The expression can not be empty;".into());
        }
        Ok(Parser { given, words, at: 0, depth: 0 })
    }

    fn next(&self) -> &'a str {
        self.words.get(self.at).copied().unwrap_or_default()
    }

    fn take(&mut self, word: &str) -> bool {
        let is_it = self.next().eq_ignore_ascii_case(word);
        self.at += usize::from(is_it);
        is_it
    }

    fn expect(&mut self, word: &str) -> Result<(), String> {
        if self.take(word) { Ok(()) } else { Err(self.wrong()) }
    }

    fn word(&mut self) -> Result<&'a str, String> {
        let word = self.next();
        self.at += 1;
        if word.is_empty() { Err(self.wrong()) } else { Ok(word) }
    }

    fn wrong(&self) -> String {
        let near = |at: usize| self.words.get(at).copied().unwrap_or("<EOF>");
        format!(
            "Syntax error; token: \"{}\", near: \"{} {}\"",
            near(self.at),
            near(self.at.saturating_sub(1)),
            near(self.at)
        )
    }

    fn end(&self) -> Result<(), String> {
        if self.at == self.words.len() { Ok(()) } else { Err(self.wrong()) }
    }

    /// Runs `parse` one level deeper.
    fn deeper<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, String>) -> Result<T, String> {
        if self.depth == DEPTH_MAX {
            return Err(format!("The expression is nested more than {DEPTH_MAX} levels deep"));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// `a OR b OR c`
    fn any(&mut self) -> Result<Condition, String> {
        let mut of = vec![self.all()?];
        while self.take("OR") {
            of.push(self.all()?);
        }
        Ok(if of.len() == 1 { of.remove(0) } else { Condition::Any(of) })
    }

    /// `a AND b AND c`
    fn all(&mut self) -> Result<Condition, String> {
        let mut of = vec![self.one()?];
        while self.take("AND") {
            of.push(self.one()?);
        }
        Ok(if of.len() == 1 { of.remove(0) } else { Condition::All(of) })
    }

    fn one(&mut self) -> Result<Condition, String> {
        if self.take("NOT") {
            return self.deeper(Self::one).map(|it| Condition::Not(Box::new(it)));
        }
        if self.take("(") {
            let condition = self.deeper(Self::any)?;
            self.expect(")")?;
            return Ok(condition);
        }
        if self.words.get(self.at + 1) == Some(&"(") && !self.next().eq_ignore_ascii_case("size") {
            return self.function();
        }
        let left = self.operand()?;
        if self.take("BETWEEN") {
            let low = self.operand()?;
            self.expect("AND")?;
            return Ok(Condition::Between(left, low, self.operand()?));
        }
        if self.take("IN") {
            self.expect("(")?;
            let mut of = vec![self.operand()?];
            while self.take(",") {
                of.push(self.operand()?);
            }
            self.expect(")")?;
            return Ok(Condition::In(left, of));
        }
        let sign = self.next();
        let known = COMPARISONS.iter().find(|(text, _)| *text == sign);
        let (_, comparison) = known.ok_or_else(|| self.wrong())?;
        self.at += 1;
        Ok(Condition::Compare(left, *comparison, self.operand()?))
    }

    fn function(&mut self) -> Result<Condition, String> {
        let name = self.word()?;
        self.expect("(")?;
        let condition = match name {
            "attribute_exists" => Condition::Exists(self.path()?),
            "attribute_not_exists" => Condition::Not(Box::new(Condition::Exists(self.path()?))),
            "attribute_type" => {
                let path = self.path()?;
                self.expect(",")?;
                match self.value()? {
                    Value::S(kind) => Condition::IsType(path, kind),
                    _ => return Err("Incorrect operand type for operator or function; attribute_type".into()),
                }
            }
            "begins_with" | "contains" => {
                let of = self.operand()?;
                self.expect(",")?;
                let with = self.operand()?;
                if name == "contains" { Condition::Contains(of, with) } else { Condition::BeginsWith(of, with) }
            }
            _ => return Err(format!("Invalid function name; function: {name}")),
        };
        self.expect(")")?;
        Ok(condition)
    }

    fn operand(&mut self) -> Result<Operand, String> {
        if self.next().starts_with(':') {
            return self.value().map(Operand::Value);
        }
        if self.next().eq_ignore_ascii_case("size") && self.words.get(self.at + 1) == Some(&"(") {
            self.at += 2;
            let size = if self.next().starts_with(':') {
                let size = self.value()?.size();
                let size = size.ok_or("Incorrect operand type for operator or function; operator or function: size")?;
                Operand::Value(Value::N(size.into()))
            } else {
                Operand::Size(self.path()?)
            };
            self.expect(")")?;
            return Ok(size);
        }
        self.path().map(Operand::Path)
    }

    fn value(&mut self) -> Result<Value, String> {
        let name = self.word()?;
        let undefined =
            || format!("An expression attribute value used in expression is not defined; attribute value: {name}");
        self.given.values.get(name).cloned().ok_or_else(undefined)
    }

    fn name(&mut self) -> Result<String, String> {
        let word = self.next();
        if let Some(name) = word.strip_prefix('#') {
            let undefined = || {
                format!(
                    "An expression attribute name used in the document path is not defined; attribute name: #{name}"
                )
            };
            self.at += 1;
            return self.given.names.get(word).cloned().ok_or_else(undefined);
        }
        if !word.starts_with(|it: char| it.is_ascii_alphabetic() || it == '_') {
            return Err(self.wrong());
        }
        self.at += 1;
        Ok(word.to_string())
    }

    fn path(&mut self) -> Result<Path, String> {
        let mut path = Path::of(self.name()?);
        loop {
            if self.take(".") {
                path.steps.push(Step::Field(self.name()?));
            } else if self.take("[") {
                let index = self.next().parse().map_err(|_| self.wrong())?;
                self.at += 1;
                self.expect("]")?;
                path.steps.push(Step::Index(index));
            } else {
                return Ok(path);
            }
        }
    }

    fn action(&mut self, clause: &str) -> Result<Action, String> {
        match clause {
            "SET" => {
                let path = self.path()?;
                self.expect("=")?;
                Ok(Action::Set(path, self.term()?))
            }
            "REMOVE" => Ok(Action::Remove(self.path()?)),
            "ADD" => Ok(Action::Add(self.path()?, self.value()?)),
            "DELETE" => Ok(Action::Delete(self.path()?, self.value()?)),
            _ => {
                self.at -= 1;
                Err(self.wrong())
            }
        }
    }

    fn term(&mut self) -> Result<Term, String> {
        let left = self.part()?;
        if self.take("+") {
            return Ok(Term::Plus(Box::new(left), Box::new(self.part()?)));
        }
        if self.take("-") {
            return Ok(Term::Minus(Box::new(left), Box::new(self.part()?)));
        }
        Ok(left)
    }

    fn part(&mut self) -> Result<Term, String> {
        if self.words.get(self.at + 1) != Some(&"(") {
            return self.operand().map(Term::Operand);
        }
        let name = self.word()?;
        self.expect("(")?;
        let term = match name {
            "if_not_exists" => {
                let path = self.path()?;
                self.expect(",")?;
                Term::IfMissing(path, Box::new(self.deeper(Self::part)?))
            }
            "list_append" => {
                let first = self.deeper(Self::part)?;
                self.expect(",")?;
                Term::Append(Box::new(first), Box::new(self.deeper(Self::part)?))
            }
            _ => return Err(format!("Invalid function name; function: {name}")),
        };
        self.expect(")")?;
        Ok(term)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn given() -> Given {
        let number = |it: &str| Value::N(it.parse().unwrap());
        let values = [(":one", number("1")), (":two-2", number("2")), (":text", Value::S("t".into()))];
        Given {
            names: [("#pk", "key"), ("#a-b", "a b")].map(|(a, b)| (a.into(), b.into())).into(),
            values: values.map(|(name, value)| (name.to_string(), value)).into(),
        }
    }

    fn item() -> Item {
        let number = |it: &str| Value::N(it.parse().unwrap());
        let inner = Value::M([("x".to_string(), Value::L(vec![number("1")]))].into());
        [("key", Value::S("text".into())), ("a b", number("1")), ("n", number("2")), ("m", inner)]
            .map(|(name, value)| (name.to_string(), value))
            .into()
    }

    #[test]
    fn conditions_are_read_with_their_precedence() {
        for (text, expected) in [
            ("attribute_exists(#pk) AND #a-b = :one", true),
            ("attribute_not_exists(#pk)", false),
            (
                "(attribute_exists(#pk) AND #a-b = :one AND n = :one) OR (attribute_not_exists(z) OR z = :one) AND n = :two-2",
                true,
            ),
            ("n = :one AND n = :one OR n = :two-2", true),
            ("n = :one AND (n = :one OR n = :two-2)", false),
            ("not n = :one and n<>:one", true),
            ("n BETWEEN :one AND :two-2 AND n IN (:one, :two-2)", true),
            ("begins_with(#pk, :text) AND contains(#pk, :text)", true),
            ("size(#pk) >= :two-2 AND attribute_type(n, :text)", false),
            ("size(#pk) > size(:text) AND size(:text) = :one", true),
            ("m.x[0] = :one", true),
            ("m.x[1] = :one", false),
        ] {
            assert_eq!(given().condition(text).unwrap().holds(&item()), expected, "{text}");
        }
    }

    #[test]
    fn updates_are_read() {
        let update = |text: &str| braid_stream::tables::update_item(&item(), &given().update(text).unwrap()).unwrap();
        let new = update("SET n = n + :one, z=if_not_exists(z, :one) REMOVE m, #a-b ADD total :two-2");
        let shown =
            |name: &str| new.get(name).map(|it| if let Value::N(it) = it { it.to_string() } else { String::new() });
        assert_eq!((shown("n"), shown("z"), shown("total")), (Some("3".into()), Some("1".into()), Some("2".into())));
        assert_eq!(new.len(), 4);
        assert_eq!(given().projection("#pk, n"), Ok(vec!["key".into(), "n".into()]));
    }

    #[test]
    fn a_minus_needs_no_spaces() {
        for spaced in ["#pk - :one", ":one - #pk", ":one - n", "#a-b - :two-2", "n - :one"] {
            let parse = |term: &str| given().update(&format!("SET #pk={term}")).unwrap();
            assert_eq!(parse(&spaced.replace(' ', "")), parse(spaced));
        }
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, part) in [
            ("", "can not be empty"),
            ("n = ", "<EOF>"),
            ("n = :three", ":three"),
            ("#z = :one", "#z"),
            ("n ! :one", "!"),
            ("nothing(n)", "nothing"),
            ("n = :one :one", ":one"),
            (&format!("{}n = :one{}", "(".repeat(40), ")".repeat(40)), "32 levels"),
            (&"n = :one AND ".repeat(400), "maximum allowed size"),
        ] {
            let why = given().condition(text).unwrap_err();
            assert!(why.contains(part), "{text}: {why}");
        }
        assert!(given().update("n = :one").is_err() && given().update("SET n").is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(words in prop::collection::vec(prop::sample::select(vec![
            "n", "#pk", ":one", "(", ")", "=", "<", "AND", "or", "NOT", "IN", "BETWEEN", ",", ".", "[", "0", "]", "SET",
            "REMOVE", "size", "contains", "attribute_exists", "+", "-", "é", "list_append", "if_not_exists",
        ]), 0..30)) {
            let text = words.join(" ");
            let _ = (given().condition(&text), given().update(&text), given().projection(&text));
        }
    }
}
