//! Conversions between types, and the common type of several expressions.

use arrow::{
    compute::can_cast_types,
    datatypes::{DataType, Field, TimeUnit},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{Expr, binary::type_union_coercion, cast, expr::Placeholder, lit},
};
use galoo_pgtypes::{
    Type, Zone,
    arrow::{Operation, Routine},
    can_cast, sqlstate,
};

use super::{
    Typer, failure, kernel,
    long_constants::{FLOAT_DIGITS, exceeds_float},
    overloads::unsupported,
    types::{SqlType, Typed},
};

/// The types that convert implicitly, each to those after it in its group.
const WIDENINGS: [&[Type]; 4] = [
    &[Type::Int2, Type::Int4, Type::Int8, Type::Numeric, Type::Float4, Type::Float8],
    &[Type::Date, Type::Timestamp, Type::TimestampTz],
    &[Type::Time, Type::Interval],
    // Galoo stores nested properties as text, so text is accepted as JSON.
    &[Type::Text, Type::Json, Type::Jsonb],
];

/// Returns whether a value of the type `from` is accepted where the different type `to` is expected.
pub(super) fn widens(from: Type, to: Type) -> bool {
    if let (Type::Array(from), Type::Array(to)) = (from, to) {
        return widens(*from, *to);
    }
    WIDENINGS.iter().any(|group| group.iter().skip_while(|member| **member != from).skip(1).any(|member| *member == to))
}

