//! The prefix of object keys, with Firehose's expressions.

pub struct Prefix(String);

impl Prefix {
    pub fn parse(text: &str, _time_zone: &str) -> Result<Prefix, crate::SpecError> {
        Ok(Prefix(text.to_owned()))
    }

    pub fn uses_fields(&self) -> bool {
        self.0.contains("!{field:")
    }

    pub fn uses_query(&self) -> bool {
        self.0.contains("!{partitionKeyFromQuery:")
    }

    pub fn uses_function(&self) -> bool {
        self.0.contains("!{partitionKeyFromLambda:")
    }

    pub fn uses_error_type(&self) -> bool {
        self.0.contains("!{firehose:error-output-type}")
    }
}
