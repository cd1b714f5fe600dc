//! Rewrites the data files that hold removed rows, or values of a column whose type has been widened.

use std::collections::HashSet;

use arrow::{array::BooleanArray, compute::filter_record_batch};
use iceberg::spec::DataFile;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

use crate::{Error, Removal, Result, Table, columns::Columns, files::DataFileWriter};

impl Table {
    /// Copies the remaining rows of the affected files into `files`, and returns the URIs of the files that they
    /// replace.
    pub(crate) async fn rewrite(
        &self,
        columns: &Columns,
        removal: &Removal,
        files: &mut DataFileWriter<'_>,
    ) -> Result<HashSet<String>> {
        let mut replaced = HashSet::new();
        let widened = columns.widened.values().next().and_then(|id| columns.schema.name_by_field_id(*id));
        if widened.is_none() && removal.rows.is_empty() {
            return Ok(replaced);
        }
        let changed = || widened.map_or(Error::Foreign, |name| Error::Changed(name.to_owned()));
        for manifest in self.manifests().await? {
            let entries = self.entries(&manifest).await?;
            let wanted: Vec<_> = entries.iter().filter(|entry| entry.is_alive()).collect();
            if !wanted.is_empty() && !self.is_ours(&manifest)? {
                return Err(changed());
            }
            for entry in wanted {
                let uri = entry.file_path();
                let removed = removal.rows.get(uri);
                if removed.is_none() && !columns.widened.keys().any(|id| may_have(&entry.data_file, *id)) {
                    continue;
                }

                // Removals are frequent. If they combined files, each would rewrite more rows than the one before.
                if removed.is_some() {
                    files.end_all().await?;
                }
                let mut first = 0;
                for batch in ParquetRecordBatchReaderBuilder::try_new(self.fetch(uri).await?)?.build()? {
                    let mut batch = batch?;
                    let positions = first..first + batch.num_rows() as u64;
                    first = positions.end;
                    if let Some(removed) = removed {
                        let stays: Vec<bool> = positions.map(|position| !removed.contains(position)).collect();
                        batch = filter_record_batch(&batch, &BooleanArray::from(stays))?;
                    }
                    files.write(&columns.renew(&batch)?.ok_or_else(changed)?).await?;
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