impl Typer<'_> {
    /// Returns a call of `operation`. A call on constants is evaluated now, unless it fails or builds a value.
    pub(super) fn apply(&self, operation: Operation, parameters: &[Type], args: Vec<Typed>, ty: SqlType) -> Typed {
        // A time that is computed from a time with its own zone has that zone too.
        let is_time = matches!(operation, Operation::Function(_)) && ty.is(Type::TimestampTz);
        let zoned = args.iter().find(|arg| is_time && arg.ty.own_zone().is_some());
        let ty = zoned.map_or(ty, |arg| arg.ty.clone());
        let routine = self.routine(operation, parameters, &args);
        let constants: Option<Vec<&ScalarValue>> = args.iter().map(|arg| arg.expr.as_literal()).collect();
        let is_small = ty.arrow.is_primitive() || matches!(routine.operation, Operation::Cast(_));
        let folded = constants.filter(|_| is_small).and_then(|args| kernel::fold(&routine, &args, &ty.arrow).ok());
        let expr = match folded {
            Some(value) => lit(value),
            None => kernel::call(routine, args.into_iter().map(|arg| arg.expr).collect(), ty.arrow.clone()),
        };
        Typed::new(expr, ty)
    }

    fn routine(&self, operation: Operation, parameters: &[Type], args: &[Typed]) -> Routine {
        let zone = if matches!(operation, Operation::Arithmetic(_)) {
            Zone::default()
        } else {
            args.iter().find_map(|arg| arg.ty.own_zone()).unwrap_or_else(|| self.zone.clone())
        };
        let arguments = parameters.iter().zip(args).map(|(sql, arg)| (*sql, arg.ty.scale)).collect();
        Routine { operation, arguments, zone }
    }

    /// Converts a value to the type `sql`, in the representation that suits the value.
    pub(super) fn coerce(&self, value: Typed, sql: Type) -> Result<Typed> {
        let from = value.ty.known_type();
        let to = match sql {
            _ if from == Some(sql) => return Ok(value),
            Type::Numeric if from.is_some_and(Type::is_integer) => {
                return Ok(Typed::new(value.expr, SqlType::new(sql, value.ty.arrow)));
            }
            Type::Numeric if value.ty.is_unknown => return self.numeric_constant(value),
            // Stored JSON is compact, whereas the text of a `jsonb` has spaces.
            Type::AnyAsJson if from == Some(Type::Jsonb) => return self.explicit_cast("jsonb", vec![value]),
            Type::AnyAsJson if from == Some(Type::Json) => return Ok(value),
            Type::AnyAsText | Type::AnyAsJson if value.ty.is_unknown => {
                return self.coerce(self.coerce(value, Type::Text)?, sql);
            }
            Type::AnyAsText | Type::Text if value.ty.arrow.is_string() => {
                return Ok(Typed::new(value.expr, SqlType::new(Type::Text, value.ty.arrow)));
            }
            // JSON functions return null for text that is not JSON, so it needs no validation.
            Type::Json | Type::Jsonb if from.is_some_and(|from| from == Type::Text || from.is_json()) => {
                let is_sent_as_text = value.ty.is_sent_as_text || from == Some(Type::Text);
                return Ok(Typed::new(value.expr, SqlType { is_sent_as_text, ..SqlType::new(sql, value.ty.arrow) }));
            }
            Type::AnyAsText | Type::AnyAsJson => {
                let value = if from.is_none() { self.convert(value, &SqlType::of(Type::Text))? } else { value };
                let from = value.ty.sql.unwrap_or(Type::Text);
                return Ok(self.apply(Operation::Cast(sql), &[from], vec![value], SqlType::of(sql)));
            }
            _ => SqlType::of(sql),
        };
        self.convert(value, &to)
    }

    /// Types a constant or a parameter as a `numeric`: as a float if that holds its digits.
    pub(super) fn numeric_constant(&self, value: Typed) -> Result<Typed> {
        let Some(text) = value.as_text() else { return self.convert(value, &SqlType::inexact(None)) };
        let parsed = galoo_pgtypes::parse(text, Type::Numeric, self.zone).map_err(super::raised)?;
        let plain = galoo_pgtypes::format(&parsed, Type::Numeric, self.zone).map_err(super::raised)?;
        let (integer_part, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
        let integer_part = integer_part.trim_start_matches('-');
        let is_long_integer = !text.contains(['.', 'e', 'E']) && (FLOAT_DIGITS + 1..=38).contains(&integer_part.len());
        let scale = u8::try_from(fraction.len()).ok();
        let to = if is_long_integer { SqlType::decimal(Some(0)) } else { SqlType::inexact(scale) };
        let unrounded = (!is_long_integer && exceeds_float(text)).then(|| plain.as_str().into());
        Ok(Typed { unrounded, ..self.convert(value, &to)? })
    }

    /// Converts a value to exactly the type and the representation `to`, as `CAST` does.
    pub(super) fn convert(&self, value: Typed, to: &SqlType) -> Result<Typed> {
        if let Some(exact) = self.unrounded_for(&value, to)? {
            return self.convert(exact, to);
        }
        let ty = SqlType { is_unknown: false, ..to.clone() };
        if let Expr::Placeholder(Placeholder { id, field: None }) = &value.expr {
            let ty = if ty.sql.is_some_and(Type::is_json) { SqlType::of(Type::Text) } else { ty };
            self.parameters.borrow_mut().entry(id.clone()).or_insert(ty);
            return self.convert(self.parameter(id), to);
        }
        if value.expr.as_literal().is_some_and(ScalarValue::is_null) {
            return Ok(Typed::new(lit(ScalarValue::try_from(&to.arrow)?), ty));
        }
        let (Some(from), Some(sql)) = (value.ty.sql, to.sql) else { return self.cast_natively(value, ty) };
        let is_same = from == sql || sql == Type::Text && from.is_json() || from.is_integer() && widens(from, sql);
        let is_utc_time = value.ty.is_instant() && sql == Type::Timestamp && self.zone.is_utc();
        if (is_same || is_utc_time) && value.ty.arrow == to.arrow {
            return Ok(Typed::new(value.expr, ty));
        }
        if !can_cast(from, sql) {
            return self.cast_natively(value, ty);
        }
        if let Some(relative) = self.relative_time(&value, sql)? {
            return self.convert(relative, to);
        }
        let operation = Operation::Cast(sql);
        if let Some(constant) = value.expr.as_literal().filter(|_| value.ty.is_unknown) {
            // As in PostgreSQL, an invalid constant fails the statement even if no row needs it.
            let routine = self.routine(operation, &[from], std::slice::from_ref(&value));
            return Ok(Typed::new(lit(kernel::fold(&routine, &[constant], &to.arrow)?), ty));
        }
        let is_native_date = self.is_native_time(&value.ty) && to.arrow == DataType::Date32;
        if value.expr.as_literal().is_none() && (is_native_date || casts_alike(&value.ty, to)) {
            return Ok(Typed::new(cast(value.expr, to.arrow.clone()), ty));
        }
        Ok(self.apply(operation, &[from], vec![value], ty))
    }

    /// Returns the value of the constants 'now', 'today', 'yesterday' and 'tomorrow'.
    fn relative_time(&self, value: &Typed, sql: Type) -> Result<Option<Typed>> {
        let is_time = matches!(sql, Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz);
        let Some(word) = value.as_text().filter(|_| is_time) else { return Ok(None) };
        let days = match word.trim().to_ascii_lowercase().as_str() {
            "now" => return self.function("now", Vec::new()).map(Some),
            "yesterday" => -1_i64,
            "today" => 0,
            "tomorrow" => 1,
            _ => return Ok(None),
        };
        self.operator("+", vec![self.function("current_date", Vec::new())?, Typed::constant(days)]).map(Some)
    }

    /// Converts with DataFusion's rules, between types for which PostgreSQL has none.
    fn cast_natively(&self, value: Typed, to: SqlType) -> Result<Typed> {
        if value.ty.arrow == to.arrow {
            return Ok(Typed::new(value.expr, to));
        }
        // DataFusion would convert each inner array to one string, and has its own notation for arrays and rows.
        let is_nested = matches!(&value.ty.arrow, DataType::List(element) if element.data_type().is_nested());
        if is_nested && (to.element().is_some() || to.is(Type::Text)) {
            return Err(unsupported(format!("a cast of a multidimensional array or an array of rows to {to}")));
        }
        if !can_cast_types(&value.ty.arrow, &to.arrow) {
            return Err(failure(sqlstate::CANNOT_COERCE, format!("cannot cast type {} to {to}", value.ty)));
        }
        let expr = match &to.arrow {
            // A number is a count of seconds.
            DataType::Timestamp(_, zone) if value.ty.arrow == DataType::Int64 => {
                cast(value.expr, DataType::Timestamp(TimeUnit::Second, zone.clone()))
            }
            _ => value.expr,
        };
        Ok(Typed::new(cast(expr, to.arrow.clone()), to))
    }

    /// Returns a reference to a parameter. Declared text is still converted as needed, because drivers declare it for
    /// every string.
    pub(super) fn parameter(&self, id: &str) -> Typed {
        let Some(ty) = self.parameters.borrow().get(id).cloned() else {
            let untyped = Placeholder::new_with_field(id.to_owned(), None);
            return Typed::new(Expr::Placeholder(untyped), SqlType::of_arrow(DataType::Null));
        };
        let field = Field::new(id, ty.arrow.clone(), true);
        let expr = Expr::Placeholder(Placeholder::new_with_field(id.to_owned(), Some(field.into())));
        Typed::new(expr, SqlType { is_unknown: ty.is(Type::Text), ..ty })
    }

    /// Gives an untyped parameter the type `text`.
    pub(super) fn resolve_untyped(&self, value: Typed) -> Result<Typed> {
        match value.expr {
            Expr::Placeholder(Placeholder { field: None, .. }) => self.coerce(value, Type::Text),
            _ => Ok(value),
        }
    }

    /// Converts values to their common type. `construct` names their use in an error.
    pub(super) fn unify(&self, construct: &str, values: Vec<Typed>) -> Result<(Vec<Typed>, SqlType)> {
        let ty = common_or_fail(construct, &values.iter().map(|value| &value.ty).collect::<Vec<_>>())?;
        let values = values.into_iter().map(|value| self.widen(value, &ty)).collect::<Result<_>>()?;
        Ok((values, ty))
    }

    /// Converts a value to a common type.
    pub(super) fn widen(&self, value: Typed, to: &SqlType) -> Result<Typed> {
        match to.sql {
            Some(json @ (Type::Json | Type::Jsonb)) if !value.ty.is_unknown => {
                self.convert(self.coerce(value, json)?, to)
            }
            _ => self.convert(value, to),
        }
    }
}

