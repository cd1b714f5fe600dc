//! Files that have values of a type that is too narrow now are written anew.

use std::collections::HashSet;

use iceberg::spec::DataFile;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

use crate::{Error, Result, Table, columns::Columns, files::DataFileWriter};

impl Table {
    /// Writes the rows of such files into others; returns the URIs of those that are replaced.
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

/// Whether a file may have values of a field. A file counts the values of every column that it has; the table's properties ask others to do so, too.
/// Of a file without any counts nothing is known.
fn may_have(file: &DataFile, field: i32) -> bool {
    match (file.value_counts().get(&field), file.null_value_counts().get(&field)) {
        (Some(values), Some(nulls)) => values > nulls,
        (None, _) => file.value_counts().is_empty(),
        _ => true,
    }
}
