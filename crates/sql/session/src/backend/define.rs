//! DDL for rollups, views and game metrics, which are a predefined set of rollups and views.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::SelectItem;
use galoo_node::NodeError;
use galoo_pgtypes::sqlstate;
use galoo_proto::{ClusterVersion, meta::ViewDefinition, rollup::Rollup};
use galoo_query::{
    ReadSnapshot, assumed_types, entity_kinds,
    metrics::{self, MetricObject},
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
        DefineError::View(_) => sqlstate::INVALID_TABLE_DEFINITION,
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
    /// Executes a DDL statement. Returns `None` if Galoo does not support the statement.
    pub(super) async fn define_any(&self, game: &str, sql: &str) -> Result<Option<Defined>, SqlError> {
        let mut warnings = Warnings::new();
        let tag = if let Some(statement) = metrics::Statement::parse(sql).map_err(define_error)? {
            match statement {
                metrics::Statement::Create(_) => {
                    let context = self.context_of(game, self.read_snapshot(game, None).await?)?;
                    let resolved = metrics::Statement::resolve(&context, sql).await.map_err(define_error)?;
                    drop(context);
                    let Some(metrics::Statement::Create(parts)) = resolved else { return Ok(None) };
                    self.create_metrics(game, parts, &mut warnings).await?
                }
                metrics::Statement::Drop => self.drop_metrics(game).await?,
            }
        } else if let Some(statement) = entity_kinds::Statement::parse(sql).map_err(define_error)? {
            self.define_entity_kind(game, statement).await?
        } else if let Some(statement) = views::Statement::parse_in(sql, game).map_err(define_error)? {
            self.try_sync_catalog().await;
            self.define_view(game, statement, &mut warnings).await?
        } else if let Some(statement) = Statement::parse(sql).map_err(define_error)? {
            self.define_rollup(game, statement, &mut warnings).await?
        } else {
            return Ok(None);
        };
        Ok(Some(Defined { tag, warnings: warnings.into_iter().collect() }))
    }

    async fn define_rollup(
        &self,
        game: &str,
        statement: Statement,
        warnings: &mut Warnings,
    ) -> Result<&'static str, SqlError> {
        match statement {
            Statement::Create { rollup, if_not_exists } => {
                let planned = self.plan_rollup(game, &rollup, warnings).await?;
                let created = self.node.catalog().create_rollup(game, planned).await;
                passed(created, |error| if_not_exists && matches!(error, NodeError::RollupExists(_)))?;
                Ok("CREATE ROLLUP")
            }
            Statement::Alter { name, added, if_exists } => {
                match self.node.catalog().rollup(game, &name).await.map_err(|error| sql_error(&error))? {
                    Some(rollup) => self.alter_rollup(game, &rollup, &added, warnings).await?,
                    None if if_exists => {}
                    None => return Err(sql_error(&NodeError::UnknownRollup(name))),
                }
                Ok("ALTER ROLLUP")
            }
            Statement::Drop { name, if_exists } => {
                let dropped = self.node.catalog().drop_rollup(game, &name).await;
                passed(dropped, |error| if_exists && matches!(error, NodeError::UnknownRollup(_)))?;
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
        let context = self.context_of(game, self.read_snapshot(game, None).await?)?;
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

    async fn plan_rollup(&self, game: &str, new: &NewRollup, warnings: &mut Warnings) -> Result<Rollup, SqlError> {
        let context = self.context_of(game, self.read_snapshot(game, None).await?)?;
        let rollup = define::plan(&context, new).await.map_err(define_error)?;
        warnings.extend(assumed_types::warnings(&context.state()));
        Ok(rollup)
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
            // Older cluster versions have no comments, and CASCADE drops no dependent view there.
            views::Statement::Drop { mut names, if_exists, .. }
                if self.node.catalog().require_relation_changes().is_err() =>
            {
                names.retain(|name| !if_exists || existing.view(name).is_some());
                self.node.catalog().drop_views(game, names).await.map_err(|error| sql_error(&error))?;
                Ok("DROP VIEW")
            }
            views::Statement::Drop { names, if_exists, cascade } => {
                // The statement must not miss a view, even if the meta group is slow.
                self.node.catalog().sync_catalog().await.map_err(|error| sql_error(&error))?;
                if self.node.meta().game(game).is_none() {
                    return Err(sql_error(&NodeError::UnknownGame(game.to_owned())));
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
        let context = self.context_of(game, snapshot.clone())?;
        let view = views::plan(&context, &new).await.map_err(define_error)?;
        warnings.extend(assumed_types::warnings(&context.state()));
        drop(context);
        let view = ViewDefinition { is_metric, ..view };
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

    /// Returns a game's rollups from this node's routing table.
    fn rollups(&self, game: &str) -> Vec<Rollup> {
        self.node.local().router().game(game).map_or_else(Vec::new, |game| game.rollups.clone())
    }

    /// Creates the rollups and views of the game metrics.
    ///
    /// Existing metric rollups are kept and views are replaced, so repeating the statement completes an interrupted
    /// run. Nothing is created if a user-defined rollup or view has one of the names, or if an existing metric rollup
    /// has different options.
    async fn create_metrics(
        &self,
        game: &str,
        parts: Vec<MetricObject>,
        warnings: &mut Warnings,
    ) -> Result<&'static str, SqlError> {
        if metrics::are_extended(&parts) {
            let required = self.node.local().require_version(ClusterVersion::V3, "this option of the game metrics");
            required.map_err(|error| sql_error(&error))?;
        }
        let known_rollups = self.rollups(game);
        let known_views = self.node.catalog().named_queries(game);
        let taken = |name: &str, detail: &str| {
            SqlError::new(sqlstate::DUPLICATE_TABLE, format!("relation {name:?} already exists {detail}"))
        };
        let mut rollups = Vec::new();
        let mut views = Vec::new();
        for part in parts {
            let name = part.name();
            let known_rollup = known_rollups.iter().find(|rollup| rollup.name == name);
            let known_view = known_views.iter().find(|view| view.name == name);
            if known_rollup.is_some_and(|rollup| !rollup.is_metric) || known_view.is_some_and(|view| !view.is_metric) {
                return Err(taken(name, "and is not one of the game metrics"));
            }
            // The basic and the extended metrics use some names for different kinds of relations.
            let is_view = matches!(part, MetricObject::View(_));
            if (is_view && known_rollup.is_some()) || (!is_view && known_view.is_some()) {
                return Err(taken(name, "with different options").with_hint("run DROP GAME METRICS first"));
            }
            match (part, known_rollup) {
                (MetricObject::View(view), _) => views.push(view),
                (MetricObject::Rollup(new), Some(rollup))
                    if rollup.statement == new.text()
                        || rollup.statement == metrics::without_player_filter(&new).text()
                        || rollup.statement == metrics::with_converting_filter(&new).text() => {}
                (MetricObject::Rollup(new), Some(_)) => {
                    return Err(taken(&new.name, "with different options").with_hint("run DROP GAME METRICS first"));
                }
                (MetricObject::Rollup(new), None) => {
                    // Version 1 has neither expressions in rollups nor the API that assigns pseudo-players.
                    let has_expressions = self.node.local().cluster_version() >= ClusterVersion::V2;
                    let new = if has_expressions { new } else { metrics::without_player_filter(&new) };
                    rollups.push(Rollup { is_metric: true, ..self.plan_rollup(game, &new, warnings).await? });
                }
            }
        }
        for rollup in rollups {
            self.node.catalog().create_rollup(game, rollup).await.map_err(|error| sql_error(&error))?;
        }
        for view in views {
            self.create_view(game, view, true, true, warnings).await?;
        }
        Ok("CREATE GAME METRICS")
    }

    /// Drops the game metrics, unless a user-defined view depends on them.
    async fn drop_metrics(&self, game: &str) -> Result<&'static str, SqlError> {
        let mut rollups = self.rollups(game);
        let views = self.node.catalog().named_queries(game);
        rollups.retain(|rollup| rollup.is_metric);
        let views: Vec<String> = views.into_iter().filter(|view| view.is_metric).map(|view| view.name).collect();
        if rollups.is_empty() && views.is_empty() {
            return Err(SqlError::new(sqlstate::UNDEFINED_TABLE, format!("game {game:?} has no game metrics")));
        }
        let tables: Vec<String> = rollups.iter().flat_map(Rollup::tables).chain(views.iter().cloned()).collect();
        if let Some(error) = self.node.catalog().dependent_view(game, &tables) {
            return Err(sql_error(&error));
        }
        self.node.catalog().drop_views(game, views).await.map_err(|error| sql_error(&error))?;
        for rollup in rollups {
            self.node.catalog().drop_rollup(game, &rollup.name).await.map_err(|error| sql_error(&error))?;
        }
        Ok("DROP GAME METRICS")
    }
}
