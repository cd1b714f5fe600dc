//! Types the calls of aggregate and window functions.
//!
//! The result may be a scalar expression around the call. For example, `json_agg` collects an array and then formats
//! it.

use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{
        Expr, SortExpr, WindowFunctionDefinition,
        expr::{AggregateFunction, AggregateFunctionParams, NullTreatment, WindowFunction, WindowFunctionParams},
        function::WindowUDFFieldArgs,
        lit,
        type_coercion::functions::fields_with_udf,
    },
};
use galoo_pgtypes::{Type, arrow::Operation, sqlstate};

use super::{
    Typer,
    aggregates::{distinct_key, sliding},
    compare::{needs_key, without_negative_zero},
    failure,
    overloads::{exactly, fields_of, inherited, no_function, unsupported},
    shift,
    types::{Scope, SqlType, Typed},
};

/// The aggregates that DataFusion lacks, or whose argument types it would reject.
pub(super) const NAMES: [&str; 15] = [
    "sum",
    "avg",
    "every",
    "mode",
    "percentile_cont",
    "percentile_disc",
    "json_agg",
    "jsonb_agg",
    "json_object_agg",
    "jsonb_object_agg",
    "approx_percentile",
    "arbitrary",
    "count_if",
    "max_by",
    "min_by",
];

/// The statistical aggregates that return a `numeric` for exact input.
const STATISTICS: [&str; 5] = ["avg", "stddev", "stddev_pop", "var", "var_pop"];

pub(super) fn is_ordered_set(name: &str) -> bool {
    ["mode", "percentile_cont", "percentile_disc"].contains(&name)
}

/// Returns whether DataFusion sorts an array of this type as PostgreSQL does.
fn is_sortable(ty: &SqlType) -> bool {
    ty.known_type().is_some() && !ty.arrow.is_nested() && !needs_key(ty)
}

/// Extends the filter of an aggregate, so that it skips the rows in which `value` is null.
fn skip_nulls(filter: &mut Option<Box<Expr>>, value: &Expr) {
    let is_known = value.clone().is_not_null();
    *filter = Some(Box::new(match filter.take() {
        Some(own) => (*own).and(is_known),
        None => is_known,
    }));
}

/// Builds the call of a DataFusion aggregate from its name and its typed arguments.
type Build<'a> = &'a dyn Fn(std::sync::Arc<datafusion::logical_expr::AggregateUDF>, Vec<Expr>) -> Expr;

