//! Executes the statements about topics, sources, sinks and alerts.

use galoo_node::{NodeError, ObjectKind};
use galoo_pgtypes::sqlstate;
use galoo_proto::pipes::{
    DropPipeRequest, Pipe, PipeKind, SetPipePausedRequest, Sink, pipe::Definition, sink::Destination,
};

use super::{
    destinations,
    node::{NodeSql, sql_error},
};
use crate::{
    SqlError, parse,
    pipes::{Action, PipeChange, filter},
};

impl NodeSql {
    pub(super) async fn apply_pipe_change(&self, game: &str, change: &PipeChange) -> Result<(), SqlError> {
        let (node, PipeChange { name, is_conditional, action }) = (&self.node, change);
        let changed = match action {
            Action::CreateTopic(settings) => node.catalog().create_topic(name, *settings).await.map(drop),
            Action::AlterTopic(settings) => node.catalog().alter_topic(name, *settings).await.map(drop),
            Action::DropTopic => match node.catalog().drop_topic(name).await {
                Err(NodeError::InvalidState(message)) if node.meta().pipes().any(|pipe| pipe.topic() == Some(name)) => {
                    return Err(SqlError::new(sqlstate::DEPENDENT_OBJECTS_STILL_EXIST, message));
                }
                dropped => dropped.map(drop),
            },
            Action::Create(kind, definition) => {
                // The checks of the definition depend on the game's data, so they can fail for a pipe that exists.
                if *is_conditional && self.stored_pipe(game, *kind, name).await?.is_some() {
                    return Ok(());
                }
                let mut definition = Definition::clone(definition);
                if let Definition::Sink(sink) = &mut definition {
                    self.resolve_sink(game, sink).await?;
                }
                let game_name = game.to_owned();
                let definition = Some(definition);
                let pipe = Pipe { game: game_name, name: name.clone(), definition, ..Pipe::default() };
                return match galoo_pipes::create(node, pipe).await {
                    Err(NodeError::Exists(ObjectKind::Pipe(_), _))
                        if *is_conditional && self.stored_pipe(game, *kind, name).await?.is_some() =>
                    {
                        Ok(())
                    }
                    created => created.map(drop).map_err(|error| sql_error(&error)),
                };
            }
            Action::TrackFamily(retention_ms) => node.catalog().track_family(game, name, *retention_ms).await.map(drop),
            Action::SetPaused(kind, paused) => {
                let game = game.to_owned();
                let name = name.clone();
                let kind = (*kind).into();
                galoo_pipes::set_paused(node, SetPipePausedRequest { game, name, kind, paused: *paused })
                    .await
                    .map(drop)
            }
            Action::Alter(kind, options) => match self.stored_pipe(game, *kind, name).await? {
                Some(mut pipe) => {
                    parse::pipes::alter(&mut pipe.definition, options.clone())?;
                    galoo_pipes::alter(node, pipe).await
                }
                None => Err(NodeError::NotFound(ObjectKind::Pipe(*kind), name.clone())),
            },
            Action::Drop(kind) => {
                let game = game.to_owned();
                let name = name.clone();
                let kind = (*kind).into();
                galoo_pipes::drop_pipe(node, DropPipeRequest { game, name, kind }).await.map(drop)
            }
        };
        match changed {
            Err(
                NodeError::Exists(ObjectKind::Topic, _)
                | NodeError::NotFound(ObjectKind::Topic, _)
                | NodeError::NotFound(ObjectKind::Pipe(_), _),
            ) if *is_conditional => Ok(()),
            changed => changed.map_err(|error| sql_error(&error)),
        }
    }

    async fn stored_pipe(&self, game: &str, kind: PipeKind, name: &str) -> Result<Option<Pipe>, SqlError> {
        self.node.catalog().refresh_meta().await.map_err(|error| sql_error(&error))?;
        Ok(self.node.meta().pipe(game, name).filter(|pipe| pipe.is(kind)).map(|pipe| Pipe::clone(pipe)))
    }

    /// Checks the location of a sink's files, and converts its condition to a filter.
    async fn resolve_sink(&self, game: &str, sink: &mut Sink) -> Result<(), SqlError> {
        if let Some(Destination::Files(files)) = &sink.destination {
            let reworded =
                |error: SqlError| SqlError { message: error.message.replacen("COPY TO", "TO FILES", 1), ..error };
            destinations::open(&files.location, &self.copies).map_err(reworded)?;
        }
        if !sink.filter_text.is_empty() {
            let observed = self.node.catalog().properties(game).await.map_err(|error| sql_error(&error))?;
            sink.filter = Some(filter::convert(&sink.filter_text, &observed.properties)?);
        }
        Ok(())
    }
}
