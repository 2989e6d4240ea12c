//! The checks of a delivery that copies all tables of a source.

use crate::kind::{require, stream_name};
use crate::{Delivery, Destination, PartitionField, SpecError, TableName};

/// The columns that a copy in Iceberg has beside those of the source's table, and can be partitioned by.
const PARTITION_COLUMNS: [&str; 2] = ["_committed", "_generation"];

impl Delivery {
    /// The table whose change events it takes, if the spec names one.
    pub fn chosen_table(&self) -> Option<TableName> {
        TableName::parse(self.upsert.as_ref().map_or(&self.source_table, |upsert| &upsert.source_table)).ok()
    }

    pub(crate) fn complete_source_table(&mut self) -> Result<(), SpecError> {
        if !self.source_table.is_empty() {
            require("source_table", self.iceberg().is_some(), "applies only to Iceberg; upserts have their own")?;
        }
        let text = self.upsert.as_mut().map_or(&mut self.source_table, |upsert| &mut upsert.source_table);
        if !text.is_empty() {
            *text = TableName::parse(text).map_err(|error| SpecError::new("source_table", error.message))?.to_string();
        }
        Ok(())
    }

    /// A copy needs every change as the source has sent it.
    pub(crate) fn check_copy(&self) -> Result<(), SpecError> {
        let Some(copy) = &self.copy else { return Ok(()) };
        stream_name("copy", &copy.source)?;
        let mut options = vec![
            ("direct_put", self.direct_put),
            ("split", self.split.is_some()),
            ("declared", self.declared.is_some()),
            ("jq", !self.jq.is_empty()),
            ("transform", self.transform.is_some()),
            ("retry_ms", self.retry_ms.is_some()),
            ("upsert", self.upsert.is_some()),
            ("source_table", !self.source_table.is_empty()),
        ];
        if let Some(Destination::Postgres(database)) = &self.destination {
            options.extend([
                ("table", !database.table.is_empty()),
                ("schema", !database.schema.is_empty()),
                ("column", !database.column.is_empty()),
                ("create_table", !database.create_table.is_empty()),
            ]);
        } else {
            let (files, tables) =
                self.iceberg().ok_or_else(|| SpecError::new("copy", "needs PostgreSQL or Iceberg"))?;
            require("drops", !copy.drops, "applies only to PostgreSQL")?;
            for text in &tables.partition_by {
                let is_shared = PARTITION_COLUMNS.contains(&PartitionField::parse(text)?.column.as_str());
                require("partition_by", is_shared, format!("a copy takes only {}", PARTITION_COLUMNS.join(" and ")))?;
            }
            options.push(("schema", !files.schema.is_empty()));
        }
        options.into_iter().try_for_each(|(field, is_set)| require(field, !is_set, "does not apply to a database copy"))
    }
}
