//! Traverses sqlparser's syntax trees with one compiled copy of its tree walker.
//!
//! sqlparser's `Visit::visit` is generic over the visitor, so each visitor type, and each closure passed to one of its
//! `visit_*` functions, compiles the walker for every node type again: more than a megabyte of code. The functions here
//! behave like sqlparser's, but call the visitor through a trait object. The walker is compiled twice, for shared and
//! for mutable traversals, and only in this crate. Always use them instead of sqlparser's.
//!
//! ```text
//! visit_tree -> SyntaxNode::accept -> sqlparser's walker -> Dynamic -> Capture -> the caller's visitor
//! (generic)     (one per node type)   (one copy)                       (generic)
//! ```

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    self, Expr, ObjectName, Query, Select, Statement, TableFactor, ValueWithSpan, Visit, VisitMut, Visitor, VisitorMut,
};

/// Runs `visitor` over `node` and its descendants, and returns the value with which it breaks, if any.
pub fn visit_tree<V: Visitor>(node: &impl SyntaxNode, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut capture = Capture { visitor, break_value: None::<V::Break> };
    let _ = node.accept(&mut capture);
    capture.break_value.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// Runs `visitor` over `node` and its descendants, which it may change. Returns the value with which it breaks, if any.
pub fn visit_tree_mut<V: VisitorMut>(node: &mut impl SyntaxNode, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut capture = Capture { visitor, break_value: None::<V::Break> };
    let _ = node.accept_mut(&mut capture);
    capture.break_value.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// Calls `visit` on each expression in `node`, parents first, until it breaks.
pub fn visit_expressions<B, F>(node: &impl SyntaxNode, visit: F) -> ControlFlow<B>
where
    F: FnMut(&Expr) -> ControlFlow<B>,
{
    visit_tree(node, &mut Expressions(visit))
}

/// Calls `visit` on each expression in `node`, children first, until it breaks. A replacement is not visited.
pub fn visit_expressions_mut<B, F>(node: &mut impl SyntaxNode, visit: F) -> ControlFlow<B>
where
    F: FnMut(&mut Expr) -> ControlFlow<B>,
{
    visit_tree_mut(node, &mut Expressions(visit))
}

/// Calls `visit` on each table name in `node`, until it breaks.
pub fn visit_relations<B, F>(node: &impl SyntaxNode, visit: F) -> ControlFlow<B>
where
    F: FnMut(&ObjectName) -> ControlFlow<B>,
{
    visit_tree(node, &mut Relations(visit))
}

/// A node of a syntax tree at which a traversal can start. To start at another type, add it to `syntax_nodes!`.
pub trait SyntaxNode {
    /// Runs a type-erased visitor over this node and its descendants. Callers use [`visit_tree`].
    fn accept(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()>;

    /// Runs a type-erased mutating visitor over this node and its descendants. Callers use [`visit_tree_mut`].
    fn accept_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()>;
}

/// Implements [`SyntaxNode`]. The methods must be neither generic nor inlined, or each calling crate would compile its
/// own walker.
macro_rules! syntax_nodes {
    ($($node:ty),* $(,)?) => {$(
        impl SyntaxNode for $node {
            #[inline(never)]
            fn accept(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
                Visit::visit(self, &mut Dynamic(visitor))
            }

            #[inline(never)]
            fn accept_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
                VisitMut::visit(self, &mut DynamicMut(visitor))
            }
        }
    )*};
}

syntax_nodes!(
    ast::Distinct,
    ast::Expr,
    ast::FunctionArg,
    ast::FunctionArguments,
    ast::GroupByExpr,
    ast::JoinOperator,
    ast::LimitClause,
    ast::OrderByExpr,
    ast::Query,
    ast::Select,
    ast::SelectItem,
    ast::Statement,
    ast::TableFactor,
    ast::TableWithJoins,
    ast::Values,
    ast::With,
);

impl<T: SyntaxNode> SyntaxNode for Box<T> {
    fn accept(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
        T::accept(self, visitor)
    }

    fn accept_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
        T::accept_mut(self, visitor)
    }
}

impl<T: SyntaxNode> SyntaxNode for Option<T> {
    fn accept(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
        self.iter().try_for_each(|node| node.accept(visitor))
    }

    fn accept_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
        self.iter_mut().try_for_each(|node| node.accept_mut(visitor))
    }
}

impl<T: SyntaxNode> SyntaxNode for Vec<T> {
    fn accept(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
        self.iter().try_for_each(|node| node.accept(visitor))
    }

    fn accept_mut(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
        self.iter_mut().try_for_each(|node| node.accept_mut(visitor))
    }
}

/// The only visitor type for which sqlparser's walker is compiled.
struct Dynamic<'a>(&'a mut dyn Visitor<Break = ()>);

/// The only mutating visitor type for which sqlparser's walker is compiled.
struct DynamicMut<'a>(&'a mut dyn VisitorMut<Break = ()>);

/// Stores the value with which a visitor breaks, so that the walker does not depend on its type.
struct Capture<'a, V, B> {
    visitor: &'a mut V,
    break_value: Option<B>,
}

