//! The defaults and checks of an Iceberg table, and the syntax of its partitions.

use std::collections::BTreeSet;

use crate::kind::{require, sized, url, within};
use crate::schema::check_name;
use crate::{Delivery, Destination, Files, Format, Iceberg, SpecError, Uses, limits, secret};

/// An entry of `partition_by`, such as `day(ts)`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionField {
    /// As Iceberg's metadata spells it: `identity`, `day` or `bucket[16]`.
    pub transform: String,
    /// With dots for the members of structs.
    pub column: String,
}

impl PartitionField {
    pub fn parse(text: &str) -> Result<PartitionField, SpecError> {
        let (function, arguments) =
            text.strip_suffix(')').and_then(|call| call.split_once('(')).unwrap_or(("identity", text));
        let function = function.trim().to_ascii_lowercase();
        let width = |text: &str| text.trim().parse::<i32>().ok().filter(|width| *width > 0);
        let parsed = match (function.trim_end_matches('s'), arguments.split_once(',')) {
            (name @ ("identity" | "year" | "month" | "day" | "hour"), None) => Some((name.to_owned(), arguments)),
            // Spark and Trino differ in the order of the arguments.
            (name @ ("bucket" | "truncate"), Some((first, second))) => [(first, second), (second, first)]
                .into_iter()
                .find_map(|(number, column)| Some((format!("{name}[{}]", width(number)?), column))),
            _ => None,
        };
        let forms = "COLUMN, year(COLUMN), month(…), day(…), hour(…), bucket(N, COLUMN) or truncate(N, COLUMN)";
        let (transform, column) = parsed
            .filter(|(_, column)| !column.contains(['(', ')', ',']) && check_name(column.trim()).is_ok())
            .ok_or_else(|| SpecError::new("partition_by", format!("{text:.100?} is not {forms}")))?;
        Ok(PartitionField { transform, column: column.trim().to_owned() })
    }

    pub fn is_by_time(&self) -> bool {
        ["year", "month", "day", "hour"].contains(&&*self.transform)
    }
}

impl Delivery {
    /// The destination, if it is an Iceberg table.
    pub fn iceberg(&self) -> Option<(&Files, &Iceberg)> {
        let Some(Destination::Files(files)) = &self.destination else { return None };
        Some((files, files.iceberg.as_deref()?))
    }

    pub(crate) fn check_catalog_table(&self) -> Result<(), SpecError> {
        let Some((_, iceberg)) = self.iceberg().filter(|(_, iceberg)| !iceberg.catalog.is_empty()) else {
            return Ok(());
        };
        let has_valid_parts = iceberg.table.split('.').all(|part| check_name(part).is_ok());
        if self.copy.is_some() {
            require("catalog", has_valid_parts, "needs the copy's namespace, in place of a table's name")
        } else {
            let is_named = has_valid_parts && iceberg.table.contains('.');
            require("catalog", is_named, "needs the table's name, as NAMESPACE.TABLE")
        }
    }
}

impl Files {
    pub(crate) fn complete_iceberg(&mut self, uses: &mut Uses) -> Result<(), SpecError> {
        let Some(table) = &mut self.iceberg else { return Ok(()) };
        table.complete(uses)?;
        require("format", self.format() == Format::Parquet, "the files of an Iceberg table are Parquet")?;
        for (field, is_set) in [
            ("prefix", !self.prefix.get_or_insert_default().is_empty()),
            ("time_zone", !self.time_zone.is_empty()),
            ("extension", self.extension.is_some()),
            ("short_names", self.short_names),
            ("omit_partition_columns", self.omit_partition_columns),
            ("key_renaming", self.key_renaming.is_some()),
        ] {
            require(field, !is_set, "does not apply to Iceberg")?;
        }
        Ok(())
    }
}

impl Iceberg {
    fn complete(&mut self, uses: &mut Uses) -> Result<(), SpecError> {
        within("partition_by", self.partition_by.len(), 0..=limits::PARTITION_FIELDS_MAX)?;
        let mut seen = BTreeSet::new();
        for text in &self.partition_by {
            let field = PartitionField::parse(text)?;
            // Iceberg allows one transform by time for each column.
            let is_new = seen.insert(((!field.is_by_time()).then_some(field.transform), field.column));
            require("partition_by", is_new, format!("{text:.100?} is redundant with an earlier field"))?;
        }
        let keep_ms = *self.keep_snapshots_ms.get_or_insert(limits::KEEP_SNAPSHOTS_MS_DEFAULT);
        within("keep_snapshots_ms", keep_ms, 1_000..=limits::KEEP_SNAPSHOTS_MS_MAX)?;
        if self.catalog.is_empty() {
            require("table", self.table.is_empty(), "names an Iceberg table only in a catalog")?;
            require("oauth_url", self.oauth_url.is_empty(), "needs a catalog")?;
            require("oauth_scope", self.oauth_scope.is_empty(), "needs a catalog")?;
            return require("warehouse", self.warehouse.is_empty(), "needs a catalog");
        }
        let catalog = url("catalog", &self.catalog, &["https", "http"])?;
        require("catalog", catalog.query().is_none(), "must not have a query")?;
        sized("table", &self.table, limits::URL_BYTES_MAX)?;
        sized("warehouse", &self.warehouse, limits::URL_BYTES_MAX)?;
        sized("oauth_scope", &self.oauth_scope, limits::URL_BYTES_MAX)?;
        uses.targets.push(catalog.into());
        if !self.oauth_url.is_empty() {
            uses.targets.push(url("oauth_url", &self.oauth_url, &["https", "http"])?.into());
        }
        uses.secrets.extend([secret::TOKEN, secret::OAUTH_CLIENT_ID, secret::OAUTH_CLIENT_SECRET]);
        Ok(())
    }
}
