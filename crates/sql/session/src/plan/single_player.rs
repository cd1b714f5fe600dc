//! Recognizes queries that read one player. They read one shard, so they need no snapshot across shards.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, SetExpr, Statement, TableFactor, TableWithJoins};
use galoo_proto::entity::BUILT_IN_TABLES;
use galoo_query::visit::visit_relations;

/// Returns whether a statement reads one table once, and its `WHERE` clause requires `player_id = value`.
///
/// The table must be a built-in one or that of a kind of entity, in which every row belongs to the id in that column.
pub(super) fn reads_one_player(statement: &Statement, is_entity_table: &dyn Fn(&str) -> bool) -> bool {
    let Statement::Query(query) = statement else { return false };
    let (SetExpr::Select(select), None) = (query.body.as_ref(), &query.with) else { return false };
    let [TableWithJoins { relation: TableFactor::Table { name, alias, args: None, .. }, joins }] = &select.from[..]
    else {
        return false;
    };
    let renames_columns = alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
    if !joins.is_empty() || renames_columns {
        return false;
    }
    let mut conjuncts: Vec<&Expr> = select.selection.iter().collect();
    while let Some(conjunct) = conjuncts.pop() {
        match conjunct {
            Expr::Nested(inner) => conjuncts.push(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => conjuncts.extend([&**left, &**right]),
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
                if is_player_id(left) && matches!(**right, Expr::Value(_)) =>
            {
                let table = name.to_string().to_lowercase();
                let is_by_id = BUILT_IN_TABLES.contains(&table.as_str()) || is_entity_table(&table);
                return is_by_id && relation_count(statement) == 1;
            }
            _ => {}
        }
    }
    false
}

fn is_player_id(expr: &Expr) -> bool {
    let column = match expr {
        Expr::Identifier(column) => column,
        Expr::CompoundIdentifier(parts) if parts.len() == 2 => &parts[1],
        _ => return false,
    };
    column.value == "player_id"
}

fn relation_count(statement: &Statement) -> usize {
    let mut count = 0;
    let _ = visit_relations(statement, |_| {
        count += 1;
        ControlFlow::<()>::Continue(())
    });
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_player_read_needs_one_table_and_a_player_id_equality() {
        for (sql, expected) in [
            ("select * from events where player_id = 'a'", true),
            ("select count(*) from state s where family = 'x' and (s.player_id = $1)", true),
            ("select * from events", false),
            ("select * from events where player_id = 'a' or seq = 1", false),
            ("select * from events where player_id = event_type", false),
            ("select * from events where not player_id = 'a'", false),
            ("select * from events e(x, y, player_id) where player_id = 'a'", false),
            ("select * from events e, state where e.player_id = 'a'", false),
            ("select (select count(*) from events) from events where player_id = 'a'", false),
            ("with events as (select 'a' as player_id from state) select * from events where player_id = 'a'", false),
            ("select * from guilds where player_id = 'guild:1'", true),
            ("select * from a_view where player_id = 'a'", false),
        ] {
            let statement = Statement::Query(crate::parse::stored_query(sql).unwrap());
            assert_eq!(reads_one_player(&statement, &|name: &str| name == "guilds"), expected, "{sql}");
        }
    }
}