/// Forwards each hook through the adapters. Every hook has an empty default, so an omitted one would compile and never
/// be called. The lint reports a hook that a new version of sqlparser adds.
macro_rules! forward_hooks {
    ($($hook:ident($node:ty)),* $(,)?) => {
        #[warn(clippy::missing_trait_methods)]
        impl Visitor for Dynamic<'_> {
            type Break = ();

            $(fn $hook(&mut self, node: &$node) -> ControlFlow<()> {
                self.0.$hook(node)
            })*
        }

        #[warn(clippy::missing_trait_methods)]
        impl VisitorMut for DynamicMut<'_> {
            type Break = ();

            $(fn $hook(&mut self, node: &mut $node) -> ControlFlow<()> {
                self.0.$hook(node)
            })*
        }

        impl<B, V: Visitor<Break = B>> Visitor for Capture<'_, V, B> {
            type Break = ();

            $(fn $hook(&mut self, node: &$node) -> ControlFlow<()> {
                self.visitor.$hook(node).map_break(|value| self.break_value = Some(value))
            })*
        }

        impl<B, V: VisitorMut<Break = B>> VisitorMut for Capture<'_, V, B> {
            type Break = ();

            $(fn $hook(&mut self, node: &mut $node) -> ControlFlow<()> {
                self.visitor.$hook(node).map_break(|value| self.break_value = Some(value))
            })*
        }
    };
}

forward_hooks!(
    pre_visit_statement(Statement),
    post_visit_statement(Statement),
    pre_visit_query(Query),
    post_visit_query(Query),
    pre_visit_select(Select),
    post_visit_select(Select),
    pre_visit_table_factor(TableFactor),
    post_visit_table_factor(TableFactor),
    pre_visit_relation(ObjectName),
    post_visit_relation(ObjectName),
    pre_visit_expr(Expr),
    post_visit_expr(Expr),
    pre_visit_value(ValueWithSpan),
    post_visit_value(ValueWithSpan),
);

/// Calls a closure on each expression.
struct Expressions<F>(F);

impl<B, F: FnMut(&Expr) -> ControlFlow<B>> Visitor for Expressions<F> {
    type Break = B;

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<B> {
        (self.0)(expr)
    }
}

impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Expressions<F> {
    type Break = B;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
        (self.0)(expr)
    }
}

/// Calls a closure on each table name.
struct Relations<F>(F);

impl<B, F: FnMut(&ObjectName) -> ControlFlow<B>> Visitor for Relations<F> {
    type Break = B;

    fn pre_visit_relation(&mut self, relation: &ObjectName) -> ControlFlow<B> {
        (self.0)(relation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(sql: &str) -> Statement {
        crate::limits::parser(sql).unwrap().parse_statement().unwrap()
    }

    /// Records the name of each hook that is called.
    #[derive(Default)]
    struct Recorder(Vec<&'static str>);

    /// Implements the hooks of [`Recorder`], and lists them in `HOOKS`.
    macro_rules! record_hooks {
        ($($hook:ident($node:ty)),* $(,)?) => {
            const HOOKS: &[&str] = &[$(stringify!($hook)),*];

            impl Visitor for Recorder {
                type Break = ();

                $(fn $hook(&mut self, _: &$node) -> ControlFlow<()> {
                    self.0.push(stringify!($hook));
                    ControlFlow::Continue(())
                })*
            }

            impl VisitorMut for Recorder {
                type Break = ();

                $(fn $hook(&mut self, _: &mut $node) -> ControlFlow<()> {
                    self.0.push(stringify!($hook));
                    ControlFlow::Continue(())
                })*
            }
        };
    }

    // In the order in which `SELECT 1 FROM events` reaches them.
    record_hooks!(
        pre_visit_statement(Statement),
        pre_visit_query(Query),
        pre_visit_select(Select),
        pre_visit_expr(Expr),
        pre_visit_value(ValueWithSpan),
        post_visit_value(ValueWithSpan),
        post_visit_expr(Expr),
        pre_visit_table_factor(TableFactor),
        pre_visit_relation(ObjectName),
        post_visit_relation(ObjectName),
        post_visit_table_factor(TableFactor),
        post_visit_select(Select),
        post_visit_query(Query),
        post_visit_statement(Statement),
    );

    #[test]
    fn both_adapters_forward_every_hook() {
        let mut statement = parse("SELECT 1 FROM events");

        let mut shared = Recorder::default();
        assert!(visit_tree(&statement, &mut shared).is_continue());
        assert_eq!(shared.0, HOOKS);

        let mut mutable = Recorder::default();
        assert!(visit_tree_mut(&mut statement, &mut mutable).is_continue());
        assert_eq!(mutable.0, HOOKS);
    }

    #[test]
    fn a_break_stops_the_traversal_and_returns_its_value() {
        let mut statements = vec![parse("SELECT a + b FROM events, state"), parse("SELECT c FROM players")];

        let parent = visit_expressions(&statements, |expr| ControlFlow::Break(expr.to_string()));
        assert_eq!(parent.break_value().as_deref(), Some("a + b"));

        let child = visit_expressions_mut(&mut statements, |expr| ControlFlow::Break(expr.to_string()));
        assert_eq!(child.break_value().as_deref(), Some("a"));

        let table = visit_relations(&statements, |name| ControlFlow::Break(name.to_string()));
        assert_eq!(table.break_value().as_deref(), Some("events"));
    }
}
