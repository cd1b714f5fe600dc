//! `CREATE VIEW` and `DROP VIEW` in a transaction that has changed a table or a definition.
//!
//! In any other transaction they take effect at once, like all other DDL, because released programs may omit the
//! `COMMIT`. Here they must wait for it, because they may refer to what only this transaction sees.

use datafusion::prelude::SessionContext;
use futures::{FutureExt, future::BoxFuture};
use galoo_query::{
    assumed_types,
    views::{self, NewView, Statement},
};

use crate::{
    SessionRequest, SqlError,
    backend::define_error,
    catalog::PUBLIC,
    definitions::{Edit, duplicate},
    write::{
        Writer,
        run::{Found, Run},
        state::State,
    },
};

impl<'a> Writer<'a> {
    /// Adds a view statement to the transaction, and returns its command tag.
    pub(crate) fn define_view(self, statement: Statement) -> BoxFuture<'a, Result<&'static str, SqlError>> {
        async move {
            let tag = Run::new(self, None, None)?.define_view(statement).await;
            self.state(State::release_unchanged);
            tag
        }
        .boxed()
    }
}

impl Run<'_> {
    async fn define_view(&self, statement: Statement) -> Result<&'static str, SqlError> {
        match statement {
            Statement::Create { view, replace, if_not_exists } => {
                self.begin_definition("CREATE VIEW", &view.name).await?;
                if !if_not_exists || self.definitions()?.view(&view.name).is_none() {
                    self.create_view(view, replace).await?;
                }
                Ok("CREATE VIEW")
            }
            Statement::Drop { names, if_exists, cascade } => {
                self.begin_definition("DROP VIEW", &names.join(", ")).await?;
                if let Some(edit) = self.definitions()?.drop_views(names, if_exists, cascade)? {
                    self.add_edit(edit)?;
                }
                Ok("DROP VIEW")
            }
        }
    }

    async fn create_view(&self, new: NewView, replace: bool) -> Result<(), SqlError> {
        let is_view = self.definitions()?.view(&new.name).is_some();
        if !is_view && !matches!(self.find(Some(PUBLIC), &new.name).await?, Found::Missing) {
            return Err(duplicate(&new.name));
        }

        let new = NewView { query: crate::plain_form(new.query), ..new };
        let context = self.view_context().await?;
        let view = views::plan(&context, &new).await.map_err(define_error)?;
        let warnings = assumed_types::warnings(&context.state());
        drop(context);
        self.add_edit(Edit::PutView { view, replace })?;
        self.writer.settings().writes().warn(warnings);

        if is_view {
            let context = self.view_context().await?;
            let definitions = self.definitions()?;
            views::check_readers(&context, &definitions.views, &new.name).await.map_err(define_error)?;
        }
        Ok(())
    }

    /// Returns a context with the transaction's tables and views, but without temporary and system tables.
    async fn view_context(&self) -> Result<SessionContext, SqlError> {
        let writes = self.writer.settings().writes().clone();
        let mut tables = writes.visible(None, false)?;
        tables.temp.clear();
        let has_plain_times = self.writer.settings().has_plain_times;
        let request =
            SessionRequest { scope: self.writer.scope(), tables, has_plain_times, ..SessionRequest::default() };
        self.writer.shared.backend.context(&self.writer.identity.database, request).await
    }
}
