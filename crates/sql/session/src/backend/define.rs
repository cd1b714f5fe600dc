//! DDL for rollups and views.

mod game_metrics;

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::SelectItem;
use galoo_node::{NodeError, ObjectKind};
use galoo_pgtypes::sqlstate;
use galoo_proto::{meta::ViewDefinition, rollup::Rollup, topic::SYSTEM_GAME};
use galoo_query::{
    Ddl, ReadSnapshot, assumed_types,
    rollup::{
        define::{self, DefineError},
        statement::{NewRollup, Statement},
    },
    views::{self, NewView},
};

use super::node::{NodeSql, sql_error};
use crate::{
    Defined, SqlError,
    definitions::{self, Definitions},
};

/// The warnings of one statement, without repetitions.
type Warnings = BTreeSet<String>;

pub(crate) fn define_error(error: DefineError) -> SqlError {
    let code = match error {
        DefineError::Plan(failure) => return failure.into(),
        DefineError::Syntax(_) => sqlstate::SYNTAX_ERROR,
        DefineError::Name(_) => sqlstate::INVALID_NAME,
        DefineError::Unsupported(_) | DefineError::Invalid(_) => sqlstate::FEATURE_NOT_SUPPORTED,
        DefineError::View(_) | DefineError::Metrics(_) => sqlstate::INVALID_TABLE_DEFINITION,
    };
    SqlError { code, message: error.to_string(), hint: None }
}

fn passed(done: Result<(), NodeError>, is_harmless: impl Fn(&NodeError) -> bool) -> Result<(), SqlError> {
    match done {
        Err(error) if !is_harmless(&error) => Err(sql_error(&error)),
        _ => Ok(()),
    }
}

impl NodeSql {
    /// Implements [`crate::SqlBackend::define`].
    pub(super) async fn define_any(&self, game: &str, ddl: &Ddl) -> Result<Defined, SqlError> {
        if game == SYSTEM_GAME {
            return Err(sql_error(&NodeError::NotFound(ObjectKind::Game, game.to_owned())));
        }
        let mut warnings = Warnings::new();
        let tag = match ddl.clone() {
            Ddl::Metrics(request) => self.define_metrics(game, request, &mut warnings).await?,
            Ddl::EntityKind(statement) => self.define_entity_kind(game, statement).await?,
            Ddl::View(statement, _) => {
                self.try_sync_catalog().await;
                self.define_view(game, statement, &mut warnings).await?
            }
            Ddl::Rollup(statement) => self.define_rollup(game, statement, &mut warnings).await?,
        };
        Ok(Defined { tag, warnings: warnings.into_iter().collect() })
    }

