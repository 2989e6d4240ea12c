//! The columns of Parquet files.

pub struct Schema;

impl Schema {
    pub fn parse(_text: &str) -> Result<Schema, crate::SpecError> {
        Err(crate::SpecError::new("schema", "is not supported"))
    }
}
