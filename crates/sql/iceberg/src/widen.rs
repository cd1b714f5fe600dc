//! Rewrites the data files that hold values of a column whose type has been widened.

use std::collections::HashSet;

use iceberg::spec::DataFile;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

use crate::{Error, Result, Table, columns::Columns, files::DataFileWriter};

impl Table {
    /// Copies the rows of the affected files into `files`, and returns the URIs of the files that they replace.
    pub(crate) async fn widen(&self, columns: &Columns, files: &mut DataFileWriter<'_>) -> Result<HashSet<String>> {
        let mut replaced = HashSet::new();
        let Some(name) = columns.widened.values().next().and_then(|id| columns.schema.name_by_field_id(*id)) else {
            return Ok(replaced);
        };
        let changed = || Error::Changed(name.to_owned());
        for manifest in self.manifests().await? {
            let entries = self.entries(&manifest).await?;
            let wanted: Vec<_> = entries.iter().filter(|entry| entry.is_alive()).collect();
            if !wanted.is_empty() && !self.is_ours(&manifest)? {
                return Err(changed());
            }
            for entry in wanted {
                if !columns.widened.keys().any(|id| may_have(&entry.data_file, *id)) {
                    continue;
                }
                let uri = entry.file_path();
                for batch in ParquetRecordBatchReaderBuilder::try_new(self.fetch(uri).await?)?.build()? {
                    files.write(&columns.renew(&batch?)?.ok_or_else(changed)?).await?;
                }
                replaced.insert(uri.to_owned());
            }
        }
        Ok(replaced)
    }
}

/// Returns whether a file may hold non-null values of a field.
///
/// Galoo records value counts for every column of a file, and a table property asks other writers to do the same. A
/// file without any counts may hold any field.
fn may_have(file: &DataFile, field: i32) -> bool {
    match (file.value_counts().get(&field), file.null_value_counts().get(&field)) {
        (Some(values), Some(nulls)) => values > nulls,
        (None, _) => file.value_counts().is_empty(),
        _ => true,
    }
}