impl Typer<'_> {
    /// Types the keys of an `ORDER BY`.
    pub(super) fn sort_keys(&self, keys: &[SortExpr], scope: &Scope) -> Result<Vec<SortExpr>> {
        let typed = |(index, key): (usize, &SortExpr)| {
            // Rows that are equal in the last key may have any order, so it can stay a column that a scan knows.
            let expr = if index + 1 == keys.len() {
                self.sort_key(self.expression(&key.expr, scope)?)?.expr
            } else {
                self.peer_key(&key.expr, scope)?
            };
            Ok(key.with_expr(expr))
        };
        keys.iter().enumerate().map(typed).collect()
    }

    /// Types a sort key in which equal values are also identical, so that the next key decides between them.
    pub(super) fn peer_key(&self, key: &Expr, scope: &Scope) -> Result<Expr> {
        self.sort_key(self.expression(key, scope)?).map(without_negative_zero)
    }

    fn filter(&self, filter: Option<&Expr>, scope: &Scope) -> Result<Option<Box<Expr>>> {
        filter.map(|filter| self.condition(filter, scope, "FILTER").map(Box::new)).transpose()
    }

    pub(super) fn aggregate(&self, call: &AggregateFunction, scope: &Scope) -> Result<Typed> {
        let (name, params) = (call.func.name(), &call.params);
        let mut args = self.expressions(&params.args, scope)?;
        let mut order_by = self.sort_keys(&params.order_by, scope)?;
        if is_ordered_set(name) {
            args.push(Typed::constant(order_by.pop().is_some_and(|key| !key.asc)));
        } else if params.distinct && name == "count" {
            args = args.into_iter().map(|arg| self.counted_key(arg)).collect::<Result<_>>()?;
        }
        let mut filter = self.filter(params.filter.as_deref(), scope)?;

        if let ("max_by" | "min_by", [value, key]) = (name, args.as_slice()) {
            let key = self.sort_key(key.clone())?.expr;
            skip_nulls(&mut filter, &key);
            let order_by = vec![key.sort(name == "min_by", false)];
            let first = |func, args| {
                let (order_by, filter) = (order_by.clone(), filter.clone());
                let params = AggregateFunctionParams { args, distinct: false, filter, order_by, null_treatment: None };
                Expr::AggregateFunction(AggregateFunction { func, params })
            };
            return self.builtin_aggregate("first_value", vec![value.clone()], &first);
        }

        // PostgreSQL finds distinct values by sorting them, and queries rely on that order.
        let sorts = params.distinct && order_by.is_empty() && args.first().is_some_and(|value| is_sortable(&value.ty));
        let separator = match (name, args.as_slice()) {
            ("string_agg", [value, separator]) if sorts && value.ty.is(Type::Text) && separator.as_text().is_some() => {
                skip_nulls(&mut filter, &value.expr);
                Some(separator.clone())
            }
            _ => None,
        };
        let build = |func, args: Vec<Expr>| {
            // DataFusion requires a distinct aggregate to be ordered by its argument, which may have been converted.
            let is_by_argument = params.distinct && params.order_by.iter().map(|key| &key.expr).eq(params.args.first());
            let order_by = match (order_by.as_slice(), args.first()) {
                ([key], Some(first)) if is_by_argument && name != "json_agg" && name != "jsonb_agg" => {
                    vec![key.with_expr(first.clone())]
                }
                _ => order_by.clone(),
            };
            let params = AggregateFunctionParams { args, order_by, filter: filter.clone(), ..params.clone() };
            Expr::AggregateFunction(AggregateFunction { func, params })
        };
        if (sorts && name == "array_agg") || separator.is_some() {
            args.truncate(1);
            let values = self.aggregate_call("array_agg", args, &build)?;
            let sorted =
                self.builtin("array_sort", vec![values, Typed::constant("ASC"), Typed::constant("NULLS LAST")])?;
            return match separator {
                Some(separator) => self.function("array_to_string", vec![sorted, separator]),
                None => Ok(sorted),
            };
        }
        self.aggregate_call(name, args, &build)
    }

    /// Returns the value that `count(DISTINCT value)` collects.
    fn counted_key(&self, value: Typed) -> Result<Typed> {
        if value.ty.arrow.is_nested() {
            return Ok(Typed::new(distinct_key(value.expr), SqlType::of(Type::Bytea)));
        }
        self.sort_key(value)
    }

    pub(super) fn window(&self, call: &WindowFunction, scope: &Scope) -> Result<Typed> {
        let mut args = self.expressions(&call.params.args, scope)?;
        let partitions = call.params.partition_by.iter();
        let frame_key = |key: &SortExpr| {
            let typed = self.frame_key(self.expression(&key.expr, scope)?, &call.params.window_frame)?;
            Ok(key.with_expr(without_negative_zero(typed)))
        };
        let params = WindowFunctionParams {
            partition_by: partitions.map(|key| self.peer_key(key, scope)).collect::<Result<_>>()?,
            order_by: call.params.order_by.iter().map(frame_key).collect::<Result<_>>()?,
            filter: self.filter(call.params.filter.as_deref(), scope)?,
            ..call.params.clone()
        };
        let build =
            |fun, args| Expr::from(WindowFunction { fun, params: WindowFunctionParams { args, ..params.clone() } });
        let function = match &call.fun {
            WindowFunctionDefinition::AggregateUDF(function) => {
                if is_ordered_set(function.name()) {
                    args.push(Typed::constant(false));
                }
                let build = |function, args| {
                    build(WindowFunctionDefinition::AggregateUDF(sliding(function, &params.window_frame)), args)
                };
                return self.aggregate_call(function.name(), args, &build);
            }
            WindowFunctionDefinition::WindowUDF(function) => function,
        };
        let name = function.name();
        if let ("lag" | "lead", [value, offset, default]) = (name, args.as_slice()) {
            let [value, default] = exactly(name, self.unify(name, vec![value.clone(), default.clone()])?.0)?;
            args = vec![value, offset.clone(), default];
        }
        if let Some(count) = args.get_mut(usize::from(name != "ntile")) {
            *count = self.coerce(count.clone(), Type::Int8)?;
        }
        let fields = fields_with_udf(&fields_of(&args), function.as_ref()).map_err(|_| no_function(name, &args))?;
        let ty = inherited(name, &args, function.field(WindowUDFFieldArgs::new(&fields, name))?.data_type());
        let ignores_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
        let may_be_null = |offset: &Typed| offset.expr.as_literal().is_none_or(ScalarValue::is_null);
        let is_beyond_builtin = args.iter().skip(1).any(|arg| !arg.is_constant())
            || args.get(1).is_some_and(may_be_null)
            || (ignores_nulls && args.get(1).is_some_and(|offset| offset.expr != lit(1_i64)));
        let fun = if matches!(name, "lag" | "lead") && is_beyond_builtin {
            WindowFunctionDefinition::WindowUDF(shift::function(name == "lead"))
        } else {
            call.fun.clone()
        };
        Ok(Typed::new(build(fun, args.into_iter().map(|arg| arg.expr).collect()), ty))
    }

    fn aggregate_call(&self, name: &str, args: Vec<Typed>, build: Build<'_>) -> Result<Typed> {
        let call = |name: &str, args| self.builtin_aggregate(name, args, build);
        let intervals = SqlType::of(Type::Interval);
        match (name, args.as_slice()) {
            ("sum" | "avg", [value]) if value.ty.is(Type::Interval) => {
                call(&format!("interval_{name}"), vec![self.convert(value.clone(), &intervals)?])
            }
            ("min" | "max", [value]) if needs_key(&value.ty) && value.ty.is(Type::Interval) => {
                call(&format!("interval_{name}"), args)
            }
            ("sum", [value]) if !value.ty.is_unknown => {
                let (ty, is_inexact) = (value.ty.clone(), value.ty.arrow.is_floating());
                let value = match ty.sql {
                    _ if ty.arrow.is_unsigned_integer() => self.convert(value.clone(), &SqlType::of(Type::Int8))?,
                    Some(Type::Float8) => self.convert(value.clone(), &SqlType::of(Type::Float8))?,
                    _ => value.clone(),
                };
                let sum = call(name, vec![value])?;
                if ty.is(Type::Float4) {
                    return Ok(Typed::new(sum.expr, SqlType::new(Type::Float4, sum.ty.arrow)));
                }
                if !ty.is(Type::Int8) && !ty.is(Type::Numeric) {
                    return Ok(sum);
                }
                let sum =
                    Typed::new(sum.expr, SqlType { scale: ty.scale, ..SqlType::new(Type::Numeric, sum.ty.arrow) });
                Ok(if is_inexact { self.corrected(sum) } else { sum })
            }
            (_, [value])
                if STATISTICS.contains(&name)
                    && (value.ty.is(Type::Numeric) || value.ty.known_type().is_some_and(Type::is_integer)) =>
            {
                let (is_decimal, is_whole) = (value.ty.is_decimal(), value.ty.arrow.is_integer());
                let value = if is_decimal { self.coerce(value.clone(), Type::Float8)? } else { value.clone() };
                let result = Typed::new(call(name, vec![value])?.expr, SqlType::inexact(None));
                let result = if is_whole && name == "avg" { result } else { self.corrected(result) };
                if is_decimal && name == "avg" { self.convert(result, &SqlType::decimal(None)) } else { Ok(result) }
            }
            ("var_pop" | "stddev_pop", [value]) if value.ty.is(Type::Float8) || value.ty.is(Type::Float4) => {
                // DataFusion returns 0 for any single value. The second term is NaN unless that value is finite.
                let value = self.convert(value.clone(), &SqlType::of(Type::Float8))?;
                let spread = call(name, vec![value.clone()])?;
                let zero = self.arithmetic("*", call("sum", vec![value])?, Typed::constant(0_i64))?;
                self.arithmetic("+", spread, zero)
            }
            ("arbitrary", [_]) => call("any_value", args),
            ("count_if", [test]) => {
                let test = self.coerce(test.clone(), Type::Bool)?;
                call("count", vec![self.function("nullif", vec![test, Typed::constant(false)])?])
            }
            ("max_by" | "min_by", [_, _]) => Err(unsupported(format!("{name} as a window function"))),
            ("approx_percentile", [value, fractions]) if fractions.ty.element().is_some() => self.aggregate_call(
                "percentile_disc",
                vec![value.clone(), fractions.clone(), Typed::constant(false)],
                build,
            ),
            ("approx_percentile", [value, _]) => {
                // Presto returns the type of the values.
                let is_integer = value.ty.known_type().is_some_and(Type::is_integer);
                let quantile = call(crate::dialect::approx_quantile::NAME, args)?;
                if is_integer { self.coerce(quantile, Type::Int8) } else { Ok(quantile) }
            }
            ("every", _) => call("bool_and", args),
            ("string_agg", [value, separator]) if value.ty.is(Type::Bytea) => {
                let hex = |bytes: &Typed| {
                    self.function("encode", vec![self.coerce(bytes.clone(), Type::Bytea)?, Typed::constant("hex")])
                };
                self.function("decode", vec![call(name, vec![hex(value)?, hex(separator)?])?, Typed::constant("hex")])
            }
            ("string_agg", [value, separator]) => {
                call(name, vec![self.coerce(value.clone(), Type::Text)?, self.coerce(separator.clone(), Type::Text)?])
            }
            ("json_agg" | "jsonb_agg", [value]) => {
                let elements = call("array_agg", vec![self.coerce(value.clone(), Type::AnyAsJson)?])?;
                self.finish_json(name, elements)
            }
            ("json_object_agg" | "jsonb_object_agg", [key, value]) => {
                let member = self.function("json.member", vec![key.clone(), value.clone()])?;
                self.finish_json(name, call("array_agg", vec![member])?)
            }
            ("mode", [value, _]) => Ok(Typed::new(call("pg_mode", args.clone())?.expr, value.ty.clone())),
            ("percentile_cont" | "percentile_disc", [value, fraction, is_descending]) => {
                let is_list =
                    fraction.ty.element().is_some() || fraction.as_text().is_some_and(|text| text.starts_with('{'));
                let fraction =
                    self.coerce(fraction.clone(), if is_list { Type::Array(&Type::Float8) } else { Type::Float8 })?;
                if !fraction.is_constant() {
                    return Err(failure(
                        sqlstate::FEATURE_NOT_SUPPORTED,
                        format!("the fraction of {name} must be a constant"),
                    ));
                }
                let value = match value.ty.known_type() {
                    _ if name == "percentile_disc" => self.resolve_untyped(value.clone())?,
                    Some(Type::Interval) => self.convert(value.clone(), &intervals)?,
                    Some(sql) if sql.is_number() => self.convert(value.clone(), &SqlType::of(Type::Float8))?,
                    _ => return Err(no_function(name, &[fraction, value.clone()])),
                };
                let ty = if is_list { value.ty.array() } else { value.ty.clone() };
                let result = call(&format!("pg_{name}"), vec![value, fraction, is_descending.clone()])?;
                Ok(Typed::new(result.expr, ty.represented_as(&result.ty.arrow)))
            }
            _ if is_ordered_set(name) => Err(failure(
                sqlstate::WRONG_OBJECT_TYPE,
                format!("WITHIN GROUP is required for ordered-set aggregate {name}"),
            )),
            _ => call(name, args),
        }
    }

    fn finish_json(&self, name: &str, parts: Typed) -> Result<Typed> {
        let parts = Typed::new(parts.expr, SqlType::new(Type::Array(&Type::Text), parts.ty.arrow));
        self.function(&format!("{name}.finish"), vec![parts])
    }

    fn corrected(&self, value: Typed) -> Typed {
        let ty = value.ty.clone();
        self.apply(Operation::Correct, &[Type::Numeric], vec![value], ty)
    }

    fn builtin_aggregate(&self, name: &str, args: Vec<Typed>, build: Build<'_>) -> Result<Typed> {
        let function = self.functions.aggregate(name).ok_or_else(|| no_function(name, &args))?;
        let fields = fields_with_udf(&fields_of(&args), function.as_ref()).map_err(|_| no_function(name, &args))?;
        let args = self.with_parameter_types(args, &fields)?;
        let arrow = function.return_field(&fields).map_err(|_| no_function(name, &args))?.data_type().clone();
        let ty = inherited(function.name(), &args, &arrow);
        Ok(Typed::new(build(function, args.into_iter().map(|arg| arg.expr).collect()), ty))
    }
}