/// Returns whether DataFusion's cast has the same result as PostgreSQL's. It is faster, and the optimizer knows it.
fn casts_alike(from: &SqlType, to: &SqlType) -> bool {
    let is_text = |ty: &SqlType| ty.arrow.is_string();
    let is_whole = from.arrow.is_integer();
    is_text(from) && is_text(to) && (to.is(Type::Text) || from.sql == to.sql)
        || is_whole && (to.arrow == DataType::Float64 || to.is(Type::Text))
        || is_whole && to.arrow == DataType::Int64 && from.arrow != DataType::UInt64
}

/// Like [`common`], but falls back to DataFusion's rules, and fails if those have no common type either.
pub(super) fn common_or_fail(construct: &str, types: &[&SqlType]) -> Result<SqlType> {
    if let Some(ty) = common(types) {
        // Released versions accept any string beside a property, as in `coalesce(device -> 'os', 'none')`.
        let is_text =
            ty.is_sent_as_text && ty.arrow.is_string() && types.iter().any(|ty| ty.is_unknown && ty.arrow.is_string());
        return Ok(if is_text { SqlType::new(Type::Text, ty.arrow) } else { ty });
    }
    let mut found = SqlType::of_arrow(DataType::Null);
    for ty in types {
        let mismatch =
            || failure(sqlstate::DATATYPE_MISMATCH, format!("{construct} types {found} and {ty} cannot be matched"));
        found = SqlType::of_arrow(type_union_coercion(&found.arrow, &ty.arrow).ok_or_else(mismatch)?);
    }
    Ok(found)
}

