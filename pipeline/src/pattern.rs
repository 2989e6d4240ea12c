//! Lambda's filter patterns.

pub struct Pattern;

impl Pattern {
    pub fn parse(_text: &str) -> Result<Pattern, crate::SpecError> {
        Err(crate::SpecError::new("filters", "are not supported"))
    }
}
