//! Placeholders for operators and functions, which let DataFusion build a plan without applying its own type rules.
//!
//! DataFusion still needs an approximate type for each expression, for example to recognize an array. A placeholder
//! derives it from the Arrow types of its arguments, and reports the null type if that fails. The typing pass reports
//! the error later.

use std::{
    collections::HashMap,
    fmt::Write,
    hash::{Hash, Hasher},
    sync::Arc,
};

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::{
    common::{ScalarValue, internal_err},
    error::Result,
    execution::SessionState,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs,
        ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility, col, function::AccumulatorArgs,
    },
};

use super::{
    Environment, Typer, aggregate_calls,
    compare::comparison,
    expression_syntax::{NATIVE_CAST, UNTYPED_RESULT},
    types::{SqlType, Typed},
};

/// The session's functions.
pub(super) trait Functions {
    fn scalar(&self, name: &str) -> Option<Arc<ScalarUDF>>;
    fn aggregate(&self, name: &str) -> Option<Arc<AggregateUDF>>;
}

impl Functions for SessionState {
    fn scalar(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        self.scalar_functions().get(name).cloned()
    }

    fn aggregate(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        self.aggregate_functions().get(name).cloned()
    }
}

/// The functions that a placeholder can use. It cannot borrow the session, so it has its namesake and the defaults.
#[derive(Debug)]
struct Available(Option<Arc<ScalarUDF>>);

impl Functions for Available {
    fn scalar(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        static DEFAULTS: std::sync::LazyLock<HashMap<String, Arc<ScalarUDF>>> = std::sync::LazyLock::new(|| {
            let functions = datafusion::execution::SessionStateDefaults::default_scalar_functions();
            functions.into_iter().map(|function| (function.name().to_owned(), function)).collect()
        });
        let is_it = |own: &&Arc<ScalarUDF>| own.name() == name || own.aliases().iter().any(|alias| alias == name);
        self.0.as_ref().filter(is_it).or_else(|| DEFAULTS.get(name)).cloned()
    }

    fn aggregate(&self, _: &str) -> Option<Arc<AggregateUDF>> {
        None
    }
}

/// The function or operators of a placeholder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Callee {
    Function(String),
    /// Binary operators that apply from left to right, one before each argument but the first.
    Operators(Vec<String>),
}

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) callee: Callee,
    environment: Arc<Environment>,
    functions: Available,
    signature: Signature,
}

impl PartialEq for Pending {
    fn eq(&self, other: &Self) -> bool {
        self.callee == other.callee
    }
}

impl Eq for Pending {}

impl Hash for Pending {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.callee.hash(state);
    }
}

fn any_arguments(volatility: Volatility) -> Signature {
    Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], volatility)
}

impl Pending {
    /// Creates a placeholder. `builtin` is the session's function of the same name.
    pub(super) fn udf(callee: Callee, environment: &Arc<Environment>, builtin: Option<Arc<ScalarUDF>>) -> ScalarUDF {
        let builtin_signature = builtin.as_ref().map(|builtin| builtin.signature());
        let mut signature =
            any_arguments(builtin_signature.map_or(Volatility::Immutable, |signature| signature.volatility));
        signature.parameter_names = builtin_signature.and_then(|signature| signature.parameter_names.clone());
        ScalarUDF::new_from_impl(Self {
            callee,
            environment: environment.clone(),
            functions: Available(builtin),
            signature,
        })
    }

    pub(super) fn of(expr: &Expr) -> Option<(&Callee, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Some((&call.func.inner().downcast_ref::<Self>()?.callee, &call.args))
    }

