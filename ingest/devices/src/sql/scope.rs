//! What an expression reads, and how much work it may still do.
//!
//! Outside a nested SELECT, each expression runs once, so the sizes of the SQL and the payload bound the work. Where the
//! payload decides how often something runs, each run is charged to a budget. A rule that exceeds a limit fails, because
//! Undefined would lose a value without an error.

use std::cell::{Cell, OnceCell};

use serde_json::Value;

use super::Input;

/// For one query, or one expression of a template. It allows dozens of steps for each of a full payload's 3,000 readings.
const WORK_BYTES_MAX: usize = 16 << 20;
/// Roughly the memory of a value and of a map, without their contents.
const VALUE_BYTES: usize = 64;
const OBJECT_BYTES: usize = 512;

#[derive(Copy, Clone)]
pub struct Scope<'a> {
    pub input: &'a Input<'a>,
    /// The current item of the innermost nested SELECT.
    pub item: Option<&'a Value>,
    pub budget: &'a Budget,
}

impl<'a> Scope<'a> {
    /// Evaluates with a new budget. The error names the limit that was exceeded.
    pub fn run<T>(input: &Input, evaluate: impl FnOnce(Scope) -> T) -> Result<T, String> {
        let budget = Budget::default();
        let result = evaluate(Scope { input, item: None, budget: &budget });
        budget.failure.into_inner().map_or(Ok(result), Err)
    }

    /// The value whose fields the expression's names refer to.
    pub fn root(self) -> Option<&'a Value> {
        self.item.or_else(|| self.input.json())
    }
}

#[derive(Default)]
pub struct Budget {
    spent_bytes: Cell<usize>,
    failure: OnceCell<String>,
}

impl Budget {
    /// `None` once the evaluation has failed.
    pub fn check(&self) -> Option<()> {
        self.failure.get().is_none().then_some(())
    }

    pub fn charge(&self, bytes: usize) -> Option<()> {
        self.spent_bytes.set(self.spent_bytes.get().saturating_add(bytes));
        self.limit("the work of nested SELECTs and regexp_replace()", self.spent_bytes.get(), WORK_BYTES_MAX)
    }

    pub fn charge_value(&self, value: Option<&Value>) -> Option<()> {
        self.charge(value.map_or(VALUE_BYTES, memory_bytes))
    }

    /// Fails the evaluation if `bytes` exceeds the limit.
    pub fn limit(&self, what: &str, bytes: usize, bytes_max: usize) -> Option<()> {
        if bytes > bytes_max {
            self.failure.get_or_init(|| format!("{what} exceeds the limit of {bytes_max} bytes"));
        }
        self.check()
    }
}

fn memory_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => VALUE_BYTES + text.len(),
        Value::Array(items) => VALUE_BYTES + items.iter().map(memory_bytes).sum::<usize>(),
        Value::Object(members) => {
            OBJECT_BYTES + members.iter().map(|(name, value)| name.len() + memory_bytes(value)).sum::<usize>()
        }
        _ => VALUE_BYTES,
    }
}
