//! The one way from options to the spec of a delivery or a query. `braid` takes the options from its flags, and the console from
//! a form whose fields have the same names.
//!
//! ```text
//!  unset ─▶ apply (pure) ─▶ check ─▶ resolve (asks the cluster)
//! ```
//! Invariant: an option changes the spec, or is refused by name. No option reads a file or a variable, because the console's
//! users must not reach those of its server. So secrets are not here.

mod delivery;
pub mod destination;
mod files;
mod query;
mod tables;

use braid_env::time::wall_ms;
use braid_pipeline::{Spec, SpecError, Uses};

pub use delivery::DeliveryOptions;
pub use query::{NewQueryOptions, QueryOptions, WindowOptions};

use crate::Error;

/// Resets one setting. Returns whether the spec has such a setting.
pub type Reset<S> = fn(&mut S) -> bool;

/// Why options give no spec.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// The user must change an option.
    #[error("{message}")]
    Invalid { message: String, hint: Option<&'static str> },
    #[error(transparent)]
    Failed(#[from] Error),
}

impl OptionsError {
    fn invalid(message: impl Into<String>) -> OptionsError {
        OptionsError::Invalid { message: message.into(), hint: None }
    }
}

/// Parses options that don't come from a command line. Each is `NAME` or `NAME=VALUE`.
pub fn parse<A: clap::Args>(options: &[String]) -> Result<A, OptionsError> {
    let command = A::augment_args(clap::Command::new("options").no_binary_name(true).disable_help_flag(true));
    let matches = command.try_get_matches_from(options.iter().map(|option| format!("--{option}")));
    matches.and_then(|matches| A::from_arg_matches(&matches)).map_err(|error| {
        let text = error.render().to_string();
        let cause = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        OptionsError::invalid(cause.trim_end())
    })
}

/// Resets the settings with these names to their defaults.
pub fn unset<S: Spec>(spec: &mut S, resets: &[(&str, Reset<S>)], names: &[String]) -> Result<(), OptionsError> {
    for (flag, reset) in resets {
        if names.iter().any(|name| name == flag) && !reset(spec) {
            return Err(OptionsError::invalid(format!("--unset {flag} does not apply to this {}", S::KIND)));
        }
    }
    Ok(())
}

/// Checks the spec as a node will, so that the error can name a flag. `flags` has the fields whose flags have other names.
pub fn check<S: Spec + Clone>(spec: &S, flags: &[(&str, &str)]) -> Result<Uses, OptionsError> {
    // This completes a copy, because the cluster's clock decides when "now" is.
    spec.clone().complete(wall_ms()).map_err(|SpecError { field, message }| {
        let renamed = flags.iter().find(|(known, _)| *known == field);
        let flag = renamed.map_or_else(|| field.replace('_', "-"), |(_, flag)| flag.to_string());
        let unit = if field.ends_with("_ms") && message.contains(char::is_numeric) { " (in ms)" } else { "" };
        OptionsError::invalid(format!("--{flag}: {message}{unit}"))
    })
}

/// Sets a field if its flag was given.
pub fn set<T: Clone + Into<F>, F>(field: &mut F, flag: &Option<T>) {
    if let Some(value) = flag {
        *field = value.clone().into();
    }
}

/// The body of a [`Reset`].
pub fn clear<T: Default>(field: &mut T) -> bool {
    *field = T::default();
    true
}

/// Refuses the first of these flags that was given.
fn refuse(given: &[(&str, bool)], applies_to: &str) -> Result<(), OptionsError> {
    match given.iter().find(|(_, given)| *given) {
        Some((flag, _)) => Err(OptionsError::invalid(format!("--{flag} applies only to {applies_to}"))),
        None => Ok(()),
    }
}