    fn estimate(&self, fields: &[FieldRef], constants: &[Option<&ScalarValue>]) -> Option<DataType> {
        match &self.callee {
            Callee::Function(name) if name == NATIVE_CAST => return Some(fields.first()?.data_type().clone()),
            Callee::Function(name) if name == UNTYPED_RESULT => return None,
            Callee::Operators(symbols) if comparison(symbols.last()?).is_some() => return Some(DataType::Boolean),
            // Only the kind of type matters, and a chain can be long.
            Callee::Operators(symbols)
                if symbols.len() > 1 && fields.iter().all(|field| field.data_type().is_numeric()) =>
            {
                return Some(DataType::Float64);
            }
            _ => {}
        }
        let args = fields.iter().zip(constants).map(|(field, constant)| match constant {
            Some(constant) => Typed::constant((*constant).clone()),
            None => Typed::new(col("argument"), SqlType::of_arrow(field.data_type().clone())),
        });
        let typer = Typer::new(&self.environment, &self.functions, HashMap::new());
        typer.resolve(&self.callee, args.collect()).ok().map(|call| call.ty.arrow)
    }
}

impl Typer<'_> {
    /// Types a pending call whose arguments are typed.
    pub(super) fn resolve(&self, callee: &Callee, args: Vec<Typed>) -> Result<Typed> {
        match callee {
            Callee::Function(name) if name == "operator.-" => {
                let [value] = super::overloads::exactly("-", args)?;
                self.negate(value)
            }
            Callee::Function(name) if name == UNTYPED_RESULT => {
                let [value] = super::overloads::exactly(name, args)?;
                Ok(value)
            }
            Callee::Function(name) => self.function(name, args),
            Callee::Operators(symbols) => {
                let mut args = args.into_iter();
                let Some(first) = args.next() else { return internal_err!("an operator has no operands") };
                symbols
                    .iter()
                    .zip(args)
                    .try_fold(first, |left, (symbol, right)| self.operator(symbol, vec![left, right]))
            }
        }
    }
}

impl ScalarUDFImpl for Pending {
    fn name(&self) -> &str {
        match &self.callee {
            Callee::Function(name) => name,
            Callee::Operators(symbols) => symbols.last().map_or("", String::as_str),
        }
    }

    /// Returns the name that DataFusion would give the expression, with parentheses where that would be ambiguous.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let Callee::Operators(symbols) = &self.callee else {
            let args: Vec<String> = args.iter().map(|arg| arg.schema_name().to_string()).collect();
            if self.name() == UNTYPED_RESULT {
                return Ok(args.concat());
            }
            return Ok(format!("{}({})", self.name(), args.join(",")));
        };
        let mut name = String::new();
        for (index, arg) in args.iter().enumerate() {
            symbols.get(index.wrapping_sub(1)).iter().try_for_each(|symbol| write!(name, " {symbol} "))?;
            match Self::of(arg) {
                Some((Callee::Operators(_), _)) => write!(name, "({})", arg.schema_name())?,
                _ => write!(name, "{}", arg.schema_name())?,
            }
        }
        Ok(name)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Null)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let arrow = self.estimate(args.arg_fields, args.scalar_arguments).unwrap_or(DataType::Null);
        Ok(Arc::new(Field::new(self.name(), arrow, true)))
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{} was not typed", self.name())
    }
}

/// The placeholder for one of [`aggregate_calls::NAMES`].
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingAggregate {
    name: String,
    signature: Signature,
}

impl PendingAggregate {
    pub(super) fn udf(name: &str) -> AggregateUDF {
        AggregateUDF::new_from_impl(Self { name: name.to_owned(), signature: any_arguments(Volatility::Immutable) })
    }
}

impl AggregateUDFImpl for PendingAggregate {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let first = types.first().cloned().unwrap_or(DataType::Null);
        let value = match self.name.as_str() {
            json if json.starts_with("json") => DataType::Utf8View,
            "every" => DataType::Boolean,
            "count_if" => DataType::Int64,
            "avg" | "percentile_cont" if first.is_numeric() => DataType::Float64,
            _ => first,
        };
        let is_list = self.name.contains("percentile") && matches!(types.get(1), Some(DataType::List(_)));
        Ok(if is_list { DataType::new_list(value, true) } else { value })
    }

    fn supports_within_group_clause(&self) -> bool {
        aggregate_calls::is_ordered_set(&self.name)
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        internal_err!("{} was not typed", self.name)
    }
}
