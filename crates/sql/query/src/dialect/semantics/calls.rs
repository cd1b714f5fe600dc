//! Types the calls of operators and scalar functions. Most are plain overloads; the others are handled here.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{Case, Expr, Like, Operator, binary::BinaryTypeCoercer, binary_expr, cast, lit, when},
};
use galoo_pgtypes::{Type, time::field_scale};

use super::{
    Typer,
    coerce::common,
    compare::{comparison, needs_key, opposite_zero},
    conditional::{can_fail, lazy_case},
    instants::{FROM_SERIES, INSTANT, TO_SERIES},
    overloads::{choose, exactly, no_function, unsupported},
    types::{SqlType, Typed},
};
use crate::dialect::time_bucket;

/// The functions that this module defines and that are in no registry.
pub(super) const NAMES: [&str; 17] = [
    TO_SERIES,
    FROM_SERIES,
    INSTANT,
    "if",
    "mod",
    "generate_subscripts",
    "array_lower",
    "array_upper",
    "transaction_timestamp",
    "statement_timestamp",
    "clock_timestamp",
    "localtimestamp",
    "localtime",
    "pg_typeof",
    "date",
    "timestamptz",
    "text",
];

/// The units for which DataFusion's `date_trunc` and `date_part` of a timestamp agree with PostgreSQL's.
const NATIVE_TRUNCATIONS: [&str; 8] = ["second", "minute", "hour", "day", "week", "month", "quarter", "year"];
const NATIVE_FIELDS: [&str; 8] = ["minute", "hour", "day", "dow", "doy", "week", "month", "quarter"];

