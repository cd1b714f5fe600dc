//! Declarations of indexes on player state.

use galoo_proto::index::{self as proto, CreateIndexRequest, DropIndexRequest, ListIndexesRequest};
use tonic::Code;

use super::Build;
use crate::game::{Error, Game, Result, non_empty, owned_names};

/// The definition of an ordered index. A row has an entry while each of the columns has a value other than null.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexDefinition {
    /// 1 to 63 ASCII letters, digits, underscores and hyphens.
    pub name: String,
    /// 1 to 4 columns.
    pub columns: Vec<IndexColumn>,
    /// Whether no two entries may have the same values.
    pub unique: bool,
    /// Whether strings that differ only in the case of their letters are equal.
    pub ignore_case: bool,
    /// Only rows whose id starts with this prefix are indexed.
    pub id_prefix: String,
}

impl IndexDefinition {
    /// Defines an index on all rows that allows equal values.
    pub fn new(name: &str, columns: impl IntoIterator<Item = IndexColumn>) -> Self {
        let columns = columns.into_iter().collect();
        Self { name: name.to_owned(), columns, unique: false, ignore_case: false, id_prefix: String::new() }
    }

    /// Rejects a write that would repeat the values of another entry, with
    /// [`Reason::UniqueViolated`](crate::game::Reason::UniqueViolated).
    pub fn unique(self) -> Self {
        Self { unique: true, ..self }
    }

    /// Ignores the case of Latin, Greek, Cyrillic and Armenian letters.
    pub fn ignore_case(self) -> Self {
        Self { ignore_case: true, ..self }
    }

    /// Indexes only the rows whose id starts with `prefix`, such as the entities of one kind.
    pub fn with_id_prefix(self, prefix: &str) -> Self {
        Self { id_prefix: prefix.to_owned(), ..self }
    }

    fn into_proto(self) -> proto::Index {
        let Self { name, columns, unique, ignore_case, id_prefix } = self;
        let columns = columns.into_iter().map(IndexColumn::into_proto).collect();
        proto::Index { name, columns, unique, ignore_case, id_prefix, id: 0 }
    }

    fn from_proto(index: proto::Index) -> Self {
        let proto::Index { name, columns, unique, ignore_case, id_prefix, .. } = index;
        let columns = columns.into_iter().map(IndexColumn::from_proto).collect();
        Self { name, columns, unique, ignore_case, id_prefix }
    }
}

/// The source of one value of an index's entries.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexColumn {
    /// The column family.
    pub family: String,
    /// The cell. If it is `None`, each cell of the family has its own entry.
    pub qualifier: Option<String>,
    /// The member names that lead from the cell's JSON object to the value. If it is empty, the cell itself is indexed.
    pub path: Vec<String>,
}

impl IndexColumn {
    /// Indexes one cell of each row.
    pub fn cell(family: &str, qualifier: &str) -> Self {
        Self { family: family.to_owned(), qualifier: Some(qualifier.to_owned()), path: Vec::new() }
    }

    /// Gives each cell of a family its own entry. All columns of the index must then be of this kind and this family.
    pub fn each_cell(family: &str) -> Self {
        Self { family: family.to_owned(), qualifier: None, path: Vec::new() }
    }

    /// Indexes a member of the cell's JSON object, at a depth of up to 8 names.
    pub fn with_path(self, names: &[impl AsRef<str>]) -> Self {
        Self { path: owned_names(names), ..self }
    }

    fn into_proto(self) -> proto::Column {
        proto::Column { family: self.family, qualifier: self.qualifier.unwrap_or_default(), path: self.path }
    }

    fn from_proto(column: proto::Column) -> Self {
        Self { family: column.family, qualifier: non_empty(column.qualifier), path: column.path }
    }
}

/// A declared index and the state of its build.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStatus {
    /// The definition.
    pub definition: IndexDefinition,
    /// Whether the index has been built from the existing cells. Until then, queries fail.
    pub ready: bool,
    /// Up to 10 pairs of entries whose equal values keep a unique index from becoming ready.
    pub duplicates: Vec<Vec<IndexLocation>>,
}

/// The origin of an index's entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexLocation {
    /// The player.
    pub player_id: String,
    /// The cell's qualifier, in an index on each cell of a family.
    pub qualifier: Option<String>,
}

impl IndexLocation {
    fn from_proto(location: proto::Location) -> Self {
        Self { player_id: location.player_id, qualifier: non_empty(location.qualifier) }
    }
}

impl IndexStatus {
    fn from_proto(status: proto::IndexStatus) -> Self {
        let locations = |duplicate: proto::Duplicate| -> Vec<IndexLocation> {
            duplicate.entries.into_iter().map(IndexLocation::from_proto).collect()
        };
        Self {
            definition: IndexDefinition::from_proto(status.index.unwrap_or_default()),
            ready: status.ready,
            duplicates: status.duplicates.into_iter().map(locations).collect(),
        }
    }
}

impl Build for IndexStatus {
    fn name(&self) -> &str {
        &self.definition.name
    }

    fn is_ready(&self) -> Result<bool> {
        let Some(duplicate) = self.duplicates.first() else { return Ok(self.ready) };
        let rows: Vec<String> = duplicate.iter().map(|location| format!("{:?}", location.player_id)).collect();
        let message = format!(
            "unique index {:?} is not ready, because {} have the same value; change one of them",
            self.definition.name,
            rows.join(" and ")
        );
        Err(Error::status(Code::FailedPrecondition, message))
    }
}

impl Game {
    /// Creates an index, unless it exists with this definition, and waits until it is ready.
    ///
    /// Another definition of that name fails with the code `already_exists`. If existing rows violate a unique index,
    /// the code is `failed_precondition`, and at the client's deadline it is `unavailable`. In both cases the index
    /// stays declared and its build continues.
    ///
    /// ```no_run
    /// use galoo_client::game::{IndexColumn, IndexDefinition};
    ///
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// let names = IndexDefinition::new("names", [IndexColumn::cell("account", "name")]);
    /// game.declare_index(names.unique().ignore_case()).await?;
    ///
    /// let columns = ["item", "price"].map(|member| IndexColumn::each_cell("offer").with_path(&[member]));
    /// game.declare_index(IndexDefinition::new("offers", columns)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn declare_index(&self, definition: IndexDefinition) -> Result<IndexStatus> {
        let request = CreateIndexRequest { game: self.name().to_owned(), index: Some(definition.into_proto()) };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.create_index(request).await });
        let response = pending.await.map_err(Error::of_idempotent_write)?;
        let status = response.status.ok_or(crate::Error::Malformed("CreateIndex returned no index"))?;
        self.wait_until_ready(IndexStatus::from_proto(status), || self.indexes()).await
    }

    /// Lists the game's indexes on state, sorted by name.
    pub async fn indexes(&self) -> Result<Vec<IndexStatus>> {
        let request = ListIndexesRequest { game: self.name().to_owned() };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.list_indexes(request).await });
        Ok(pending.await?.indexes.into_iter().map(IndexStatus::from_proto).collect())
    }

    /// Drops an index. Its cells remain. Returns false if it does not exist, or if an interrupted attempt dropped it.
    pub async fn drop_index(&self, name: &str) -> Result<bool> {
        let request = DropIndexRequest { game: self.name().to_owned(), name: name.to_owned() };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.drop_index(request).await });
        match pending.await.map_err(Error::of_idempotent_write) {
            Ok(_) => Ok(true),
            // An unknown game has the same code, but also fails the list.
            Err(error) if error.has_status(Code::NotFound) => self.indexes().await.map(|_| false),
            Err(error) => Err(error),
        }
    }
}
