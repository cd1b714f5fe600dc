//! The system catalog that tools introspect: `pg_catalog`, its functions and its types.
//!
//! The tables come from `datafusion-pg-catalog`, but its setup function is not used, for two reasons. First, it decodes
//! 60 tables on every call, which takes tens of milliseconds; this module decodes them once per process. Second, it
//! assigns new OIDs on every call, whereas a tool looks up an OID in one statement and uses it in the next, often on
//! another connection.
//!
//! Each protocol of a node therefore caches one provider per game, which keeps OIDs stable across its connections. The
//! provider lists the tables of each statement's own context (see the `listing` module).
//! Only statements that refer to the catalog pay this cost. The `objects` module adds keys and indexes.

mod indexes;
pub(crate) mod information_schema;
mod listing;
mod object_functions;
mod objects;
mod pg_proc;
mod pg_views;
mod relation;
mod view_definitions;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use async_trait::async_trait;
use datafusion::{
    arrow::datatypes::{Schema, SchemaRef},
    catalog::{CatalogProvider, SchemaProvider},
    datasource::TableType,
    prelude::SessionContext,
};
use datafusion_pg_catalog::pg_catalog::{
    PgCatalogStaticTables,
    context::{PgCatalogContextProvider, Role},
    generate_series_arg_coercion::CoerceIntArgsToBigInt,
    oid_type_planner::PgOidTypePlanner,
};
use galoo_pgtypes::sqlstate;
use galoo_query::semantics::ExtraTypes;

use self::{
    indexes::{Declared, IndexOids, Listed},
    information_schema::{INFORMATION_SCHEMA, InformationSchema, KeyViews},
    listing::Database,
    objects::Objects,
    pg_views::{PgCatalog, Public},
};
use crate::{
    Shared, SqlError,
    columns::{portable_type, wire_type},
    functions,
    session::{Identity, Settings},
};

/// The schema of a game's own tables.
pub(crate) const PUBLIC: &str = "public";

const PG_CATALOG: &str = "pg_catalog";

/// Databases that exist besides the games. They have a catalog but no tables, so that tools can connect and list
/// databases.
pub const EMPTY_DATABASES: &[&str] = &["postgres", "template1", "galoo"];

/// Maximum number of cached providers, one per database. At the limit the cache is cleared, and OIDs are reassigned.
const PROVIDERS_MAX: usize = 2_000;

/// The role reported as the owner of every object.
pub(crate) const OWNER: &str = "galoo";

/// The catalog providers of all databases, created on first use.
#[derive(Default)]
pub(crate) struct Catalogs {
    providers: Mutex<HashMap<String, Arc<Database>>>,
    index_oids: Mutex<IndexOids>,
}

impl Catalogs {
    /// Returns the context with the catalog, its functions and its types added.
    pub(crate) async fn install(
        &self,
        context: SessionContext,
        identity: &Identity,
        settings: &Arc<Mutex<Settings>>,
        shared: &Shared,
    ) -> Result<SessionContext, SqlError> {
        let database = identity.database.as_str();
        let inner = context
            .catalog(database)
            .ok_or_else(|| SqlError::new(sqlstate::INTERNAL_ERROR, format!("context has no catalog \"{database}\"")))?;
        let has_zoned_times = galoo_query::QuerySettings::has_zoned_times(&context.state_ref().read());
        let (own, listed) = list(&inner, has_zoned_times).await?;
        let tables = self.database(database)?.tables(identity.access.visible_games(shared.backend.games()), &own);
        let declared = shared.backend.node().map(|node| Declared::read(node, database)).unwrap_or_default();
        let objects = Objects::read(database, tables.as_ref(), listed, declared, &self.index_oids).await?;
        let definitions = view_definitions::definitions_of(&context);
        let search_path = settings.lock().unwrap_or_else(PoisonError::into_inner).search_path(&identity.user);
        let schemas = search_path.existing(&definitions.namespace.schemas);
        let objects = Arc::new(objects.with_search_path(&schemas));
        object_functions::register(&context, &objects);
        let tables = Arc::new(view_definitions::Described::new(tables, &definitions, &own, &objects.oids()));
        tables.register_functions(&context);
        let information = Arc::new(InformationSchema::new(database, own, definitions));
        let settings_here = settings.lock().unwrap_or_else(PoisonError::into_inner).all();
        let information = Arc::new(KeyViews { other: information, objects: objects.clone() });
        let pg_catalog = Arc::new(PgCatalog {
            tables,
            objects,
            settings: settings_here,
            activity: shared.activity.clone(),
            access: identity.access.clone(),
        });
        let catalog = Arc::new(LayeredCatalog { inner, pg_catalog, information });

        context.state_ref().write().config_mut().set_extension(Arc::new(ExtraTypes(Arc::new(PgOidTypePlanner))));
        // DataFusion's own information_schema would shadow the one of the catalog.
        context.state_ref().write().config_mut().options_mut().catalog.information_schema = false;
        context.register_catalog(database, catalog);
        functions::register(&context, identity, settings, &shared.activity, &schemas);
        context.register_udtf("pg_get_keywords", static_tables()?.pg_get_keywords.clone());
        CoerceIntArgsToBigInt::widen(&context);
        Ok(context)
    }

