//! Inlines named windows. DataFusion ignores the name in `OVER (w ORDER BY x)`, and resolves `OVER w` only in the
//! select list.

use std::{collections::HashMap, mem};

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        Expr, Ident, NamedWindowDefinition, NamedWindowExpr, OrderByExpr, Select, WindowSpec, WindowType,
    },
};
use galoo_pgtypes::sqlstate;

use super::{
    build::Builder,
    tree::{self, error},
};
use crate::dialect::syntax::spelled;

pub(super) fn inline(select: &mut Select, keys: &mut Vec<OrderByExpr>, build: &Builder) -> Result<()> {
    let mut windows = Windows { named: HashMap::new(), build };
    for NamedWindowDefinition(name, definition) in mem::take(&mut select.named_window) {
        let window = match definition {
            NamedWindowExpr::NamedWindow(other) => windows.get(&other)?,
            NamedWindowExpr::WindowSpec(mut window) => windows.complete(&mut window).map(|()| window)?,
        };
        if windows.named.insert(spelled(&name), window).is_some() {
            return Err(error(sqlstate::WINDOWING_ERROR, format!("window \"{}\" is already defined", spelled(&name))));
        }
    }
    tree::walk(&mut select.projection, |expr| windows.resolve(expr))?;
    tree::walk(&mut select.distinct, |expr| windows.resolve(expr))?;
    tree::walk(&mut select.qualify, |expr| windows.resolve(expr))?;
    tree::walk(keys, |expr| windows.resolve(expr))
}

struct Windows<'a> {
    named: HashMap<String, WindowSpec>,
    build: &'a Builder,
}

impl Windows<'_> {
    fn get(&self, name: &Ident) -> Result<WindowSpec> {
        let name = spelled(name);
        let window = self
            .named
            .get(&name)
            .ok_or_else(|| error(sqlstate::UNDEFINED_OBJECT, format!("window \"{name}\" does not exist")))?;
        self.build.copy(window)
    }

    /// Adds the clauses of the window that `window` extends.
    fn complete(&self, window: &mut WindowSpec) -> Result<()> {
        let Some(name) = window.window_name.take() else { return Ok(()) };
        let base = self.get(&name)?;
        let overrides_order = !window.order_by.is_empty() && !base.order_by.is_empty();
        if !window.partition_by.is_empty() || overrides_order || base.window_frame.is_some() {
            let message = format!("cannot override the partitioning, order or frame of window \"{}\"", spelled(&name));
            return Err(error(sqlstate::WINDOWING_ERROR, message));
        }
        window.partition_by = base.partition_by;
        window.order_by.extend(base.order_by);
        Ok(())
    }

    fn resolve(&self, expr: &mut Expr) -> Result<bool> {
        if let Expr::Function(function) = expr {
            match &mut function.over {
                Some(WindowType::NamedWindow(name)) => function.over = Some(WindowType::WindowSpec(self.get(name)?)),
                Some(WindowType::WindowSpec(window)) => self.complete(window)?,
                None => {}
            }
        }
        Ok(true)
    }
}
