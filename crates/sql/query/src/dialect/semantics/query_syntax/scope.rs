//! The columns that a `FROM` clause provides, and the references that depend on them: `*`, the merged columns of
//! `USING`, and whole rows.
//!
//! DataFusion keeps both columns of `USING`, and lets an unqualified name or `*` pick one of them whatever the join
//! type. Such references are therefore replaced by the column that is never padded with nulls, or by a `coalesce`.

mod whole_rows;

use std::mem;

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        BinaryOperator, Distinct, Expr, JoinConstraint, JoinOperator, ObjectName, OrderByExpr, OrderByOptions, Select,
        SelectItem, SelectItemQualifiedWildcardKind, WildcardAdditionalOptions,
    },
};

pub(super) use self::whole_rows::whole_row;
use super::{
    build::{self, Builder},
    names::Taken,
    tree::{self, unsupported},
};
use crate::visit::SyntaxNode;

/// The columns of a wider result are treated as unknown. `SELECT *, *` doubles their number at each level.
const COLUMNS_MAX: usize = 8_192;

const UNKNOWN_MERGE: &str = "an outer join with USING or NATURAL that does not show which table has the column \
    (use ON, and qualify the columns)";

/// The known columns of a table or query.
#[derive(Clone, Default)]
pub(super) struct Columns {
    /// The names in order, with `None` for a name that DataFusion chooses.
    pub(super) names: Vec<Option<String>>,
    /// Whether `names` has an entry for each column.
    pub(super) is_complete: bool,
    /// The generated columns at the end, which `*` must omit.
    pub(super) extra: Vec<String>,
    /// The columns by which the query sorts its rows. Empty if it does not, or if a key is not a column.
    pub(super) order: Vec<(String, OrderByOptions)>,
    /// The primary key of a stored table. Empty if there is none.
    pub(super) key: Vec<String>,
}

impl Columns {
    pub(super) fn of(names: impl IntoIterator<Item = String>) -> Self {
        Self { names: names.into_iter().map(Some).collect(), is_complete: true, ..Self::default() }
    }

    /// Returns the names if all are known.
    fn all_names(&self) -> Option<Vec<String>> {
        if self.is_complete { self.names.iter().cloned().collect() } else { None }
    }

    /// Returns a select list of all columns, by name if possible.
    pub(super) fn items(&self) -> Vec<SelectItem> {
        let item = |name: &String| SelectItem::UnnamedExpr(build::column(name));
        self.all_names().map_or_else(|| vec![build::wildcard()], |names| names.iter().map(item).collect())
    }
}

#[derive(Clone)]
pub(super) struct Relation {
    /// The qualifier of the columns. A subquery without an alias has none.
    path: Option<ObjectName>,
    pub(super) columns: Columns,
    /// The columns that `USING` has merged.
    merged: Vec<String>,
    /// The generated column that is null only in the rows that an outer join adds.
    marker: Option<String>,
}

impl Relation {
    pub(super) fn name(&self) -> Option<String> {
        self.path.as_ref().and_then(tree::last_name)
    }

    fn has(&self, name: &str) -> bool {
        self.columns.names.iter().flatten().chain(&self.columns.extra).any(|column| column == name)
    }

    /// Returns the item that stands for this relation's part of `*`.
    fn wildcard(&self) -> Option<SelectItem> {
        let kind = SelectItemQualifiedWildcardKind::ObjectName(self.path.clone()?);
        Some(SelectItem::QualifiedWildcard(kind, build::except(self.merged.iter().chain(&self.columns.extra))))
    }
}

#[derive(Clone)]
enum Part {
    Relation(Box<Relation>),
    /// A column of `USING`, with its value.
    Merged(String, Box<Expr>),
}

#[derive(Clone, Default)]
pub(super) struct Scope {
    /// The relations and merged columns, in the order of `*`.
    parts: Vec<Part>,
    /// Whether a join hides columns of `parts` in a way that is not known.
    is_opaque: bool,
    /// Whether DataFusion's expansion of `*` can have wrong values.
    is_wildcard_wrong: bool,
    /// The merged columns whose value could not be determined, and for which DataFusion's is wrong.
    unresolved: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Preserved {
    Neither,
    Left,
    Right,
    Both,
}

impl Scope {
    pub(super) fn of(path: Option<ObjectName>, columns: Columns) -> Self {
        Self {
            parts: vec![Part::Relation(Box::new(Relation { path, columns, merged: Vec::new(), marker: None }))],
            ..Self::default()
        }
    }

    pub(super) fn relations(&self) -> impl Iterator<Item = &Relation> {
        self.parts.iter().filter_map(|part| match part {
            Part::Relation(relation) => Some(relation.as_ref()),
            Part::Merged(..) => None,
        })
    }

    /// Returns the only relation, if there is exactly one.
    pub(super) fn single(&self) -> Option<&Relation> {
        self.relations().next().filter(|_| self.parts.len() == 1)
    }

    fn relation(&self, name: &str) -> Option<&Relation> {
        self.relations().find(|relation| relation.name().as_deref() == Some(name))
    }