impl Typer<'_> {
    /// Types a prefix or binary operator.
    pub(super) fn operator(&self, symbol: &str, args: Vec<Typed>) -> Result<Typed> {
        if args.len() != 2 {
            return self.call(choose(symbol, &args).ok_or_else(|| no_function(symbol, &args))?, args, None);
        }
        let [left, right] = exactly(symbol, args)?;
        if let Some(operator) = comparison(symbol) {
            return self.compare(left, operator, right).map(Typed::boolean);
        }
        let is_number = |value: &Typed| value.ty.is_unknown || value.ty.sql.is_some_and(Type::is_number);
        let is_array = |value: &Typed| matches!(value.ty.arrow, DataType::List(_));
        match symbol {
            "+" | "-" | "*" | "/" | "%" if is_number(&left) && is_number(&right) => {
                self.arithmetic(symbol, left, right)
            }
            "-" if left.ty.is_milliseconds()
                && right.ty.is_milliseconds()
                && (left.ty == right.ty || self.zone.is_utc()) =>
            {
                Ok(Typed::new(left.expr - right.expr, SqlType::of_arrow(DataType::Duration(TimeUnit::Millisecond))))
            }
            "^" => self.function("power", vec![left, right]),
            "||" | "@>" | "<@" | "&&" if is_array(&left) || is_array(&right) && symbol != "@>" => {
                self.array_operator(symbol, left, right)
            }
            "||" if !is_json_concatenation(&left, &right) => {
                let (left, right) = (self.coerce(left, Type::Text)?, self.coerce(right, Type::Text)?);
                self.native_operator(left, Operator::StringConcat, right)
            }
            "~" | "~*" | "!~" | "!~*" => {
                let flags = Typed::constant(if symbol.ends_with('*') { "i" } else { "" });
                let pattern = self.function("regex.translate", vec![right, flags])?;
                let operator = if symbol.starts_with('!') { Operator::RegexNotMatch } else { Operator::RegexMatch };
                self.native_operator(self.text_operand(symbol, left)?, operator, pattern)
            }
            "~~" | "~~*" | "!~~" | "!~~*" => {
                self.like(symbol.starts_with('!'), symbol.ends_with('*'), left, right, None)
            }
            _ => {
                let args = vec![left, right];
                let Some(overload) = choose(symbol, &args) else { return self.legacy_operator(symbol, args) };
                let is_difference = symbol == "-" && matches!(overload.1[1], Type::Timestamp | Type::TimestampTz);
                self.call(
                    overload,
                    args,
                    is_difference.then(|| SqlType::of_arrow(DataType::Duration(TimeUnit::Microsecond))),
                )
            }
        }
    }

    pub(super) fn like(
        &self,
        is_negated: bool,
        ignores_case: bool,
        text: Typed,
        pattern: Typed,
        escape: Option<char>,
    ) -> Result<Typed> {
        let (text, pattern) = (self.text_operand("LIKE", text)?.expr, self.text_operand("LIKE", pattern)?.expr);
        Ok(Typed::boolean(Expr::Like(Like::new(is_negated, Box::new(text), Box::new(pattern), escape, ignores_case))))
    }

    fn text_operand(&self, symbol: &str, value: Typed) -> Result<Typed> {
        match value.ty.known_type() {
            // As text, the bytes would be matched in their hexadecimal form.
            Some(Type::Bytea) => Err(unsupported(format!("{symbol} on bytea"))),
            Some(sql) if sql != Type::Text && !sql.is_json() => Err(no_function(symbol, &[value, Typed::constant("")])),
            _ => self.coerce(value, Type::Text),
        }
    }

    /// Applies an operator that PostgreSQL does not define for these types, if DataFusion does.
    fn legacy_operator(&self, symbol: &str, args: Vec<Typed>) -> Result<Typed> {
        let operator = match symbol {
            "+" => Operator::Plus,
            "-" => Operator::Minus,
            "*" => Operator::Multiply,
            "/" => Operator::Divide,
            _ => return Err(no_function(symbol, &args)),
        };
        let error = no_function(symbol, &args);
        let [left, right] = exactly(symbol, args)?;
        self.native_operator(left, operator, right).map_err(|_| error)
    }

    /// Applies DataFusion's operator.
    pub(super) fn native_operator(&self, left: Typed, operator: Operator, right: Typed) -> Result<Typed> {
        let arrow = match BinaryTypeCoercer::new(&left.ty.arrow, &operator, &right.ty.arrow).get_result_type() {
            Ok(arrow) => arrow,
            Err(_) => return Err(no_function(&operator.to_string(), &[left, right])),
        };
        Ok(Typed::new(binary_expr(left.expr, operator, right.expr), SqlType::of_arrow(arrow)))
    }

    fn array_operator(&self, symbol: &str, left: Typed, right: Typed) -> Result<Typed> {
        let is_element = |value: &Typed| !value.ty.is_unknown && !matches!(value.ty.arrow, DataType::List(_));
        if symbol == "||"
            && (is_element(&left) || is_element(&right) || right.as_text().is_some_and(|text| !text.starts_with('{')))
        {
            return self.builtin(if is_element(&left) { "array_prepend" } else { "array_append" }, vec![left, right]);
        }
        let operands = if symbol == "<@" { vec![right, left] } else { vec![left, right] };
        let (own, builtin) = match symbol {
            "||" => ("", "array_concat"),
            "&&" => ("array.overlaps", "array_has_any"),
            _ => ("array.contains", "array_has_all"),
        };
        let operands = self.unify(symbol, operands)?.0;
        match choose(own, &operands) {
            Some(overload) => self.call(overload, operands, None),
            None => self.builtin(builtin, operands),
        }
    }

    /// Types a call of a scalar function.
    pub(super) fn function(&self, name: &str, mut args: Vec<Typed>) -> Result<Typed> {
        if let Some(target) = name.strip_prefix("cast.") {
            return self.explicit_cast(target, args);
        }
        if let Some((quantifier @ ("any" | "all"), symbol)) = name.split_once('.') {
            let [value, array] = exactly(name, args)?;
            return self.quantified(symbol, quantifier == "all", value, array);
        }
        let now = || self.function("now", Vec::new());
        match (name, args.as_slice()) {
            ("now" | "current_timestamp" | "transaction_timestamp" | "statement_timestamp" | "clock_timestamp", []) => {
                let ty = SqlType::of(Type::TimestampTz);
                return Ok(Typed::new(cast(self.builtin("now", args)?.expr, ty.arrow.clone()), ty));
            }
            ("current_timestamp" | "localtimestamp" | "localtime", [digits]) => {
                return self.function("time.modify", vec![self.function(name, Vec::new())?, digits.clone()]);
            }
            ("current_date" | "today", []) => return self.coerce(now()?, Type::Date),
            ("localtimestamp", []) => return self.coerce(now()?, Type::Timestamp),
            ("localtime", []) => return self.coerce(now()?, Type::Time),
            ("age", [time]) => {
                let sql = if time.ty.is(Type::Timestamp) { Type::Timestamp } else { Type::TimestampTz };
                args.insert(0, self.coerce(self.function("current_date", Vec::new())?, sql)?);
            }
            (INSTANT, [time]) if time.ty.is_milliseconds() => {
                return Ok(Typed::new(time.expr.clone(), SqlType::new(Type::TimestampTz, time.ty.arrow.clone())));
            }
            (TO_SERIES | FROM_SERIES, [time, bucket]) => return self.series_time(name, time.clone(), bucket),
            ("timezone", [zone, time]) => {
                if let Some(local) = self.at_time_zone(zone, time)? {
                    return Ok(local);
                }
            }
            ("date", [_]) => return self.explicit_cast("date", args),
            ("text", [_]) => return self.explicit_cast("text", args),
            ("timestamptz", [_]) => return self.explicit_cast(&Type::TimestampTz.to_string(), args),
            ("numeric.literal", [text]) => return self.numeric_constant(text.clone()),
            ("json.subscript", [json, step]) => {
                let is_sent_as_text = json.ty.is_sent_as_text || json.ty.is(Type::Text);
                let step = match step.ty.arrow.is_integer() {
                    true => self.explicit_cast("text", vec![step.clone()])?,
                    false => step.clone(),
                };
                let args = vec![json.clone(), step];
                return self.function_as(
                    "jsonb_extract_path",
                    args,
                    SqlType { is_sent_as_text, ..SqlType::of(Type::Jsonb) },
                );
            }
            ("pg_typeof", [value]) => {
                // A constant becomes text when a subquery returns it.
                let is_text = value.ty.is_unknown && value.expr.as_literal().is_none();
                let name = if is_text { Type::Text.to_string() } else { value.ty.to_string() };
                return self.coerce(Typed::constant(name.as_str()), Type::Text);
            }
            ("coalesce" | "ifnull" | "nvl" | "greatest" | "least" | "make_array", [_, ..]) => {
                return self.of_one_type(name, args);
            }
            ("if", [test, results @ ..]) if matches!(results.len(), 1 | 2) => {
                let test = Box::new(self.coerce(test.clone(), Type::Bool)?.expr);
                let (results, ty) = self.unify("IF", results.to_vec())?;
                let mut results = results.into_iter().map(|result| Box::new(result.expr));
                let branches = vec![(test, results.next().unwrap_or_default())];
                return Ok(Typed::new(lazy_case(Case::new(None, branches, results.next()), ty.is(Type::Bool)), ty));
            }
            ("from_unixtime", [seconds, zone]) => return self.unix_time_in_zone(seconds.clone(), zone.clone()),
            ("date_format", [time, format]) => return self.date_format(time.clone(), format.clone()),
            ("nullif", [value, other]) => return self.null_if(value.clone(), other.clone()),
            ("extract" | "date_part" | "datepart", [unit, time]) => {
                return self.field(name == "extract", unit.clone(), time.clone());
            }
            ("date_trunc" | "datetrunc", [unit, time]) if self.is_native_time(&time.ty) => {
                let is_native = |unit: &str| NATIVE_TRUNCATIONS.contains(&unit.to_lowercase().as_str());
                if unit.as_text().map_or_else(|| unit.is_constant(), is_native) {
                    return self.builtin("date_trunc", args);
                }
            }
            (time_bucket::NAME, [width, time]) if time.ty.is_milliseconds() && width.is_constant() => {
                return self
                    .builtin(name, vec![self.convert(width.clone(), &SqlType::of(Type::Interval))?, time.clone()]);
            }
            (time_bucket::NAME, [_, time, zone, ..])
                if zone.ty.is(Type::Text) || zone.as_text().is_some_and(is_zone_name) =>
            {
                args[1] = self.coerce(time.clone(), Type::TimestampTz)?;
            }
            // Any other constant is an origin or an offset. The overloads would prefer to read it as a zone.
            (time_bucket::NAME, [_, time, constant])
                if time.ty.is(Type::TimestampTz)
                    && let Some(text) = constant.as_text()
                    && galoo_pgtypes::Zone::parse(text).is_err() =>
            {
                let is_origin = galoo_pgtypes::parse(text, Type::TimestampTz, self.zone).is_ok();
                args[2] = self.coerce(constant.clone(), if is_origin { Type::TimestampTz } else { Type::Interval })?;
            }
            // Released versions also accept the patterns of `strftime`.
            ("to_char", [time, pattern])
                if !time.ty.arrow.is_numeric() && pattern.as_text().is_some_and(|pattern| pattern.contains('%')) =>
            {
                return self.builtin(name, args);
            }
            // An empty array has no dimensions.
            ("array_length" | "array_upper" | "array_lower", [array, _]) if array.ty.element().is_some() => {
                let length = self.convert(self.builtin("array_length", args)?, &SqlType::of(Type::Int8))?;
                let length = self.null_if(length, Typed::constant(0_i64))?;
                return if name == "array_lower" {
                    self.operator("/", vec![length.clone(), length])
                } else {
                    Ok(length)
                };
            }
            ("array_remove" | "array_replace", [array, values @ ..]) => {
                let element = array.ty.element().filter(|element| element.sql.is_some_and(|sql| !sql.is_json()));
                let types = element.iter().chain(values.iter().map(|value| &value.ty)).collect::<Vec<_>>();
                let Some(ty) = common(&types).filter(|_| element.is_some()) else {
                    return self.builtin(&format!("{name}_all"), args);
                };
                let values = values.iter().map(|value| self.widen(value.clone(), &ty));
                let args = [self.widen(array.clone(), &ty.array())].into_iter().chain(values).collect::<Result<_>>()?;
                return self.function_as(&name.replace('_', "."), args, ty.array());
            }
            ("array_cat", [left, right]) => return self.array_operator("||", left.clone(), right.clone()),
            ("array_to_string", [array, ..])
                if array.ty.element().is_some_and(|element| !element.arrow.is_string()) =>
            {
                args[0] = self.coerce(array.clone(), Type::Array(&Type::Text))?;
            }
            ("generate_subscripts", [_, _]) => {
                return self
                    .function("generate_series", vec![Typed::constant(1_i64), self.function("array_length", args)?]);
            }
            ("abs", [value]) if !value.ty.is_unknown => return self.builtin(name, args),
            ("mod", [left, right]) => return self.operator("%", vec![left.clone(), right.clone()]),
            ("round" | "trunc", [value, _]) if value.ty.is(Type::Float8) || value.ty.is(Type::Float4) => {
                return self.builtin(name, args);
            }
            _ => {}
        }
        match choose(name, &args) {
            Some(overload) => self.call(overload, args, None),
            None if name == "row.json" => Err(unsupported("this use of a row")),
            None => self.builtin(name, args),
        }
    }

    /// Types a function whose arguments and result have one type.
    fn of_one_type(&self, name: &str, args: Vec<Typed>) -> Result<Typed> {
        let construct = if name == "make_array" { "ARRAY".to_owned() } else { name.to_uppercase() };
        let (args, ty) = self.unify(&construct, args)?;
        if matches!(name, "greatest" | "least") && needs_key(&ty) {
            return self.function(&format!("interval.{name}"), args);
        }
        if matches!(name, "coalesce" | "ifnull" | "nvl")
            && ty.is(Type::Bool)
            && args.iter().skip(1).any(|arg| can_fail(&arg.expr))
        {
            // DataFusion would simplify booleans to AND and OR, which evaluate every argument for every row.
            let number = |arg: Typed| Typed::new(cast(arg.expr, DataType::Int32), SqlType::of(Type::Int4));
            let first = self.builtin("coalesce", args.into_iter().map(number).collect())?;
            return Ok(Typed::boolean(cast(first.expr, DataType::Boolean)));
        }
        let call = self.builtin(name, args)?;
        let ty = if name == "make_array" { ty.array() } else { ty };
        Ok(Typed::new(call.expr, ty.represented_as(&call.ty.arrow)))
    }

    fn null_if(&self, value: Typed, other: Typed) -> Result<Typed> {
        let (pair, ty) = self.unify("NULLIF", vec![value, other])?;
        // DataFusion's function tells the two zeros apart. A `CASE` does not, but it evaluates the value twice.
        let may_be_either_zero = ty.arrow.is_floating()
            && matches!(&pair[..], [value, other] if other.expr.as_literal().is_none() && !value.expr.is_volatile());
        if !needs_key(&ty) && !may_be_either_zero {
            let other_zero = pair.get(1).and_then(|other| opposite_zero(&other.expr));
            let mut call = self.builtin("nullif", pair)?;
            if let Some(zero) = other_zero {
                call = self.builtin("nullif", vec![call, Typed::new(zero, ty.clone())])?;
            }
            return Ok(Typed::new(call.expr, ty.represented_as(&call.ty.arrow)));
        }
        let [value, other] = exactly("nullif", pair)?;
        let is_equal = self.compare(value.clone(), Operator::Eq, other)?;
        Ok(Typed::new(when(is_equal, lit(ScalarValue::try_from(&ty.arrow)?)).otherwise(value.expr)?, ty))
    }

    /// Types `EXTRACT` or `date_part`. A field of whole numbers is represented as an integer.
    fn field(&self, is_extract: bool, unit: Typed, time: Typed) -> Result<Typed> {
        let name = unit.as_text().map(str::to_lowercase).unwrap_or_default();
        let sql = if is_extract { Type::Numeric } else { Type::Float8 };
        let ty = match field_scale(&name) {
            Some(0) => SqlType::new(sql, DataType::Int32),
            // The epoch of a date has no fraction.
            Some(_) if is_extract && time.ty.is(Type::Date) => SqlType::inexact(Some(0)),
            scale if is_extract => SqlType::inexact(scale),
            _ => SqlType::of(sql),
        };
        if self.is_native_time(&time.ty) && NATIVE_FIELDS.contains(&name.as_str()) {
            return Ok(Typed::new(self.builtin("date_part", vec![unit, time])?.expr, ty));
        }
        // Floats are faster, and hold every field.
        self.function_as(
            if time.ty.is(Type::Date) && is_extract { "extract" } else { "date_part" },
            vec![unit, time],
            ty,
        )
    }
}

/// Returns whether a constant names a time zone, rather than an offset or an origin.
fn is_zone_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '<')
        && galoo_pgtypes::Zone::parse(text).is_ok()
        || text.contains('/') && !text.contains(|char: char| char.is_ascii_digit())
}

/// Returns whether `||` joins two JSON values, rather than two texts.
fn is_json_concatenation(left: &Typed, right: &Typed) -> bool {
    // Released versions joined the results of `->` as text, which PostgreSQL does not allow.
    let is_json = |value: &Typed, other: &Typed| {
        value.ty.is(Type::Jsonb)
            || value.ty.is_unknown
                && (!other.ty.is_sent_as_text || value.as_text().is_some_and(|text| text.starts_with(['{', '['])))
    };
    (left.ty.is(Type::Jsonb) || right.ty.is(Type::Jsonb)) && is_json(left, right) && is_json(right, left)
}