    async fn define_rollup(
        &self,
        game: &str,
        statement: Statement,
        warnings: &mut Warnings,
    ) -> Result<&'static str, SqlError> {
        match statement {
            Statement::Create { rollup, if_not_exists } => {
                let planned = self.plan_rollup(game, &rollup, false, warnings).await?;
                let created = self.node.catalog().create_rollup(game, planned).await;
                passed(created, |error| if_not_exists && matches!(error, NodeError::Exists(ObjectKind::Rollup, _)))?;
                Ok("CREATE ROLLUP")
            }
            Statement::Alter { name, added, if_exists } => {
                match self.node.catalog().rollup(game, &name).await.map_err(|error| sql_error(&error))? {
                    Some(rollup) => self.alter_rollup(game, &rollup, &added, warnings).await?,
                    None if if_exists => {}
                    None => return Err(sql_error(&NodeError::NotFound(ObjectKind::Rollup, name))),
                }
                Ok("ALTER ROLLUP")
            }
            Statement::Drop { name, if_exists } => {
                let dropped = self.node.catalog().drop_rollup(game, &name).await;
                passed(dropped, |error| if_exists && matches!(error, NodeError::NotFound(ObjectKind::Rollup, _)))?;
                Ok("DROP ROLLUP")
            }
        }
    }

    async fn alter_rollup(
        &self,
        game: &str,
        rollup: &Rollup,
        added: &[SelectItem],
        warnings: &mut Warnings,
    ) -> Result<(), SqlError> {
        if rollup.is_metric {
            let message = format!("cannot alter rollup {:?} because it belongs to the game metrics", rollup.name);
            return Err(SqlError::new(sqlstate::WRONG_OBJECT_TYPE, message)
                .with_hint("define your own rollup with CREATE ROLLUP"));
        }
        let snapshot =
            ReadSnapshot { has_zoned_times: rollup.has_zoned_times, ..self.read_snapshot(game, None).await? };
        let context = self.context_of(game, snapshot)?;
        let more = define::extend(&context, rollup, added).await.map_err(define_error)?;
        warnings.extend(assumed_types::warnings(&context.state()));
        self.check_views(game, rollup, &more)?;
        self.node.catalog().create_rollup(game, more).await.map_err(|error| sql_error(&error))
    }

    /// Rejects new rollup columns that could change the result of a dependent view.
    fn check_views(&self, game: &str, rollup: &Rollup, more: &Rollup) -> Result<(), SqlError> {
        let added: Vec<_> = more.columns.iter().skip(rollup.columns.len()).map(|column| column.name.as_str()).collect();
        for view in self.node.catalog().named_queries(game) {
            let reads = |table: String| view.reads.contains(&table);
            if rollup.tables().any(reads) && views::is_changed_by(&view, &added).map_err(define_error)? {
                let message = format!(
                    "view {:?} depends on rollup {:?}, and the new columns could change its result",
                    view.name, rollup.name
                );
                let hint = "recreate the view with an explicit list of table-qualified columns";
                return Err(SqlError::new(sqlstate::DEPENDENT_OBJECTS_STILL_EXIST, message).with_hint(hint));
            }
        }
        Ok(())
    }

    async fn plan_rollup(
        &self,
        game: &str,
        new: &NewRollup,
        is_metric: bool,
        warnings: &mut Warnings,
    ) -> Result<Rollup, SqlError> {
        let mut snapshot = self.read_snapshot(game, None).await?;
        snapshot.has_zoned_times &= !is_metric;
        let context = self.context_of(game, snapshot)?;
        let rollup = define::plan(&context, new).await.map_err(define_error)?;
        warnings.extend(assumed_types::warnings(&context.state()));
        Ok(Rollup { is_metric, ..rollup })
    }

    async fn define_view(
        &self,
        game: &str,
        statement: views::Statement,
        warnings: &mut Warnings,
    ) -> Result<&'static str, SqlError> {
        let existing = Definitions::of(&self.node, game);
        match statement {
            views::Statement::Create { view, replace, if_not_exists } => {
                existing.check_schema_of_view(&view.name)?;
                if !if_not_exists || existing.view(&view.name).is_none() {
                    self.create_view(game, view, replace, false, warnings).await?;
                }
                Ok("CREATE VIEW")
            }
            views::Statement::Drop { names, if_exists, cascade } => {
                // The statement must not miss a view, even if the meta group is slow.
                self.node.catalog().sync_catalog().await.map_err(|error| sql_error(&error))?;
                if self.node.meta().game(game).is_none() {
                    return Err(sql_error(&NodeError::NotFound(ObjectKind::Game, game.to_owned())));
                }
                let mut existing = Definitions::of(&self.node, game);
                if let Some(edit) = existing.drop_views(names, if_exists, cascade)? {
                    existing.apply(&edit)?;
                    definitions::commit(&self.node, game, &[edit], Vec::new()).await?;
                }
                Ok("DROP VIEW")
            }
        }
    }

    async fn create_view(
        &self,
        game: &str,
        new: NewView,
        replace: bool,
        is_metric: bool,
        warnings: &mut Warnings,
    ) -> Result<(), SqlError> {
        let snapshot = self.read_snapshot(game, None).await?;
        let new = NewView { query: crate::plain_form(new.query), ..new };
        // The SQL of the game metrics computes with `timestamp`, and only their results become `timestamptz`.
        let has_zoned_times = snapshot.has_zoned_times;
        let context =
            self.context_of(game, ReadSnapshot { has_zoned_times: has_zoned_times && !is_metric, ..snapshot.clone() })?;
        let view = views::plan(&context, &new).await.map_err(define_error)?;
        warnings.extend(assumed_types::warnings(&context.state()));
        drop(context);
        let view = ViewDefinition { is_metric, has_zoned_times, ..view };
        if replace {
            self.check_readers(game, snapshot, &view).await?;
        }
        self.node.catalog().create_view(game, view, replace).await.map_err(|error| sql_error(&error))
    }

    /// Rejects a view replacement if any direct or indirect dependent view would no longer plan.
    async fn check_readers(&self, game: &str, snapshot: ReadSnapshot, new: &ViewDefinition) -> Result<(), SqlError> {
        let others = snapshot.views.iter().filter(|other| other.name != new.name).cloned();
        let views: Vec<_> = others.chain([new.clone()]).collect();
        let context = self.context_of(game, ReadSnapshot { views: views.clone().into(), ..snapshot })?;
        views::check_readers(&context, &views, &new.name).await.map_err(define_error)
    }
}