    fn database(&self, name: &str) -> Result<Arc<Database>, SqlError> {
        let mut providers = self.providers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(database) = providers.get(name) {
            return Ok(database.clone());
        }
        if providers.len() >= PROVIDERS_MAX {
            providers.clear();
        }
        let database = Arc::new(Database::new(name)?);
        providers.insert(name.to_owned(), database.clone());
        Ok(database)
    }
}

/// Returns the tables that are identical in every database. They are decoded once per process.
fn static_tables() -> Result<Arc<PgCatalogStaticTables>, SqlError> {
    static TABLES: OnceLock<Arc<PgCatalogStaticTables>> = OnceLock::new();
    if let Some(tables) = TABLES.get() {
        return Ok(tables.clone());
    }
    let tables = Arc::new(PgCatalogStaticTables::try_new()?);
    Ok(TABLES.get_or_init(|| tables).clone())
}

/// The tables of a schema: columns and table type by table name.
pub(crate) type Tables = BTreeMap<String, (SchemaRef, TableType)>;

/// Returns `schema` with each column's type replaced by its wire type.
fn as_sent(schema: &Schema) -> SchemaRef {
    let fields = schema.fields().iter();
    let fields = fields.map(|field| {
        field.as_ref().clone().with_data_type(portable_type(&wire_type(&crate::columns::zoned_type(field))))
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Tables by schema name.
pub(crate) type Schemas = BTreeMap<String, Tables>;

/// Lists the game's own schemas and their tables, and returns the tables' providers too.
async fn list(catalog: &Arc<dyn CatalogProvider>, has_zoned_times: bool) -> Result<(Schemas, Vec<Listed>), SqlError> {
    let mut schemas = Schemas::new();
    let mut listed = Vec::new();
    for schema_name in catalog.schema_names() {
        let Some(schema) = catalog.schema(&schema_name) else { continue };
        let tables = schemas.entry(schema_name.clone()).or_default();
        for name in schema.table_names() {
            let found = match schema.table(&name).await {
                // Skip a view that no longer plans. It should fail only the queries that read it.
                Err(_) if schema.table_type(&name).await? == Some(TableType::View) => None,
                found => found?,
            };
            if let Some(table) = found {
                let columns = Arc::new(galoo_query::semantics::instants::schema_of(table.as_ref(), has_zoned_times));
                tables.insert(name.clone(), (as_sent(&columns), table.table_type()));
                listed.push(Listed { schema: schema_name.clone(), name, provider: table, columns });
            }
        }
    }
    Ok((schemas, listed))
}

/// Reports [`OWNER`] as the only role.
#[derive(Debug, Clone)]
struct Roles;

#[async_trait]
impl PgCatalogContextProvider for Roles {
    async fn roles(&self) -> Vec<String> {
        vec![OWNER.to_owned()]
    }

    async fn role(&self, name: &str) -> Option<Role> {
        Some(Role {
            name: name.to_owned(),
            is_superuser: false,
            can_login: true,
            can_create_db: false,
            can_create_role: false,
            can_create_user: false,
            can_replication: false,
            grants: Vec::new(),
            inherited_roles: Vec::new(),
        })
    }
}

/// A game's catalog, extended with `pg_catalog` and `information_schema`.
#[derive(Debug)]
struct LayeredCatalog {
    inner: Arc<dyn CatalogProvider>,
    pg_catalog: Arc<PgCatalog>,
    information: Arc<KeyViews>,
}

impl CatalogProvider for LayeredCatalog {
    fn schema_names(&self) -> Vec<String> {
        let mut names = self.inner.schema_names();
        names.retain(|name| name != PG_CATALOG && name != INFORMATION_SCHEMA);
        names.extend([PG_CATALOG.to_owned(), INFORMATION_SCHEMA.to_owned()]);
        names
    }

    fn schema(&self, name: &str) -> Option<Arc<dyn SchemaProvider>> {
        match name {
            PG_CATALOG => Some(self.pg_catalog.clone()),
            INFORMATION_SCHEMA => Some(self.information.clone()),
            PUBLIC => {
                let tables = self.inner.schema(PUBLIC)?;
                Some(Arc::new(Public { tables, fallback: self.pg_catalog.clone() }))
            }
            name => self.inner.schema(name),
        }
    }
}
