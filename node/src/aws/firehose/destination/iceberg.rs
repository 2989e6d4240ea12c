//! The destination Iceberg. There is no Glue to name the table's location, so it is `WAREHOUSE/DATABASE/TABLE`.

use braid_pipeline::{Delivery, Files, limits};
use serde_json::{Value, json};

use super::annotations::{BACKUP, DESTINATION};
use super::bucket::{BUFFER_MIB_MAX, Failures, describe_backup};
use super::{Draft, describe_retry, processors, read_retry_ms, replace};
use crate::aws::deliveries::{iceberg_table, split_table};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};

const BACKUP_MODES: &[(&str, bool)] = &[("FailedDataOnly", false), ("AllData", true)];
const CATALOG: &str = "CatalogConfiguration";
const TABLES: &str = "DestinationTableConfigurationList";
/// Workers always do both.
const AUTOMATIC: [&str; 2] = ["SchemaEvolutionConfiguration", "TableCreationConfiguration"];

impl Draft {
    pub(super) fn apply_iceberg(&mut self, config: &Member, mut files: Files) -> Result<Files, Fault> {
        self.apply_buffering(config, BUFFER_MIB_MAX)?;
        replace(&mut self.spec.retry_ms, read_retry_ms(config)?);
        processors::apply_without_newline(&mut self.spec, config)?;
        if !self.spec.partition_query.is_empty() {
            return Err(config
                .get(processors::MEMBER)
                .invalid("can't route records to tables: create a delivery stream for each"));
        }
        let copies = config.get("S3BackupMode").choice(BACKUP_MODES)?;
        self.apply_backup(&self.required_if_new(config.get("S3Configuration"))?, copies, Failures::InBackup)?;
        for name in AUTOMATIC {
            DESTINATION.keep(&mut self.spec, config, name).get("Enabled").only(true)?;
        }
        // Without unique keys, Firehose only appends, whatever this says.
        DESTINATION.keep(&mut self.spec, config, "AppendOnly").flag()?;

        let catalog = DESTINATION.keep(&mut self.spec, config, CATALOG);
        catalog.get("CatalogARN").text(1..=512)?;
        let location = catalog.get("WarehouseLocation");
        let current = if self.is_new { BACKUP.text(&self.spec, "Url") } else { split_table(&files)[0].to_owned() };
        let warehouse = location.text(1..=2048)?.map_or(&*current, |given| given.trim_end_matches('/'));
        if !self.is_new && warehouse != current {
            return Err(location.invalid("can't be changed: create another delivery stream"));
        }
        for table in self.required_if_new(config.get(TABLES))?.list(1..=1)? {
            let named =
                iceberg_table(warehouse, [table.get("DestinationDatabaseName"), table.get("DestinationTableName")])?;
            files = if self.is_new { named } else { Files { url: named.url, ..files } };
            apply_table(&table, &mut files)?;
        }
        Ok(files)
    }
}

fn apply_table(table: &Member, files: &mut Files) -> Result<(), Fault> {
    let (keys, errors) = (table.get("UniqueKeys"), table.get("S3ErrorOutputPrefix"));
    keys.only(json!([])).or_else(|_| keys.refuse("Braid only appends to Iceberg tables"))?;
    errors.only("").or_else(|_| errors.refuse("use the ErrorOutputPrefix of S3Configuration"))?;
    let identity = table.get("PartitionSpec").get("Identity");
    if identity.is_present() {
        let column = |field: Member| field.get("SourceName").required_text(1..=1024).map(str::to_owned);
        let columns = identity.list(0..=limits::PARTITION_FIELDS_MAX)?.into_iter().map(column);
        files.iceberg.get_or_insert_default().partition_by = columns.collect::<Result<_, _>>()?;
    }
    Ok(())
}

pub fn describe(spec: &Delivery, files: &Files) -> Value {
    let [warehouse, database, name] = split_table(files);
    let columns = files.iceberg.iter().flat_map(|table| &table.partition_by).filter(|field| !field.contains('('));
    let identity = Vec::from_iter(columns.map(|column| json!({"SourceName": column})));
    let mut description = json!({
        TABLES: [{
            "DestinationDatabaseName": database,
            "DestinationTableName": name,
            "PartitionSpec": (!identity.is_empty()).then(|| json!({"Identity": identity})),
        }],
        CATALOG: DESTINATION.get_or(spec, CATALOG, json!({"WarehouseLocation": warehouse})),
        "AppendOnly": DESTINATION.get_or(spec, "AppendOnly", false.into()),
        "RetryOptions": describe_retry(spec),
        "ProcessingConfiguration": processors::describe(spec),
        "S3BackupMode": word(BACKUP_MODES, spec.backup.is_some()),
        "S3DestinationDescription": describe_backup(spec, Failures::InBackup),
    });
    for name in AUTOMATIC {
        description[name] = json!({"Enabled": true});
    }
    description
}
