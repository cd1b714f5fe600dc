//! DDL for the game metrics, which are a predefined set of rollups and views.

use galoo_node::NodeError;
use galoo_pgtypes::sqlstate;
use galoo_proto::{GameId, rollup::Rollup};
use galoo_query::metrics::{self, MetricObject, Request, Statement};
use galoo_storage::rollup::{Definition, FORMAT_VERSION, definition::versions, maintain::rebuild};

use super::{NodeSql, Warnings, define_error, sql_error};
use crate::SqlError;

/// The hint for a statement that would change the options of existing metrics.
const ALTER_HINT: &str = "use ALTER GAME METRICS, or run DROP GAME METRICS first";

fn parsed(rollup: &Rollup) -> Result<Definition, SqlError> {
    Definition::parse(rollup).map_err(|error| sql_error(&NodeError::from(galoo_storage::Error::from(error))))
}

impl NodeSql {
    /// Runs a statement about the game metrics, and returns its command tag.
    pub(super) async fn define_metrics(
        &self,
        game: &str,
        request: Request,
        warnings: &mut Warnings,
    ) -> Result<&'static str, SqlError> {
        self.try_sync_catalog().await;
        let snapshot = self.read_snapshot(game, None).await?;
        let has_expired = snapshot.shards.iter().any(|shard| shard.state().events_from_ms > 0);
        let views = snapshot.views.clone();
        let context = self.context_of(game, snapshot)?;
        let resolved =
            Statement::resolve(&context, &self.rollups(game), &views, request).await.map_err(define_error)?;
        drop(context);
        match resolved {
            Statement::Create(parts) => {
                self.put_metrics(game, parts, false, warnings).await?;
                Ok("CREATE GAME METRICS")
            }
            Statement::Repeat { differing: Some(option) } => {
                let message = format!(
                    "the basic metrics of an earlier release already exist, and differ in the option {option:?} or \
                     lack its view"
                );
                Err(SqlError::new(sqlstate::DUPLICATE_TABLE, message).with_hint(metrics::REPLACE_BASIC))
            }
            Statement::Repeat { differing: None } => {
                warnings.insert(format!(
                    "the game keeps the basic metrics of an earlier release, which are slower and count the events of \
                     support tools as activity; {}",
                    metrics::REPLACE_BASIC
                ));
                Ok("CREATE GAME METRICS")
            }
            Statement::Omit(option) => {
                let message =
                    format!("the game metrics already exist with the option {option:?}, which the statement omits");
                Err(SqlError::new(sqlstate::DUPLICATE_TABLE, message).with_hint(ALTER_HINT))
            }
            Statement::Alter(parts) => {
                self.put_metrics(game, parts, true, warnings).await?;
                Ok("ALTER GAME METRICS")
            }
            Statement::Drop => {
                if self.drop_metrics(game, &[]).await?.is_empty() {
                    return Err(SqlError::new(sqlstate::UNDEFINED_TABLE, format!("game {game:?} has no game metrics")));
                }
                let lost =
                    "any metrics of expired events are gone; ALTER GAME METRICS changes options without that loss";
                warnings.extend(has_expired.then(|| lost.to_owned()));
                Ok("DROP GAME METRICS")
            }
        }
    }

    /// Returns the newest versions of a game's rollups.
    fn rollups(&self, game: &str) -> Vec<Rollup> {
        let meta = self.node.meta();
        let all = || meta.game(game).into_iter().flat_map(|record| meta.rollups(GameId(record.id)));
        all().filter(|rollup| !rollup.is_replaced(all())).cloned().collect()
    }

    /// Creates the rollups and views of the game metrics, or with `may_alter` changes them.
    ///
    /// Unchanged rollups stay and views are replaced, so repeating the statement completes an interrupted
    /// run. Nothing is created if a user-defined rollup or view has one of the names, or if an existing metric rollup
    /// cannot take the options.
    async fn put_metrics(
        &self,
        game: &str,
        parts: Vec<MetricObject>,
        may_alter: bool,
        warnings: &mut Warnings,
    ) -> Result<(), SqlError> {
        let names: Vec<String> = parts.iter().map(|part| part.name().to_owned()).collect();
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
            // An interrupted `DROP GAME METRICS` can leave rollups of the basic metrics, whose names are now views.
            let is_view = matches!(part, MetricObject::View(_));
            if (is_view && known_rollup.is_some()) || (!is_view && known_view.is_some()) {
                return Err(taken(name, "with different options").with_hint("run DROP GAME METRICS first"));
            }
            match (part, known_rollup) {
                (MetricObject::View(view), _) => views.push(view),
                (MetricObject::Rollup(new), Some(rollup)) if rollup.statement == new.text() => {}
                (MetricObject::Rollup(new), Some(current)) if may_alter => {
                    let planned = self.plan_rollup(game, &new, true, warnings).await?;
                    rollups.push(self.next_version(game, current, planned, warnings).await?);
                }
                (MetricObject::Rollup(new), Some(_)) => {
                    return Err(taken(&new.name, "with different options").with_hint(ALTER_HINT));
                }
                (MetricObject::Rollup(new), None) => {
                    rollups.push(self.plan_rollup(game, &new, true, warnings).await?);
                }
            }
        }
        for rollup in &rollups {
            self.node.catalog().check_rollup_format(rollup).map_err(|error| sql_error(&error))?;
        }
        if may_alter {
            let dropped = self.drop_metrics(game, &names).await?;
            warnings.extend(dropped.iter().map(|name| format!("{name:?} has been dropped with all its rows")));
        }
        for rollup in rollups {
            self.node.catalog().create_rollup(game, rollup).await.map_err(|error| sql_error(&error))?;
        }
        for view in views {
            self.create_view(game, view, true, true, warnings).await?;
        }
        Ok(())
    }

    /// Makes `planned` the successor of `current`, which continues to serve the days that have lost events to
    /// retention.
    async fn next_version(
        &self,
        game: &str,
        current: &Rollup,
        planned: Rollup,
        warnings: &mut Warnings,
    ) -> Result<Rollup, SqlError> {
        let name = &current.name;
        let before = parsed(current)?;
        let shards = self.read_snapshot(game, None).await?.shards;
        if let Some(from_ms) = rebuild::correctable_from(&shards, &before) {
            if let Some(conflict) = versions::conflict(&parsed(&planned)?, &before) {
                let message = format!("rollup {name:?} cannot keep its days whose events have expired: {conflict}");
                let hint = "run DROP GAME METRICS to start from the retained events";
                return Err(SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message).with_hint(hint));
            }
            warnings.insert(format!(
                "rollup {name:?} keeps the previous options before {from_ms} (Unix ms), because those days have lost \
                 events to retention"
            ));
        }
        Ok(Rollup { version: planned.version.max(FORMAT_VERSION), replaces: current.id, ..planned })
    }

    /// Drops the game metrics but for `retained`, unless a user-defined view depends on them. Returns the dropped
    /// names.
    async fn drop_metrics(&self, game: &str, retained: &[String]) -> Result<Vec<String>, SqlError> {
        let mut rollups = self.rollups(game);
        let views = self.node.catalog().named_queries(game);
        rollups.retain(|rollup| rollup.is_metric && !retained.contains(&rollup.name));
        let views = views.into_iter().filter(|view| view.is_metric && !retained.contains(&view.name));
        let views: Vec<String> = views.map(|view| view.name).collect();
        if rollups.is_empty() && views.is_empty() {
            return Ok(Vec::new());
        }
        let tables: Vec<String> = rollups.iter().flat_map(Rollup::tables).chain(views.iter().cloned()).collect();
        if let Some(error) = self.node.catalog().dependent_view(game, &tables) {
            return Err(sql_error(&error));
        }
        for rollup in &rollups {
            self.node
                .catalog()
                .check_rollup_is_unprotected(game, &rollup.name)
                .await
                .map_err(|error| sql_error(&error))?;
        }
        self.node.catalog().drop_views(game, views).await.map_err(|error| sql_error(&error))?;
        for rollup in rollups {
            self.node.catalog().drop_rollup(game, &rollup.name).await.map_err(|error| sql_error(&error))?;
        }
        Ok(tables)
    }
}
