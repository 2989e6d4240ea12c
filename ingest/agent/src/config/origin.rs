//! The options that say where a record is from: `hostName`, `originFields` and `partitionKeyFields`.

use super::object::Object;
use crate::batch::Keys;
use crate::origin::{ENTRY_FIELDS, LOG_FIELDS};

/// The limit of DNS.
const HOST_BYTES_MAX: usize = 253;

/// What a flow knows about its records.
#[derive(Copy, Clone)]
pub struct Scope {
    pub has_host: bool,
    pub has_entries: bool,
}

/// `$NAME` reads a variable: the pods of a DaemonSet share one file, and their host names are not their nodes'.
pub fn host(top: &mut Object) -> Option<String> {
    let given = top.parsed("hostName", |text| {
        let name = match text.strip_prefix('$').map(|variable| variable.trim_matches(['{', '}', '(', ')'])) {
            Some(variable) => std::env::var(variable).map_err(|error| format!("can't read {text}: {error}"))?,
            None if text.contains('$') => return Err("a variable must be the whole value, as in \"$NODE_NAME\"".into()),
            None => text.to_owned(),
        };
        let fits = (1..=HOST_BYTES_MAX).contains(&name.len());
        fits.then_some(name).ok_or(format!("must have 1 to {HOST_BYTES_MAX} bytes"))
    });
    given.or_else(braid_program::process::host_name).filter(|name| !name.is_empty())
}

/// How a flow makes its keys, and the fields for [`Keys::Origin`].
pub fn keys(flow: &mut Object, scope: Scope) -> (Keys, Vec<&'static str>) {
    const OPTION: &str = "partitionKeyFields";
    let choices = [("RANDOM", Keys::Random), ("DETERMINISTIC", Keys::Md5), ("ORIGIN", Keys::Origin)];
    let (keys, names) = (flow.choice("partitionKeyOption", &choices).unwrap_or(Keys::Random), flow.texts(OPTION));
    if keys != Keys::Origin {
        names.inspect(|_| flow.refuse(OPTION, "needs \"partitionKeyOption\": \"ORIGIN\""));
        return (keys, Vec::new());
    }
    let names = names.unwrap_or_else(|| vec!["host".into(), "path".into()]);
    (keys, check(flow, OPTION, &names, &LOG_FIELDS, scope))
}

pub fn fields(option: &mut Object, scope: Scope) -> Vec<&'static str> {
    const OPTION: &str = "originFields";
    let Some(names) = option.texts(OPTION) else { return Vec::new() };
    check(option, OPTION, &names, &[&LOG_FIELDS[..], &ENTRY_FIELDS].concat(), scope)
}

fn check(object: &Object, option: &str, names: &[String], known: &[&'static str], scope: Scope) -> Vec<&'static str> {
    if names.is_empty() {
        object.refuse(option, "must have at least one field");
    }
    let mut fields = Vec::new();
    for name in names {
        let refuse = |why: &str| object.refuse(option, format_args!("{name:?} {why}"));
        match known.iter().copied().find(|field| field == name) {
            None => refuse(&format!("is not one of {}", known.join(", "))),
            Some(field) if fields.contains(&field) => refuse("is given twice"),
            Some("host") if !scope.has_host => refuse("is unknown on this machine: set hostName"),
            Some(field) if ENTRY_FIELDS.contains(&field) && !scope.has_entries => {
                refuse("needs \"containerLogs\": true")
            }
            Some(field) => fields.push(field),
        }
    }
    fields
}