    fn has_merged(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Merged(..)))
    }

    pub(super) fn cross(mut self, right: Self) -> Self {
        self.parts.extend(right.parts);
        self.unresolved.extend(right.unresolved);
        self.is_opaque |= right.is_opaque;
        self.is_wildcard_wrong |= right.is_wildcard_wrong;
        self
    }

    pub(super) fn join(self, right: Self, operator: &mut JoinOperator, build: &Builder) -> Result<Self> {
        let (preserved, constraint) = match operator {
            JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => (Preserved::Neither, on),
            JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => (Preserved::Left, on),
            JoinOperator::Right(on) | JoinOperator::RightOuter(on) => (Preserved::Right, on),
            JoinOperator::FullOuter(on) => (Preserved::Both, on),
            _ => return Ok(Self { is_opaque: true, ..self.cross(right) }),
        };
        let names: Option<Vec<String>> = match constraint {
            JoinConstraint::None => return Ok(self.cross(right)),
            JoinConstraint::On(condition) => {
                let scope = self.cross(right);
                scope.replace_merged(condition, build)?;
                scope.expand_whole_rows(condition, &[], build)?;
                return Ok(scope);
            }
            JoinConstraint::Using(names) => names.iter().map(tree::last_name).collect(),
            JoinConstraint::Natural => self.all_names().zip(right.all_names()).map(|(mut left, right)| {
                left.retain(|name| right.contains(name));
                left
            }),
        };
        tree::at_most(names.as_ref().map_or(0, Vec::len), COLUMNS_MAX, "columns in USING")?;
        let needs_right = matches!(preserved, Preserved::Right | Preserved::Both);
        // DataFusion's `*` shows the column of the table whose name sorts first.
        let is_right_shown = self.relations().map(Relation::name).max() >= right.relations().map(Relation::name).min();
        let is_wildcard_wrong = needs_right || (preserved == Preserved::Left && is_right_shown);
        let (mut left_rest, mut right_rest) = (self.clone(), right.clone());
        let take = |name: &String| Some((name.clone(), left_rest.take(name)?, right_rest.take(name)?));
        let Some(pairs) = names.as_ref().and_then(|names| names.iter().map(take).collect::<Option<Vec<_>>>()) else {
            let unresolved = if needs_right { names.ok_or_else(|| unsupported(UNKNOWN_MERGE))? } else { Vec::new() };
            let rest = Self { parts: Vec::new(), is_opaque: true, is_wildcard_wrong, unresolved };
            return Ok(self.cross(right).cross(rest));
        };
        let needs_on = self.has_merged() || right.has_merged();
        let (mut parts, mut conditions) = (Vec::new(), Vec::new());
        for (name, left, right) in pairs {
            if needs_on {
                conditions.push(build::binary(build.copy(&left)?, BinaryOperator::Eq, build.copy(&right)?));
            }
            let value = match preserved {
                Preserved::Neither | Preserved::Left => left,
                Preserved::Right => right,
                Preserved::Both => build::call("coalesce", vec![left, right]),
            };
            parts.push(Part::Merged(name, Box::new(value)));
        }
        if needs_on {
            *constraint = JoinConstraint::On(build::combine(&BinaryOperator::And, conditions));
        }
        let merged = Self { parts, is_wildcard_wrong: is_wildcard_wrong || needs_on, ..Self::default() };
        Ok(merged.cross(left_rest).cross(right_rest))
    }

    /// Returns the names that `*` stands for, if all are known.
    fn all_names(&self) -> Option<Vec<String>> {
        let mut all = Vec::new();
        for part in &self.parts {
            match part {
                Part::Merged(name, _) => all.push(name.clone()),
                Part::Relation(relation) => {
                    all.extend(
                        relation.columns.all_names()?.into_iter().filter(|name| !relation.merged.contains(name)),
                    );
                }
            }
        }
        (!self.is_opaque).then_some(all)
    }

    /// Removes a column from `*` and returns its value, or `None` if it is not known which relation has the column.
    fn take(&mut self, name: &str) -> Option<Expr> {
        let position = |test: &dyn Fn(&Part) -> bool| {
            let mut matching = self.parts.iter().enumerate().filter(|(_, part)| test(part)).map(|(index, _)| index);
            matching.next().filter(|_| matching.next().is_none())
        };
        let index = position(&|part| matches!(part, Part::Merged(merged_name, _) if merged_name == name))
            .or_else(|| position(&|part| matches!(part, Part::Relation(relation) if relation.has(name))))
            .or_else(|| position(&|part| matches!(part, Part::Relation(relation) if !relation.columns.is_complete)))
            .filter(|_| !self.is_opaque)?;
        if let Part::Relation(relation) = &mut self.parts[index] {
            if relation.merged.iter().any(|merged| merged == name) {
                return None;
            }
            relation.merged.push(name.to_owned());
            return Some(build::qualified(&relation.name()?, name));
        }
        match self.parts.remove(index) {
            Part::Merged(_, value) => Some(*value),
            Part::Relation(_) => None,
        }
    }

    fn replace_merged(&self, node: &mut impl SyntaxNode, build: &Builder) -> Result<()> {
        if !self.has_merged() && self.unresolved.is_empty() {
            return Ok(());
        }
        tree::walk(node, |expr| {
            let Some(name) = tree::identifier(expr) else { return Ok(true) };
            if self.unresolved.contains(&name) {
                return Err(unsupported(UNKNOWN_MERGE));
            }
            for part in &self.parts {
                if let Part::Merged(merged_name, value) = part
                    && *merged_name == name
                {
                    *expr = build.copy::<Expr>(value)?;
                }
            }
            Ok(false)
        })
    }

    /// Rewrites the references in a `SELECT`, whose `FROM` clause must have been set aside, and in its sort keys.
    pub(super) fn resolve(&self, select: &mut Select, keys: &mut [OrderByExpr], build: &Builder) -> Result<()> {
        self.expand_wildcards(&mut select.projection, build)?;
        let names: Vec<Option<String>> = select.projection.iter().map(tree::output_name).collect();
        let mut distinct = select.distinct.take();
        let mut originals = Vec::new();
        if self.has_merged() {
            originals.clone_from(&select.projection);
        }
        self.replace_merged(select, build)?;
        for ((item, original), name) in select.projection.iter_mut().zip(&originals).zip(&names) {
            if let Some(name) = name
                && tree::output_name(item) != tree::output_name(original)
            {
                build::set_alias(item, name);
            }
        }
        let distinct_on = if let Some(Distinct::On(exprs)) = &mut distinct { exprs.as_mut_slice() } else { &mut [] };
        for key in keys.iter_mut().map(|key| &mut key.expr).chain(distinct_on) {
            let name = tree::identifier(key);
            if name.is_none() || !names.contains(&name) {
                self.replace_merged(key, build)?;
            }
        }
        select.distinct = distinct;
        for key in keys {
            self.expand_whole_rows(key, &names, build)?;
        }
        self.expand_whole_rows(select, &names, build)
    }

    fn expand_wildcards(&self, items: &mut Vec<SelectItem>, build: &Builder) -> Result<()> {
        let has_extra = self.relations().any(|relation| !relation.columns.extra.is_empty());
        let is_expandable = !self.is_opaque && self.relations().all(|relation| relation.path.is_some());
        for mut item in mem::take(items) {
            match &mut item {
                SelectItem::Wildcard(options) => {
                    if let Some(relation) = self.single() {
                        options.opt_except = build::except(&relation.columns.extra).opt_except;
                    } else if is_expandable && (has_extra || self.has_merged()) {
                        for part in &self.parts {
                            let item = match part {
                                Part::Merged(name, value) => Some(build::aliased(value.as_ref().clone(), name)),
                                Part::Relation(relation) => relation.wildcard(),
                            };
                            items.extend(item.map(|item| build.copy(&item)).transpose()?);
                        }
                        continue;
                    } else if self.is_wildcard_wrong {
                        return Err(unsupported(UNKNOWN_MERGE));
                    }
                }
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(path), options) => {
                    if let Some(relation) = tree::last_name(path).and_then(|name| self.relation(&name)) {
                        options.opt_except = build::except(&relation.columns.extra).opt_except;
                    }
                }
                _ => {}
            }
            items.push(item);
        }
        Ok(())
    }

    /// Returns the columns of a select list over this scope.
    pub(super) fn output(&self, items: &[SelectItem]) -> Columns {
        let mut columns = Columns { is_complete: true, ..Columns::default() };
        for item in items {
            let Some((table, options)) = wildcard(item) else {
                columns.names.push(tree::item_name(item));
                continue;
            };
            columns.is_complete &= table.is_some() || !(self.is_opaque || self.has_merged());
            for relation in self.relations().filter(|relation| table.is_none() || relation.name() == table) {
                let is_shown = |name: &&Option<String>| !name.as_ref().is_some_and(|name| omits(options, name));
                columns.names.extend(relation.columns.names.iter().filter(is_shown).cloned());
                columns.is_complete &= relation.columns.is_complete;
            }
            if columns.names.len() > COLUMNS_MAX {
                return Columns::default();
            }
        }
        // DataFusion numbers the duplicates in a subquery in the same way.
        let mut taken = Taken::default();
        for name in columns.names.iter_mut().flatten() {
            *name = taken.unique(name);
        }
        columns
    }
}

/// Returns the table, if given, and the options of a wildcard.
pub(super) fn wildcard(item: &SelectItem) -> Option<(Option<String>, &WildcardAdditionalOptions)> {
    match item {
        SelectItem::Wildcard(options) => Some((None, options)),
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(path), options) => {
            Some((tree::last_name(path), options))
        }
        _ => None,
    }
}

/// Whether a wildcard omits a column.
pub(super) fn omits(options: &WildcardAdditionalOptions, name: &str) -> bool {
    options.opt_except.as_ref().is_some_and(|except| {
        except.first_element.value == name || except.additional_elements.iter().any(|other| other.value == name)
    })
}