/// Returns the type to which PostgreSQL converts values of these types, in a representation that holds them all.
pub(super) fn common(all: &[&SqlType]) -> Option<SqlType> {
    let types: Vec<&SqlType> = all.iter().copied().filter(|ty| !ty.is_unknown).collect();
    let Some(first) = types.first() else {
        let text = all.iter().find(|ty| ty.arrow.is_string());
        return Some(text.map_or_else(|| SqlType::of(Type::Text), |text| SqlType::new(Type::Text, text.arrow.clone())));
    };
    let has_text = all.iter().any(|ty| ty.is_unknown && ty.arrow.is_string());
    if !has_text && types.iter().all(|ty| ty == first) {
        return Some((*first).clone());
    }
    let wider = |widest: Type, other: &&SqlType| match other.sql? {
        other if widest == other || widens(other, widest) => Some(widest),
        other => widens(widest, other).then_some(other),
    };
    let sql = types.iter().try_fold(first.sql?, wider)?;
    let is_uniform = types.iter().all(|ty| ty.arrow == first.arrow);
    Some(match sql {
        Type::Array(_) => {
            let elements: Vec<SqlType> = types.iter().map(|ty| ty.element()).collect::<Option<_>>()?;
            let element = common(&elements.iter().collect::<Vec<_>>())?;
            // Each element keeps its own digits, so none is padded to the scale of another array.
            let scale =
                element.scale.filter(|scale| elements.iter().all(|own| own.is_unknown || own.digits() == Some(*scale)));
            SqlType { scale, ..element }.array()
        }
        Type::Numeric => {
            let scale = types.iter().try_fold(0, |scale, ty| Some(ty.digits()?.max(scale))).filter(|_| !has_text);
            if types.iter().any(|ty| ty.is_decimal()) {
                SqlType::decimal(scale)
            } else if !has_text && types.iter().all(|ty| ty.arrow.is_integer()) {
                SqlType::new(sql, DataType::Int64)
            } else {
                SqlType::inexact(scale)
            }
        }
        Type::Text | Type::Json | Type::Jsonb => SqlType {
            is_sent_as_text: sql.is_json() && types.iter().all(|ty| ty.is_sent_as_text || ty.is(Type::Text)),
            ..if is_uniform { SqlType::new(sql, first.arrow.clone()) } else { SqlType::of(sql) }
        },
        // A constant may need a finer unit, months or a fraction.
        Type::Timestamp | Type::TimestampTz | Type::Interval | Type::Float8 => SqlType::of(sql),
        _ if is_uniform => SqlType::new(sql, first.arrow.clone()),
        _ => SqlType::of(sql),
    })
}
